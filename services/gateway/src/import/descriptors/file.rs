//! The messages of `descriptor.proto`, with options as bytes. The structs of prost-types cannot be used to
//! edit a file, because they drop custom options, such as `google.api.http`, and the features of editions.

use prost::Message as _;
use prost_types::{
    SourceCodeInfo,
    field_descriptor_proto::{Label, Type},
};

/// `FileDescriptorProto`.
#[derive(Clone, prost::Message)]
pub(super) struct File {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) package: String,
    #[prost(string, repeated, tag = "3")]
    pub(super) imports: Vec<String>,
    #[prost(message, repeated, tag = "4")]
    pub(super) messages: Vec<Message>,
    #[prost(message, repeated, tag = "5")]
    pub(super) enums: Vec<Enum>,
    #[prost(message, repeated, tag = "6")]
    pub(super) services: Vec<Service>,
    #[prost(message, repeated, tag = "7")]
    pub(super) extensions: Vec<Field>,
    #[prost(bytes = "vec", tag = "8")]
    pub(super) options: Vec<u8>,
    #[prost(message, optional, tag = "9")]
    pub(super) source: Option<SourceCodeInfo>,
    /// Indexes into `imports`.
    #[prost(int32, repeated, packed = "false", tag = "10")]
    pub(super) public_imports: Vec<i32>,
    #[prost(string, tag = "12")]
    pub(super) syntax: String,
    #[prost(int32, tag = "14")]
    pub(super) edition: i32,
}

/// `DescriptorProto`.
#[derive(Clone, prost::Message)]
pub(super) struct Message {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(message, repeated, tag = "2")]
    pub(super) fields: Vec<Field>,
    #[prost(message, repeated, tag = "3")]
    pub(super) messages: Vec<Self>,
    #[prost(message, repeated, tag = "4")]
    pub(super) enums: Vec<Enum>,
    #[prost(bytes = "vec", repeated, tag = "5")]
    pub(super) extension_ranges: Vec<Vec<u8>>,
    #[prost(message, repeated, tag = "6")]
    pub(super) extensions: Vec<Field>,
    #[prost(bytes = "vec", tag = "7")]
    pub(super) options: Vec<u8>,
    #[prost(message, repeated, tag = "8")]
    pub(super) oneofs: Vec<Oneof>,
    #[prost(bytes = "vec", repeated, tag = "9")]
    reserved_ranges: Vec<Vec<u8>>,
    #[prost(string, repeated, tag = "10")]
    reserved_names: Vec<String>,
}

/// `FieldDescriptorProto`.
#[derive(Clone, prost::Message)]
pub(super) struct Field {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) extendee: String,
    #[prost(int32, tag = "3")]
    number: i32,
    #[prost(enumeration = "Label", optional, tag = "4")]
    pub(super) label: Option<i32>,
    #[prost(enumeration = "Type", optional, tag = "5")]
    pub(super) kind: Option<i32>,
    #[prost(string, tag = "6")]
    pub(super) type_name: String,
    #[prost(string, optional, tag = "7")]
    pub(super) default_value: Option<String>,
    #[prost(bytes = "vec", tag = "8")]
    pub(super) options: Vec<u8>,
    #[prost(int32, optional, tag = "9")]
    pub(super) oneof: Option<i32>,
    #[prost(string, optional, tag = "10")]
    json_name: Option<String>,
    #[prost(bool, tag = "17")]
    pub(super) proto3_optional: bool,
}

/// `OneofDescriptorProto`.
#[derive(Clone, prost::Message)]
pub(super) struct Oneof {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) options: Vec<u8>,
}

/// `EnumDescriptorProto`.
#[derive(Clone, prost::Message)]
pub(super) struct Enum {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(message, repeated, tag = "2")]
    values: Vec<EnumValue>,
    #[prost(bytes = "vec", tag = "3")]
    pub(super) options: Vec<u8>,
    #[prost(bytes = "vec", repeated, tag = "4")]
    reserved_ranges: Vec<Vec<u8>>,
    #[prost(string, repeated, tag = "5")]
    reserved_names: Vec<String>,
}

/// `EnumValueDescriptorProto`.
#[derive(Clone, prost::Message)]
struct EnumValue {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(int32, optional, tag = "2")]
    number: Option<i32>,
    #[prost(bytes = "vec", tag = "3")]
    options: Vec<u8>,
}

/// `ServiceDescriptorProto`.
#[derive(Clone, prost::Message)]
pub(super) struct Service {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(message, repeated, tag = "2")]
    pub(super) methods: Vec<Method>,
    #[prost(bytes = "vec", tag = "3")]
    options: Vec<u8>,
}

/// `MethodDescriptorProto`.
#[derive(Clone, prost::Message)]
pub(super) struct Method {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    input: String,
    #[prost(string, tag = "3")]
    output: String,
    #[prost(bytes = "vec", tag = "4")]
    pub(super) options: Vec<u8>,
    #[prost(bool, optional, tag = "5")]
    client_streaming: Option<bool>,
    #[prost(bool, optional, tag = "6")]
    server_streaming: Option<bool>,
}

/// A use of a type name. A name without a leading dot is relative to the scope.
pub(super) struct Reference<'a> {
    pub(super) scope: String,
    pub(super) name: &'a str,
}

// === impl File ===

