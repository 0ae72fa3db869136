//! Maps GraphQL fields to locations in the JSON of their method.

use serde_json::{Map, Value};

use crate::types::Tagging;

/// The location of a field's value.
#[derive(Clone, Debug, PartialEq)]
pub enum Source {
    /// Under a key of an object.
    Key {
        /// The key.
        name: String,
        /// Whether the key must be present in arguments, even if its value is `null`.
        required: bool,
    },
    /// At an array index.
    Position(usize),
    /// In the payload of a variant, if the enum's value is that variant. A value of a GraphQL enum is treated
    /// as an externally tagged variant without a payload.
    Variant {
        /// How JSON names the variant.
        tagging: Tagging,
        /// The tag.
        name: String,
        /// Whether the variant has a payload.
        carries: bool,
    },
    /// The field is the only one of its object, and its value is the object's whole JSON.
    Whole,
    /// In the reply of a method.
    Method {
        /// The index of the contract in the list that the schema was built from.
        contract: usize,
        /// The index of the method in [`Contract::methods`](crate::Contract::methods).
        method: usize,
    },
    /// The argument is a list of the items that the method takes as a stream.
    Upload,
    /// The field lists the services.
    Services,
    /// The field is a live query.
    Live,
}

/// The name in [`Source::Key`] that marks the entity key argument. No parameter can have this name.
pub(super) const ENTITY_KEY: &str = "qmesh-key";

impl Source {
    /// Whether the argument selects the entity to call, instead of being a method parameter.
    pub fn is_entity_key(&self) -> bool {
        matches!(self, Self::Key { name, .. } if name == ENTITY_KEY)
    }

    /// The value of the field in the JSON of its object. `None` if the JSON leaves the field out.
    pub fn read<'a>(&self, object: &'a Value) -> Option<&'a Value> {
        match self {
            Self::Key { name, .. } => object.get(name),
            Self::Position(index) => object.get(index),
            Self::Variant { tagging, name, .. } => {
                let is_tag = |tag: &Value| tag.as_str() == Some(name);
                match tagging {
                    Tagging::External if is_tag(object) => Some(&Value::Null),
                    Tagging::External => object.get(name),
                    Tagging::Internal { tag } => is_tag(object.get(tag)?).then_some(object),
                    Tagging::Untagged => None,
                }
            }
            Self::Whole => Some(object),
            Self::Method { .. } | Self::Upload | Self::Services | Self::Live => None,
        }
    }

    /// Writes the field's value into the JSON of its object, which starts as `{}`. All fields of an object
    /// are written in order; `None` means that the caller omitted the field.
    pub fn write(&self, object: &mut Value, value: Option<Value>) {
        match (self, value) {
            (Self::Key { required: false, .. } | Self::Variant { .. }, None)
            | (Self::Method { .. } | Self::Upload | Self::Services | Self::Live, _) => {}
            (Self::Key { name, .. }, value) => {
                if let Value::Object(fields) = object {
                    fields.insert(name.clone(), value.unwrap_or_default());
                }
            }
            (Self::Position(_), value) => match object {
                Value::Array(items) => items.push(value.unwrap_or_default()),
                first => *first = Value::Array(vec![value.unwrap_or_default()]),
            },
            (Self::Variant { tagging, name, carries }, Some(value)) => {
                *object = tagged(tagging, name, carries.then_some(value));
            }
            (Self::Whole, value) => *object = value.unwrap_or_default(),
        }
    }
}

fn tagged(tagging: &Tagging, name: &str, payload: Option<Value>) -> Value {
    let (tag, mut fields) = match (tagging, payload) {
        (Tagging::External, None) => return name.into(),
        (Tagging::External, Some(payload)) => return Map::from_iter([(name.to_owned(), payload)]).into(),
        (Tagging::Untagged, payload) => return payload.unwrap_or_default(),
        (Tagging::Internal { tag }, Some(Value::Object(fields))) => (tag, fields),
        (Tagging::Internal { tag }, _) => (tag, Map::new()),
    };
    fields.insert(tag.clone(), name.into());
    fields.into()
}
