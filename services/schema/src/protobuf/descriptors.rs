//! The Protobuf descriptors of a Rust contract.
//!
//! All messages of `shop.Cart` are nested in `shop.CartTypes`. So two contracts of one package can
//! each have an `Item`, and their files still fit into one pool.

use std::collections::BTreeMap;

use heck::{ToShoutySnakeCase, ToUpperCamelCase};
use prost_reflect::{DescriptorPool, ServiceDescriptor};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumValueDescriptorProto, FieldDescriptorProto,
    FileDescriptorProto, MessageOptions, MethodDescriptorProto, MethodOptions, OneofDescriptorProto,
    ServiceDescriptorProto, SourceCodeInfo,
    descriptor_proto::ReservedRange,
    enum_descriptor_proto::EnumReservedRange,
    field_descriptor_proto::{Label, Type as Kind},
    method_options::IdempotencyLevel,
    source_code_info::Location,
};
use qmesh::description::Description;

use super::{ARGUMENTS, ITEM, MAP_KEY, MAP_VALUE, WRAPPED, is_message};
use crate::{
    ContractError, Method,
    contract::Messages,
    lock::numbers::{Numbers, parameters_of},
    names::{Scope, snake_case},
    types::{Definition, Integer, Record, Shape, Type, Types, Variant},
};

const STRUCT_FILE: &str = "google/protobuf/struct.proto";

/// The steps of a path in `SourceCodeInfo`: numbers of fields in `descriptor.proto`.
const FILE_MESSAGE: i32 = 4;
const FILE_SERVICE: i32 = 6;
const NESTED_MESSAGE: i32 = 3;
const NESTED_ENUM: i32 = 4;
/// A field of a message, a value of an enum, or a method of a service.
const MEMBER: i32 = 2;

struct Builder<'a> {
    types: &'a Types,
    numbers: &'a Numbers,
    /// The full name of the enclosing message, with a leading dot.
    outer_message: String,
    /// The names that are already taken inside the enclosing message.
    names: Scope,
    /// The names of the messages generated for unnamed types.
    wrappers: BTreeMap<Type, String>,
    messages: Vec<DescriptorProto>,
    enums: Vec<EnumDescriptorProto>,
    comments: Vec<Location>,
    /// Whether any field is a `google.protobuf.Value`, so that the file must import `STRUCT_FILE`.
    uses_any: bool,
}

/// A message under construction.
#[derive(Default)]
struct MessageDraft {
    message: DescriptorProto,
    names: Scope,
    /// The comment of each field.
    docs: Vec<String>,
}

/// Builds the service descriptor and sets each method's messages.
pub(crate) fn build(
    description: &Description,
    types: &Types,
    numbers: &Numbers,
    methods: &mut [Method],
) -> Result<ServiceDescriptor, ContractError> {
    let parts: Vec<_> = description.service.split('.').map(identifier).collect();
    let (full_name, (name, package)) = (parts.join("."), parts.split_last().expect("`split` gives a part"));
    let mut builder = Builder::new(types, numbers, format!(".{full_name}Types"));
    builder.comment(vec![FILE_MESSAGE, 0], &format!("The messages of {name}."));
    builder.comment(vec![FILE_SERVICE, 0], &description.docs);
    let (rpcs, errors): (Vec<_>, Vec<_>) =
        (0..).zip(&*methods).map(|(index, method)| builder.method(index, method)).unzip();
    types.iter().for_each(|definition| builder.definition(definition));
    let file = FileDescriptorProto {
        name: Some(format!("{}.proto", parts.join("/"))),
        package: (!package.is_empty()).then(|| package.join(".")),
        dependency: builder.uses_any.then(|| STRUCT_FILE.to_owned()).into_iter().collect(),
        message_type: vec![DescriptorProto {
            name: Some(format!("{name}Types")),
            nested_type: builder.messages,
            enum_type: builder.enums,
            ..DescriptorProto::default()
        }],
        service: vec![ServiceDescriptorProto { name: Some(name.clone()), method: rpcs, options: None }],
        source_code_info: Some(SourceCodeInfo { location: builder.comments }),
        syntax: Some("proto3".to_owned()),
        ..FileDescriptorProto::default()
    };
    let imported = builder.uses_any.then(|| DescriptorPool::global().get_file_by_name(STRUCT_FILE)).flatten();
    let files = imported.map(|file| file.file_descriptor_proto().clone()).into_iter().chain([file]);
    let mut pool = DescriptorPool::new();
    pool.add_file_descriptor_protos(files).map_err(|error| ContractError::Protobuf(error.to_string()))?;
    let service = pool.get_service_by_name(&full_name).ok_or(ContractError::NotInFiles(full_name))?;
    for ((method, rpc), error) in methods.iter_mut().zip(service.methods()).zip(errors) {
        let error = error.and_then(|name| pool.get_message_by_name(&name[1..]));
        method.messages = Some(Messages { request: rpc.input(), response: rpc.output(), error });
    }
    Ok(service)
}

