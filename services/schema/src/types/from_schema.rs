//! The types of a Rust contract, from its JSON Schemas.

use std::collections::{BTreeMap, VecDeque};

use qmesh::description::ParameterDescription;
use serde_json::{Map, Value};

use super::{
    Definition, Field, Record, Shape, Tagging, Type, Types, Variant,
    class::{Class, Classifier, Members, Payload, Properties, Property, VariantSchema, docs, is_nullable},
};
use crate::{
    ContractError,
    names::{Scope, pascal_case},
};

/// Maximum nesting of lists, maps, tuples and newtypes. Deeper values are treated as arbitrary JSON.
const TYPE_DEPTH_MAX: usize = 32;
/// Maximum work to resolve one contract, in steps. A step is a type, a field, a variant or 64 bytes of text.
/// A contract that needs more is rejected.
pub(crate) const TYPE_STEPS_MAX: usize = 200_000;

/// Reads the schemas of one description. Fields and variants have no numbers yet.
pub(crate) struct Reader<'a> {
    classifier: Classifier<'a>,
    /// The type names already in use in the model.
    names: Scope,
    /// The names reserved for definitions, keyed by schema address.
    reserved_names: BTreeMap<*const Value, String>,
    /// The named types encountered so far, keyed by schema address.
    named_types: BTreeMap<*const Value, Type>,
    /// A work queue of named types, so that a long chain cannot overflow the stack.
    queue: VecDeque<PendingType<'a>>,
    /// The schemas that enclose the one being read.
    enclosing: Vec<*const Value>,
}

struct PendingType<'a> {
    name: String,
    docs: String,
    members: Members<'a>,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(definitions: &'a Map<String, Value>) -> Self {
        let mut names = Scope::default();
        let reserved_names = definitions
            .iter()
            .map(|(key, schema)| (std::ptr::from_ref(schema), names.take(&pascal_case(key, "Type"))))
            .collect();
        Self {
            classifier: Classifier::new(definitions, TYPE_STEPS_MAX),
            names,
            reserved_names,
            named_types: BTreeMap::new(),
            queue: VecDeque::new(),
            enclosing: Vec::new(),
        }
    }

    /// The type of a schema. A struct or an enum that has no name is named after `hint`.
    pub(crate) fn ty(&mut self, schema: &'a Value, hint: &str) -> Type {
        let address = std::ptr::from_ref(schema);
        if let Some(ty) = self.named_types.get(&address) {
            return ty.clone();
        }
        if self.enclosing.len() >= TYPE_DEPTH_MAX || self.enclosing.contains(&address) {
            return Type::Any;
        }
        // The class is the outermost level of the type, such as a list, a map or a reference.
        let class = self.classifier.class(schema);
        if self.classifier.is_exhausted() {
            return Type::Any;
        }
        let is_named = matches!(class, Class::Named(_));
        self.enclosing.push(address);
        let ty = match class {
            Class::Plain(ty) => ty,
            Class::Reference(key, target) => self.ty(target, &pascal_case(key, "Type")),
            Class::Alias(inner) => self.ty(inner, hint),
            Class::List(item, length) => Type::List(Box::new(self.ty(item, hint)), length),
            Class::Tuple(items) => {
                self.classifier.spend(items.len());
                Type::Tuple(items.iter().map(|item| self.ty(item, hint)).collect())
            }
            Class::Map(key, value) => Type::Map(key, Box::new(self.ty(value, hint))),
            Class::Named(members) => match self.reserved_names.remove(&address) {
                Some(name) => self.define(name, docs(schema), members),
                None => self.define_unnamed(hint, members),
            },
        };
        self.enclosing.pop();
        let ty = if is_nullable(schema) { ty.optional() } else { ty };
        if is_named {
            self.named_types.insert(address, ty.clone());
        }
        ty
    }

    /// A parameter of the method `owner`, if it has a schema. A caller may leave out an `Option`.
    pub(crate) fn parameter(&mut self, parameter: &'a ParameterDescription, owner: &str) -> Option<Field> {
        let schema = parameter.ty.schema.as_ref()?;
        // Also check the Rust type, because the schema of `Option<serde_json::Value>` is just "any value".
        let is_option = is_nullable(schema) || parameter.ty.rust.starts_with("Option<");
        Some(self.field(Property { name: &parameter.name, schema, required: !is_option }, owner))
    }

    /// Returns all named types encountered, including nested ones.
    pub(crate) fn finish(mut self) -> Result<Types, ContractError> {
        let mut types = Types::default();
        while let Some(PendingType { name, docs, members }) = self.queue.pop_front() {
            self.classifier.spend(1 + docs.len() / 64).ok_or(ContractError::TooLarge)?;
            let shape = match members {
                Members::Fields(Properties { fields, closed }) => {
                    let fields = fields.into_iter().map(|property| self.field(property, &name)).collect();
                    Shape::Record(Record { fields, closed })
                }
                Members::Variants(tagging, choices) => self.variants(tagging, choices, &name),
            };
            types.0.insert(name.clone(), Definition { name, docs, shape });
        }
        if self.classifier.is_exhausted() { Err(ContractError::TooLarge) } else { Ok(types) }
    }

    fn define(&mut self, name: String, docs: String, members: Members<'a>) -> Type {
        self.queue.push_back(PendingType { name: name.clone(), docs, members });
        Type::Named(name)
    }

    fn define_unnamed(&mut self, hint: &str, members: Members<'a>) -> Type {
        let name = self.names.take(hint);
        self.define(name, String::new(), members)
    }

    fn field(&mut self, Property { name, schema, required }: Property<'a>, owner: &str) -> Field {
        let ty = self.ty(schema, &format!("{owner}{}", pascal_case(name, "Field")));
        let mut text = docs(schema);
        // A newtype gets no definition in the model. If a field of that type has no doc comment, use the
        // newtype's doc comment.
        if text.is_empty()
            && !matches!(ty, Type::Named(_))
            && !self.classifier.is_exhausted()
            && let Some((_, target)) = self.classifier.target(schema)
        {
            text = docs(target);
        }
        self.classifier.spend(1 + (name.len() + text.len()) / 64);
        Field { name: name.to_owned(), docs: text, ty, required, always_sent: required, number: 0 }
    }

    fn variants(&mut self, tagging: Tagging, choices: Vec<VariantSchema<'a>>, owner: &str) -> Shape {
        let (mut variants, mut labels) = (Vec::new(), Scope::default());
        for VariantSchema { name, docs, payload } in choices {
            let hint = format!("{owner}{}", pascal_case(name.unwrap_or_default(), "Variant"));
            let payload = match payload {
                Payload::Nothing => None,
                Payload::Schema(schema) => Some(self.ty(schema, &hint)),
                Payload::Fields(properties) => Some(self.define_unnamed(&hint, Members::Fields(properties))),
            };
            let name = match name {
                Some(name) => name.to_owned(),
                None => labels.take(&payload.as_ref().unwrap_or(&Type::Unit).label()),
            };
            self.classifier.spend(1 + (name.len() + docs.len()) / 64);
            variants.push(Variant { name, docs, payload, number: 0 });
        }
        if tagging == Tagging::External && variants.iter().all(|variant| variant.payload.is_none()) {
            Shape::Enum(variants)
        } else {
            Shape::Union(tagging, variants)
        }
    }
}
