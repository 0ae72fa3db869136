//! Decides which methods of a Rust contract can be called in `msgpack-exact` by a caller that has only their
//! description. A description shows the JSON of a type, and a few types have another form in MessagePack.

use std::collections::{BTreeMap, BTreeSet};

use super::Method;
use crate::types::{Key, Shape, Type, Types};

/// The named types that contain a certain kind of type, at any depth.
struct Containing<'a> {
    is_wanted: fn(&Type) -> bool,
    names: BTreeSet<&'a str>,
}

pub(super) fn mark(types: &Types, methods: &mut [Method]) {
    // Untyped JSON may be a `RawValue`, which only JSON supports. serde cannot read a 128-bit integer within
    // `flatten`, `tag` or `untagged`, so `msgpack-exact` refuses to write it there.
    let json_only = Containing::find(types, |ty| {
        matches!(ty, Type::Any) || matches!(ty, Type::Integer(it) if it.bits > 64)
    });
    // A string key may stand for a `bool` or a float. The service then rejects the arguments, and the caller
    // can send them again as JSON, unless the call is one-way or has an upload.
    let string_keys = Containing::find(types, |ty| matches!(ty, Type::Map(Key::String, _)));
    for method in methods {
        let inputs = || method.parameters.fields.iter().map(|field| &field.ty).chain(&method.upload_item);
        let needs_json =
            inputs().chain([&method.answer]).chain(&method.error).any(|ty| json_only.includes(ty));
        let may_be_lost = (method.one_way || method.upload) && inputs().any(|ty| string_keys.includes(ty));
        method.allows_binary = !needs_json && !may_be_lost;
    }
}

impl<'a> Containing<'a> {
    fn find(types: &'a Types, is_wanted: fn(&Type) -> bool) -> Self {
        let (mut users, mut pending) = (BTreeMap::<&str, Vec<&str>>::new(), Vec::new());
        for definition in types.iter() {
            let members: Vec<_> = match &definition.shape {
                Shape::Record(record) => record.fields.iter().map(|field| &field.ty).collect(),
                Shape::Enum(variants) | Shape::Union(_, variants) => {
                    variants.iter().flat_map(|it| &it.payload).collect()
                }
            };
            for ty in members.into_iter().flat_map(parts) {
                match ty {
                    Type::Named(name) => users.entry(name).or_default().push(&definition.name),
                    _ if is_wanted(ty) => pending.push(definition.name.as_str()),
                    _ => {}
                }
            }
        }
        let mut names = BTreeSet::new();
        while let Some(name) = pending.pop() {
            if names.insert(name) {
                pending.extend(users.remove(name).unwrap_or_default());
            }
        }
        Self { is_wanted, names }
    }

    fn includes(&self, ty: &Type) -> bool {
        parts(ty).into_iter().any(|ty| match ty {
            Type::Named(name) => self.names.contains(name.as_str()),
            _ => (self.is_wanted)(ty),
        })
    }
}

/// Returns a type and the types nested in it, without following names.
fn parts(ty: &Type) -> Vec<&Type> {
    let (mut parts, mut next) = (vec![ty], 0);
    while let Some(&ty) = parts.get(next) {
        match ty {
            Type::Optional(inner) | Type::List(inner, _) | Type::Map(_, inner) => parts.push(inner),
            Type::Tuple(items) => parts.extend(items),
            _ => {}
        }
        next += 1;
    }
    parts
}