// === impl Builder ===

impl<'a> Builder<'a> {
    fn new(types: &'a Types, numbers: &'a Numbers, outer_message: String) -> Self {
        let mut names = Scope::default();
        for definition in types.iter() {
            names.take(&definition.name);
        }
        let (messages, enums, comments) = (Vec::new(), Vec::new(), Vec::new());
        Self {
            types,
            numbers,
            outer_message,
            names,
            wrappers: BTreeMap::new(),
            messages,
            enums,
            comments,
            uses_any: false,
        }
    }

    /// Returns the method's descriptor, and the message name of the service's own error.
    fn method(&mut self, index: i32, method: &Method) -> (MethodDescriptorProto, Option<String>) {
        let name = &method.pascal_name;
        let request = match &method.upload_item {
            None => self.parameters(method, "Request"),
            Some(item) if method.opens_with_arguments => self.arguments_or_item(method, item),
            Some(item) => self.top_level_message(item, &format!("{name}Request")),
        };
        let response = self.top_level_message(&method.answer, &format!("{name}Response"));
        let error = method.error.as_ref().map(|error| self.top_level_message(error, &format!("{name}Error")));
        let one_way =
            if method.one_way { "One-way: the response does not say that the method has run." } else { "" };
        self.comment(vec![FILE_SERVICE, 0, MEMBER, index], format!("{}\n\n{one_way}", method.docs).trim());
        let idempotent = MethodOptions {
            idempotency_level: Some(IdempotencyLevel::Idempotent.into()),
            ..MethodOptions::default()
        };
        let rpc = MethodDescriptorProto {
            name: Some(name.clone()),
            input_type: Some(request),
            output_type: Some(response),
            options: method.idempotent.then_some(idempotent),
            client_streaming: Some(method.upload),
            server_streaming: Some(method.download),
        };
        (rpc, error)
    }

    fn parameters(&mut self, method: &Method, suffix: &str) -> String {
        let name = self.names.take(&format!("{}{suffix}", method.pascal_name));
        let draft = self.record(&name, &method.parameters, &parameters_of(method));
        self.add(draft, "")
    }

    fn arguments_or_item(&mut self, method: &Method, item: &Type) -> String {
        let mut draft = MessageDraft::new(&self.names.take(&format!("{}Request", method.pascal_name)));
        let arguments = named(Kind::Message, self.parameters(method, "Arguments"));
        draft.push("arguments", ARGUMENTS, "The first message has the arguments.", arguments);
        draft.push("item", ITEM, "Each later message has an item.", self.single(item));
        draft.make_oneof("part");
        self.add(draft, "")
    }

    /// The request or response message for a top-level value of the type.
    fn top_level_message(&mut self, ty: &Type, preferred_name: &str) -> String {
        if let Type::Named(name) = ty
            && is_message(ty, self.types)
        {
            return format!("{}.{name}", self.outer_message);
        }
        let mut draft = MessageDraft::new(&self.names.take(preferred_name));
        if *ty != Type::Unit {
            let field = self.field(&mut draft, ty, true);
            draft.push("value", WRAPPED, "", field);
        }
        self.add(draft, "")
    }

    fn definition(&mut self, Definition { name, docs, shape }: &Definition) {
        let draft = match shape {
            Shape::Enum(variants) => return self.enumeration(name, docs, variants),
            Shape::Record(record) => self.record(name, record, name),
            Shape::Union(_, variants) => {
                let mut draft = MessageDraft::new(name);
                for variant in variants {
                    let field = self.single(variant.payload.as_ref().unwrap_or(&Type::Unit));
                    draft.push(&snake_case(&variant.name, "variant"), variant.number, &variant.docs, field);
                }
                draft.make_oneof("kind");
                draft.reserve(self.numbers.reserved(name));
                draft
            }
        };
        self.add(draft, docs);
    }

