//! Derives the types of a contract from `.proto` descriptors, following Protobuf's JSON mapping.

use std::collections::{BTreeMap, VecDeque};

use prost_reflect::{DescriptorPool, EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor};

use super::{Definition, Field, Integer, Key, Length, Record, Shape, Text, Type, Types, Variant};
use crate::{
    names::{Scope, pascal_case},
    protobuf::comments::Comments,
};

/// Reads the messages of one pool.
pub(crate) struct Reader<'a> {
    comments: Comments<'a>,
    /// The type names already in use in the model.
    names: Scope,
    /// Maps each full name encountered to its name in the model.
    model_names: BTreeMap<String, String>,
    /// A work queue of messages, so that a long chain cannot overflow the stack.
    queue: VecDeque<(String, MessageDescriptor)>,
    types: Types,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(pool: &'a DescriptorPool) -> Self {
        Self {
            comments: Comments::of(pool),
            names: Scope::default(),
            model_names: BTreeMap::new(),
            queue: VecDeque::new(),
            types: Types::default(),
        }
    }

    /// Returns a request's parameters. A request whose JSON form is not an object is a single parameter.
    pub(crate) fn parameters(&mut self, request: &MessageDescriptor) -> Record {
        let Some(ty) = well_known(request) else {
            // An unknown parameter is rejected, so that a call with a typo does not run.
            return Record { closed: true, ..self.record(request) };
        };
        let value = Field {
            name: "value".to_owned(),
            docs: String::new(),
            ty,
            required: true,
            always_sent: true,
            number: 1,
        };
        Record { fields: vec![value], closed: true }
    }

    pub(crate) fn message(&mut self, message: &MessageDescriptor) -> Type {
        if let Some(ty) = well_known(message) {
            return ty;
        }
        if let Some(name) = self.model_names.get(message.full_name()) {
            return Type::Named(name.clone());
        }
        let name = self.name(message.full_name(), message.package_name());
        self.queue.push_back((name.clone(), message.clone()));
        Type::Named(name)
    }

    /// Returns all messages and enums encountered, including nested ones.
    pub(crate) fn finish(mut self) -> Types {
        while let Some((name, message)) = self.queue.pop_front() {
            let docs = self.comments.at(&message.parent_file(), message.path());
            let shape = Shape::Record(self.record(&message));
            self.types.0.insert(name.clone(), Definition { name, docs, shape });
        }
        self.types
    }

    fn name(&mut self, full_name: &str, package: &str) -> String {
        let parts = full_name.strip_prefix(package).unwrap_or(full_name).split('.');
        let wanted: String =
            parts.filter(|part| !part.is_empty()).map(|part| pascal_case(part, "Type")).collect();
        let name = self.names.take(&wanted);
        self.model_names.insert(full_name.to_owned(), name.clone());
        name
    }

    fn record(&mut self, message: &MessageDescriptor) -> Record {
        let closed = message.full_name() == "google.protobuf.Empty";
        Record { fields: message.fields().map(|field| self.field(&field)).collect(), closed }
    }

    fn field(&mut self, field: &FieldDescriptor) -> Field {
        let ty = match field.kind() {
            Kind::Message(entry) if field.is_map() => {
                let key = match self.kind(&entry.map_entry_key_field().kind()) {
                    Type::Integer(integer) => Key::Integer(integer),
                    _ => Key::String,
                };
                Type::Map(key, Box::new(self.kind(&entry.map_entry_value_field().kind())))
            }
            kind if field.is_list() => Type::List(Box::new(self.kind(&kind)), Length::default()),
            kind if field.supports_presence() => self.kind(&kind).optional(),
            kind => self.kind(&kind),
        };
        Field {
            name: field.json_name().to_owned(),
            docs: self.comments.at(&field.parent_file(), field.path()),
            ty,
            required: false,
            always_sent: !field.supports_presence(),
            number: field.number(),
        }
    }

    fn kind(&mut self, kind: &Kind) -> Type {
        match kind {
            Kind::Message(message) => self.message(message),
            Kind::Enum(enumeration) => self.enumeration(enumeration),
            Kind::Double => Type::Double,
            Kind::Float => Type::Float,
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Type::Integer(Integer::of(32, true)),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Type::Integer(Integer::of(64, true)),
            Kind::Uint32 | Kind::Fixed32 => Type::Integer(Integer::of(32, false)),
            Kind::Uint64 | Kind::Fixed64 => Type::Integer(Integer::of(64, false)),
            Kind::Bool => Type::Bool,
            Kind::String => Type::String(Text::default()),
            Kind::Bytes => Type::Bytes,
        }
    }

    fn enumeration(&mut self, enumeration: &EnumDescriptor) -> Type {
        if enumeration.full_name() == "google.protobuf.NullValue" {
            return Type::Unit;
        }
        if let Some(name) = self.model_names.get(enumeration.full_name()) {
            return Type::Named(name.clone());
        }
        let (name, file) =
            (self.name(enumeration.full_name(), enumeration.package_name()), enumeration.parent_file());
        let variants = enumeration.values().map(|value| Variant {
            name: value.name().to_owned(),
            docs: self.comments.at(&file, value.path()),
            payload: None,
            number: value.number().cast_unsigned(),
        });
        let (docs, shape) = (self.comments.at(&file, enumeration.path()), Shape::Enum(variants.collect()));
        self.types.0.insert(name.clone(), Definition { name: name.clone(), docs, shape });
        Type::Named(name)
    }
}

/// The type of a well-known message that has a special form in Protobuf's JSON.
pub(crate) fn well_known(message: &MessageDescriptor) -> Option<Type> {
    Some(match message.full_name().strip_prefix("google.protobuf.")? {
        "Timestamp" => Type::String(Text { format: Some("date-time".to_owned()), ..Text::default() }),
        "Duration" | "FieldMask" | "StringValue" => Type::String(Text::default()),
        "Any" | "Struct" => Type::Map(Key::String, Box::new(Type::Any)),
        "ListValue" => Type::List(Box::new(Type::Any), Length::default()),
        "Value" => Type::Any,
        "BoolValue" => Type::Bool,
        "BytesValue" => Type::Bytes,
        "FloatValue" => Type::Float,
        "DoubleValue" => Type::Double,
        "Int32Value" => Type::Integer(Integer::of(32, true)),
        "Int64Value" => Type::Integer(Integer::of(64, true)),
        "UInt32Value" => Type::Integer(Integer::of(32, false)),
        "UInt64Value" => Type::Integer(Integer::of(64, false)),
        _ => return None,
    })
}
