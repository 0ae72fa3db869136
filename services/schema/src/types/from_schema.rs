//! The types of a contract that is not from a `.proto` file, from its JSON Schemas.

use std::collections::{BTreeMap, VecDeque};

use qmesh::description::ParameterDescription;
use serde_json::{Map, Value};

use super::{
    Definition, Field, Record, Shape, Tagging, Type, Types, Variant,
    class::{Class, Classifier, Members, Payload, Properties, Property, VariantSchema},
};
use crate::{
    ContractError,
    names::{Scope, pascal_case},
};

/// Maximum nesting of lists, maps, tuples and newtypes. Deeper values are treated as arbitrary JSON.
const TYPE_DEPTH_MAX: usize = 32;
/// Maximum length of a string that is kept as a field's default.
const DEFAULT_BYTES_MAX: usize = 256;
/// Maximum work to resolve one contract, in steps. A step is a type, a field, a variant or 64 bytes of text.
/// A contract that needs more is rejected.
pub(crate) const TYPE_STEPS_MAX: usize = 200_000;

/// Reads the schemas of one description. Fields and variants have no numbers yet.
pub(crate) struct Reader<'a> {
    classifier: Classifier<'a>,
    /// The type names already in use in the model.
    names: Scope,
    /// The keys of definitions and the names reserved for them, keyed by schema address.
    reserved_names: BTreeMap<*const Value, (&'a str, String)>,
    /// The named types encountered so far, keyed by schema address.
    named_types: BTreeMap<*const Value, Type>,
    /// The payloads of internally tagged variants, by the key of their definition and by their tag.
    payloads: BTreeMap<(&'a str, &'a str), Type>,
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
    pub(crate) fn new(definitions: &'a Map<String, Value>, is_package: bool) -> Self {
        let mut names = Scope::default();
        let reserved_names = definitions
            .iter()
            .map(|(key, schema)| {
                (std::ptr::from_ref(schema), (key.as_str(), names.take(&pascal_case(key, "Type"))))
            })
            .collect();
        Self {
            classifier: Classifier::new(definitions, is_package, TYPE_STEPS_MAX),
            names,
            reserved_names,
            named_types: BTreeMap::new(),
            payloads: BTreeMap::new(),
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
                Some((key, name)) => self.define(name, self.classifier.docs(schema, key), members),
                None => self.define_unnamed(hint, members),
            },
        };
        self.enclosing.pop();
        let ty = if self.classifier.is_nullable(schema) { ty.optional() } else { ty };
        if is_named {
            self.named_types.insert(address, ty.clone());
        }
        ty
    }

    /// A parameter of the method `owner`, if it has a schema. A caller may leave out an `Option`, or a
    /// package's parameter that has a default.
    pub(crate) fn parameter(&mut self, parameter: &'a ParameterDescription, owner: &str) -> Option<Field> {
        let schema = parameter.ty.schema.as_ref()?;
        let is_optional = if self.classifier.is_package {
            schema.get("default").is_some()
        } else {
            // Also check the Rust type, because the schema of `Option<serde_json::Value>` is just "any value".
            self.classifier.is_nullable(schema) || parameter.ty.rust.starts_with("Option<")
        };
        Some(self.field(Property { name: &parameter.name, schema, required: !is_optional }, owner))
    }

    /// Returns all named types encountered, including nested ones.
    pub(crate) fn finish(mut self) -> Result<Types, ContractError> {
        let mut types = Types::default();
        while let Some(PendingType { name, docs, members }) = self.queue.pop_front() {
            self.classifier.spend(1 + docs.len() / 64).ok_or(ContractError::TooLarge)?;
            let shape = match members {
                Members::Fields(Properties { fields, closed }) => {
                    for Property { name: field, schema, .. } in &fields {
                        let default = schema.get("default").map(simplified);
                        types.1.extend(default.map(|it| ((name.clone(), (*field).to_owned()), it)));
                    }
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

    /// The definition's own name stays reserved for the record that includes the tag.
    fn payload(&mut self, key: &'a str, tag: &'a str, properties: Properties<'a>) -> Type {
        if let Some(ty) = self.payloads.get(&(key, tag)) {
            return ty.clone();
        }
        let ty = self.define_unnamed(&(pascal_case(key, "Type") + "Fields"), Members::Fields(properties));
        self.payloads.insert((key, tag), ty.clone());
        ty
    }

    fn field(&mut self, Property { name, schema, required }: Property<'a>, owner: &str) -> Field {
        let ty = self.ty(schema, &format!("{owner}{}", pascal_case(name, "Field")));
        let mut text = self.classifier.docs(schema, name);
        // A newtype gets no definition in the model. If a field of that type has no doc comment, use the
        // newtype's doc comment.
        if text.is_empty()
            && !matches!(ty, Type::Named(_))
            && !self.classifier.is_exhausted()
            && let Some((key, target)) = self.classifier.target(schema)
        {
            text = self.classifier.docs(target, key);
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
                Payload::Definition { key, tag, properties } => Some(self.payload(key, tag, properties)),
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

/// Replaces a default that is too large to copy for each use with `[null]`, for which no output has a literal.
fn simplified(default: &Value) -> Value {
    let is_simple = match default {
        Value::Array(items) => items.is_empty(),
        Value::Object(entries) => entries.is_empty(),
        Value::String(text) => text.len() <= DEFAULT_BYTES_MAX,
        _ => true,
    };
    if is_simple { default.clone() } else { vec![Value::Null].into() }
}