    fn record(&mut self, name: &str, record: &Record, owner: &str) -> MessageDraft {
        let mut draft = MessageDraft::new(name);
        for field in &record.fields {
            let descriptor = self.field(&mut draft, &field.ty, field.required);
            draft.push(&snake_case(&field.name, "field"), field.number, &field.docs, descriptor);
        }
        draft.reserve(self.numbers.reserved(owner));
        draft
    }

    fn enumeration(&mut self, name: &str, docs: &str, variants: &[Variant]) {
        let (path, prefix) =
            ([FILE_MESSAGE, 0, NESTED_ENUM, count(&self.enums)], name.to_shouty_snake_case());
        self.comment(path.to_vec(), docs);
        let mut values = Vec::new();
        let zero = ("unspecified", 0, "");
        let variants = variants.iter().map(|variant| (&*variant.name, variant.number, &*variant.docs));
        for (name, number, docs) in [zero].into_iter().chain(variants) {
            self.comment([&path[..], &[MEMBER, count(&values)]].concat(), docs);
            let name =
                self.names.take(&format!("{prefix}_{}", snake_case(name, "value").to_ascii_uppercase()));
            values.push(EnumValueDescriptorProto {
                name: Some(name),
                number: Some(number.cast_signed()),
                options: None,
            });
        }
        let reserved = self.numbers.reserved(name).map(|number| Some(number.cast_signed()));
        self.enums.push(EnumDescriptorProto {
            name: Some(name.to_owned()),
            value: values,
            reserved_range: reserved.map(|number| EnumReservedRange { start: number, end: number }).collect(),
            ..EnumDescriptorProto::default()
        });
    }

    /// Returns a field's label and type. For a map, also adds the entry message to `draft`.
    fn field(&mut self, draft: &mut MessageDraft, ty: &Type, required: bool) -> FieldDescriptorProto {
        let repeated = Some(Label::Repeated.into());
        match ty {
            Type::List(item, _) => FieldDescriptorProto { label: repeated, ..self.single(item) },
            Type::Map(key, value) => {
                let mut entry = MessageDraft::default();
                entry.push("key", MAP_KEY, "", self.single(&key.ty()));
                entry.push("value", MAP_VALUE, "", self.single(value));
                entry.message.options =
                    Some(MessageOptions { map_entry: Some(true), ..MessageOptions::default() });
                draft.message.nested_type.push(entry.message);
                FieldDescriptorProto { label: repeated, ..plain(Kind::Message) }
            }
            Type::Optional(inner) => {
                FieldDescriptorProto { proto3_optional: Some(true), ..self.single(inner) }
            }
            _ => FieldDescriptorProto { proto3_optional: (!required).then_some(true), ..self.single(ty) },
        }
    }

    /// The field type for a position that allows only a single value.
    fn single(&mut self, ty: &Type) -> FieldDescriptorProto {
        match ty {
            Type::Bool => plain(Kind::Bool),
            Type::Integer(Integer { bits: ..=32, signed: true, .. }) => plain(Kind::Int32),
            Type::Integer(Integer { bits: ..=32, .. }) => plain(Kind::Uint32),
            Type::Integer(Integer { bits: ..=64, signed: true, .. }) => plain(Kind::Int64),
            Type::Integer(Integer { bits: 64, .. }) => plain(Kind::Uint64),
            Type::Integer(_) | Type::String(_) => plain(Kind::String),
            Type::Float => plain(Kind::Float),
            Type::Double => plain(Kind::Double),
            Type::Bytes => plain(Kind::Bytes),
            Type::Any => {
                self.uses_any = true;
                named(Kind::Message, ".google.protobuf.Value".to_owned())
            }
            Type::Named(name) => {
                let kind = if is_message(ty, self.types) { Kind::Message } else { Kind::Enum };
                named(kind, format!("{}.{name}", self.outer_message))
            }
            Type::Unit | Type::Optional(_) | Type::List(..) | Type::Tuple(_) | Type::Map(..) => {
                named(Kind::Message, self.wrapper(ty))
            }
        }
    }