impl File {
    /// All messages, including nested messages, by full name.
    pub(super) fn all_messages(&self) -> Vec<(String, &Message)> {
        let mut all: Vec<_> = self.messages.iter().map(|it| (join(&self.package, &it.name), it)).collect();
        let mut next = 0;
        while let Some((scope, message)) = all.get(next).cloned() {
            all.extend(message.messages.iter().map(|it| (join(&scope, &it.name), it)));
            next += 1;
        }
        all
    }

    /// All enums, including nested enums, by full name.
    pub(super) fn all_enums(&self) -> Vec<(String, &Enum)> {
        let mut all: Vec<_> = self.enums.iter().map(|it| (join(&self.package, &it.name), it)).collect();
        for (scope, message) in self.all_messages() {
            all.extend(message.enums.iter().map(|it| (join(&scope, &it.name), it)));
        }
        all
    }

    /// All fields and extensions, each with its scope.
    pub(super) fn all_fields(&self) -> Vec<(String, &Field)> {
        let mut all: Vec<_> = self.extensions.iter().map(|it| (self.package.clone(), it)).collect();
        for (scope, message) in self.all_messages() {
            all.extend(message.fields.iter().chain(&message.extensions).map(|it| (scope.clone(), it)));
        }
        all
    }

    /// The full names of the services.
    pub(super) fn service_names(&self) -> impl Iterator<Item = String> {
        self.services.iter().map(|service| join(&self.package, &service.name))
    }

    /// The type names that fields, extensions and methods use.
    pub(super) fn references(&self) -> Vec<Reference<'_>> {
        let mut all = Vec::new();
        for (scope, field) in self.all_fields() {
            all.extend(
                [&field.type_name, &field.extendee].map(|name| Reference { scope: scope.clone(), name }),
            );
        }
        for method in self.services.iter().flat_map(|service| &service.methods) {
            all.extend(
                [&method.input, &method.output].map(|name| Reference { scope: self.package.clone(), name }),
            );
        }
        all.retain(|reference| !reference.name.is_empty());
        all
    }

    /// Whether a field or method has the type `google.protobuf.Any`.
    pub(super) fn uses_any(&self) -> bool {
        self.references().iter().any(|it| it.name.trim_start_matches('.') == "google.protobuf.Any")
    }

    /// The names of the files that this file imports publicly.
    pub(super) fn reexports(&self) -> impl Iterator<Item = &String> {
        self.public_imports.iter().filter_map(|index| self.imports.get(usize::try_from(*index).ok()?))
    }

    /// Calls `edit` for each message, including nested messages. prost has limited their depth.
    pub(super) fn edit_messages(&mut self, edit: &mut dyn FnMut(&mut Message)) {
        fn visit(messages: &mut [Message], edit: &mut dyn FnMut(&mut Message)) {
            for message in messages {
                edit(message);
                visit(&mut message.messages, edit);
            }
        }
        visit(&mut self.messages, edit);
    }

    /// Calls `edit` for the encoded options of the file and of each declaration.
    pub(super) fn edit_options(&mut self, edit: &mut dyn FnMut(&mut Vec<u8>)) {
        fn of_enums(enums: &mut [Enum], edit: &mut dyn FnMut(&mut Vec<u8>)) {
            for enumeration in enums {
                edit(&mut enumeration.options);
                enumeration.values.iter_mut().for_each(|value| edit(&mut value.options));
            }
        }
        edit(&mut self.options);
        of_enums(&mut self.enums, edit);
        self.extensions.iter_mut().for_each(|field| edit(&mut field.options));
        for service in &mut self.services {
            edit(&mut service.options);
            service.methods.iter_mut().for_each(|method| edit(&mut method.options));
        }
        self.edit_messages(&mut |message| {
            edit(&mut message.options);
            of_enums(&mut message.enums, edit);
            message.fields.iter_mut().chain(&mut message.extensions).for_each(|it| edit(&mut it.options));
            message.oneofs.iter_mut().for_each(|oneof| edit(&mut oneof.options));
        });
    }

    /// Removes the source locations that have no comment, which are most of a compiled file.
    pub(super) fn keep_only_comments(&mut self) {
        if let Some(source) = &mut self.source {
            source.location.retain(|it| it.leading_comments.is_some() || it.trailing_comments.is_some());
            source.location.iter_mut().for_each(|it| it.leading_detached_comments.clear());
        }
    }

    /// The encoded size without comments.
    pub(super) fn essential_bytes(&self) -> usize {
        self.encoded_len() - self.source.as_ref().map_or(0, SourceCodeInfo::encoded_len)
    }
}

// === impl Message ===

impl Message {
    pub(super) fn is_map_entry(&self) -> bool {
        prost_types::MessageOptions::decode(&self.options[..]).is_ok_and(|options| options.map_entry())
    }
}

// === impl Reference ===

impl Reference<'_> {
    /// The full names that the reference may stand for, from the innermost scope outwards.
    pub(super) fn candidates(&self) -> Vec<String> {
        if let Some(full_name) = self.name.strip_prefix('.') {
            return vec![full_name.to_owned()];
        }
        let outer = self.scope.rmatch_indices('.').map(|(dot, _)| &self.scope[..dot]);
        [self.scope.as_str()]
            .into_iter()
            .chain(outer)
            .chain([""])
            .map(|scope| join(scope, self.name))
            .collect()
    }
}

pub(super) fn join(scope: &str, name: &str) -> String {
    if scope.is_empty() { name.to_owned() } else { format!("{scope}.{name}") }
}
