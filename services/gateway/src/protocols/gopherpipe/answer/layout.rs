//! The Go types of a response. They depend only on the contract, never on a value.

use std::collections::BTreeMap;

use qmesh_schema::types::{Integer, Shape, Type, Types};

use crate::protocols::gopherpipe::{
    gob::{GoField, GoType, GoTypes, TypeId},
    names::{self, GoName, OPTION_FIELDS, VARIANT},
};

/// The types of one response.
pub(super) struct Layout<'a> {
    /// The gob type definitions.
    pub(super) go: GoTypes,
    /// The response's root type.
    pub(super) ty: TypeId,
    /// The Go field numbers of each record field or variant payload, by type name.
    pub(super) field_numbers: BTreeMap<&'a str, Vec<FieldNumbers>>,
}

/// The numbers of one contract field in its Go struct. The field appears once per spelling of its name.
#[derive(Clone, Copy)]
pub(super) struct FieldNumbers {
    /// The number under the styled spelling, which writes initialisms in capitals (`UserID`).
    pub(super) styled: usize,
    /// The number under the plain spelling (`UserId`), if that differs from the styled spelling (`UserID`).
    pub(super) plain: Option<usize>,
}

struct Builder<'a> {
    types: &'a Types,
    go: GoTypes,
    ids: BTreeMap<&'a Type, TypeId>,
    /// Queue of named types to define, which avoids recursion on long chains.
    undefined: Vec<(TypeId, &'a str)>,
}

impl<'a> Layout<'a> {
    pub(super) fn new(types: &'a Types, answer: &'a Type) -> Self {
        let mut builder =
            Builder { types, go: GoTypes::default(), ids: BTreeMap::new(), undefined: Vec::new() };
        let (ty, mut field_numbers) = (builder.id(answer), BTreeMap::new());
        while let Some((id, name)) = builder.undefined.pop() {
            field_numbers.insert(name, builder.define(id, name));
        }
        Self { go: builder.go, ty, field_numbers }
    }
}

/// The shape of a named type.
fn shape<'a>(types: &'a Types, name: &str) -> &'a Shape {
    &types.get(name).expect("each name in a contract has a definition").shape
}

/// The type of a field. An `Option` field is a pointer in Go, and gob sends the pointee.
fn field_type(ty: &Type) -> &Type {
    if let Type::Optional(inner) = ty { inner } else { ty }
}

/// Whether `item` is `u8`, so that a slice of it is a `[]byte` in Go.
pub(super) const fn is_byte(item: &Type) -> bool {
    matches!(item, Type::Integer(Integer { bits: 8, signed: false, .. }))
}

// === impl Builder ===

impl<'a> Builder<'a> {
    fn id(&mut self, ty: &'a Type) -> TypeId {
        if let Some(id) = self.built_in(ty).or_else(|| self.ids.get(ty).copied()) {
            return id;
        }
        let id = TypeId(
            TypeId::FIRST_FREE.0
                + 1
                + i64::try_from(self.ids.len()).expect("the number of types fits in i64"),
        );
        self.ids.insert(ty, id);
        let unnamed = |fields| GoType::Struct { name: String::new(), fields };
        let go = match ty {
            Type::Named(name) => {
                self.undefined.push((id, name));
                return id;
            }
            Type::List(item, length) if length.max == Some(length.min) => {
                GoType::Array { item: self.id(item), length: length.min.cast_signed() }
            }
            Type::List(item, _) => GoType::Slice { item: self.id(item) },
            Type::Map(key, value) => GoType::Map {
                key: self.built_in(&key.ty()).expect("a key is a string or an integer"),
                value: self.id(value),
            },
            Type::Optional(inner) => {
                let [valid, value] = OPTION_FIELDS;
                unnamed(vec![GoField::new(valid, TypeId::BOOL), GoField::new(value, self.id(inner))])
            }
            Type::Tuple(items) => {
                let field = |(number, item)| GoField::new(format!("F{number}"), self.id(field_type(item)));
                unnamed(items.iter().enumerate().map(field).collect())
            }
            _ => unnamed(Vec::new()),
        };
        self.go.define(id, go);
        id
    }

    fn built_in(&self, ty: &Type) -> Option<TypeId> {
        Some(match ty {
            Type::Bool => TypeId::BOOL,
            Type::Integer(Integer { bits: 65.., .. }) | Type::String(_) => TypeId::STRING,
            Type::Integer(Integer { signed: true, .. }) => TypeId::INT,
            Type::Integer(_) => TypeId::UINT,
            Type::Float | Type::Double => TypeId::FLOAT,
            Type::Bytes | Type::Any => TypeId::BYTES,
            Type::List(item, length) if is_byte(item) && length.max != Some(length.min) => TypeId::BYTES,
            Type::Named(name) if matches!(shape(self.types, name), Shape::Enum(_)) => TypeId::STRING,
            _ => return None,
        })
    }

    /// Defines the struct of a record or of a union.
    fn define(&mut self, id: TypeId, name: &str) -> Vec<FieldNumbers> {
        let (mut fields, names, types): (_, _, Vec<_>) = match shape(self.types, name) {
            Shape::Record(record) => (
                Vec::new(),
                names::of_fields(record),
                record.fields.iter().map(|field| Some(&field.ty)).collect(),
            ),
            Shape::Union(_, variants) | Shape::Enum(variants) => {
                let payloads = variants.iter().map(|variant| variant.payload.as_ref()).collect();
                (vec![GoField::new(VARIANT, TypeId::STRING)], names::of_variants(variants), payloads)
            }
        };
        let numbers = |(GoName { styled, plain }, ty): (_, Option<&'a Type>)| {
            let numbers =
                FieldNumbers { styled: fields.len(), plain: plain.as_ref().map(|_| fields.len() + 1) };
            if let Some(id) = ty.map(|ty| self.id(field_type(ty))) {
                fields.extend([styled].into_iter().chain(plain).map(|name| GoField::new(name, id)));
            }
            numbers
        };
        let field_numbers = names.into_iter().zip(types).map(numbers).collect();
        self.go.define(id, GoType::Struct { name: name.to_owned(), fields });
        field_numbers
    }
}