    fn wrapper(&mut self, ty: &Type) -> String {
        if let Some(name) = self.wrappers.get(ty) {
            return name.clone();
        }
        let name = if let Type::Tuple(items) = ty {
            let mut draft = MessageDraft::new(&self.names.take(&ty.label()));
            for (number, item) in (1..).zip(items) {
                let field = self.field(&mut draft, item, true);
                draft.push(&format!("item{number}"), number, "", field);
            }
            self.add(draft, "")
        } else {
            self.top_level_message(ty, &ty.label())
        };
        self.wrappers.insert(ty.clone(), name.clone());
        name
    }

    /// Adds a message to the file and returns its full name.
    fn add(&mut self, mut draft: MessageDraft, docs: &str) -> String {
        let full_name = format!("{}.{}", self.outer_message, draft.message.name());
        draft.finish(&full_name);
        let path = [FILE_MESSAGE, 0, NESTED_MESSAGE, count(&self.messages)];
        self.comment(path.to_vec(), docs);
        for (index, docs) in (0..).zip(&draft.docs) {
            self.comment([&path[..], &[MEMBER, index]].concat(), docs);
        }
        self.messages.push(draft.message);
        full_name
    }

    fn comment(&mut self, path: Vec<i32>, docs: &str) {
        if !docs.is_empty() {
            let text =
                docs.lines().flat_map(|line| [if line.is_empty() { "" } else { " " }, line, "\n"]).collect();
            self.comments.push(Location {
                path,
                span: vec![0; 3],
                leading_comments: Some(text),
                ..Location::default()
            });
        }
    }
}

// === impl MessageDraft ===

impl MessageDraft {
    fn new(name: &str) -> Self {
        Self {
            message: DescriptorProto { name: Some(name.to_owned()), ..DescriptorProto::default() },
            ..Self::default()
        }
    }

    fn push(&mut self, preferred_name: &str, number: u32, docs: &str, field: FieldDescriptorProto) {
        let name = self.names.take(preferred_name);
        let json_name = Some(crate::names::camel_case(&name.to_upper_camel_case()));
        let number = Some(number.cast_signed());
        self.message.field.push(FieldDescriptorProto { name: Some(name), json_name, number, ..field });
        self.docs.push(docs.to_owned());
    }

    /// Puts all fields into one `oneof`.
    fn make_oneof(&mut self, preferred_name: &str) {
        self.message
            .oneof_decl
            .push(OneofDescriptorProto { name: Some(self.names.take(preferred_name)), options: None });
        self.message.field.iter_mut().for_each(|field| field.oneof_index = Some(0));
    }

    fn reserve(&mut self, numbers: impl Iterator<Item = u32>) {
        let range = |number: i32| ReservedRange { start: Some(number), end: Some(number + 1) };
        self.message.reserved_range = numbers.map(|number| range(number.cast_signed())).collect();
    }

    /// Adds what `protoc` derives from field names: the names of map entry messages, and a `oneof` for each
    /// optional field.
    fn finish(&mut self, full_name: &str) {
        let DescriptorProto { field: fields, nested_type, oneof_decl, .. } = &mut self.message;
        let mut entries = nested_type.iter_mut();
        for field in fields {
            if field.r#type() == Kind::Message
                && field.type_name.is_none()
                && let Some(entry) = entries.next()
            {
                let name = format!("{}Entry", field.name().to_upper_camel_case());
                field.type_name = Some(format!("{full_name}.{name}"));
                entry.name = Some(name);
            }
            if field.proto3_optional() {
                field.oneof_index = Some(count(oneof_decl));
                oneof_decl
                    .push(OneofDescriptorProto { name: Some(format!("_{}", field.name())), options: None });
            }
        }
    }
}

fn plain(kind: Kind) -> FieldDescriptorProto {
    FieldDescriptorProto {
        label: Some(Label::Optional.into()),
        r#type: Some(kind.into()),
        ..Default::default()
    }
}

fn named(kind: Kind, full_name: String) -> FieldDescriptorProto {
    FieldDescriptorProto { type_name: Some(full_name), ..plain(kind) }
}

fn count<T>(elements: &[T]) -> i32 {
    i32::try_from(elements.len()).expect("TYPE_STEPS_MAX limits the number of elements")
}

/// Converts a segment of a service name to a valid Protobuf identifier.
fn identifier(part: &str) -> String {
    let part = part.replace(|character: char| !character.is_ascii_alphanumeric(), "_");
    if part.starts_with(|first: char| !first.is_ascii_digit()) { part } else { format!("_{part}") }
}
