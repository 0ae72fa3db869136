//! Protobuf's JSON mapping (ProtoJSON), driven by descriptors. No message tree is built.

mod read;
mod write;

use prost::encoding::WireType;
use prost_reflect::{DescriptorPool, ExtensionDescriptor, FieldDescriptor, Kind, MessageDescriptor};

pub(super) use self::{
    read::{MessageReader, UnknownFields},
    write::{JsonWriter, Style},
};
use super::{
    document::json::JsonText,
    error::ConvertError,
    limits::{CONVERTED_BYTES_MAX, Limits, trimmed},
};

/// The key of an `Any`'s type URL.
const TYPE_KEY: &str = "@type";
/// The key of an `Any`'s encoded message, in base64, if its type is unknown.
const ENCODED_KEY: &str = "@value";
/// The key of an `Any`'s message if its type is [well-known](WellKnown).
const VALUE_KEY: &str = "value";
/// The fields of `Any`.
const TYPE_URL: u32 = 1;
const PAYLOAD: u32 = 2;

/// A message type that has its own JSON form.
enum WellKnown {
    Any,
    Empty,
    FieldMask,
    ListValue,
    Struct,
    /// `Timestamp` or `Duration`.
    Time,
    Value,
    /// A message such as `Int64Value`, with its only field.
    Wrapper(Slot),
}

/// A field or an extension.
struct Slot {
    number: u32,
    kind: Kind,
    form: Form,
    is_group: bool,
}

/// The cardinality of a field.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// One value, which is omitted if it is zero.
    Implicit,
    /// One value, whose presence is tracked.
    Explicit,
    List {
        is_packed: bool,
    },
    Map,
}

/// Converts a message from Protobuf's JSON mapping to its binary form.
///
/// # Errors
/// The JSON does not fit the message, has an unknown field, or exceeds a limit. The output may have
/// `bytes_max` bytes, and at most 64 MiB.
pub fn message_from_json(
    descriptor: &MessageDescriptor,
    json: &[u8],
    bytes_max: usize,
) -> Result<Vec<u8>, ConvertError> {
    Limits::apply(json, bytes_max.min(CONVERTED_BYTES_MAX), |limits| {
        let mut out = Vec::with_capacity(json.len());
        let reader = MessageReader { limits, unknown_fields: UnknownFields::Rejected, nil_is_empty: false };
        reader.message(descriptor, JsonText::parse(json)?, &mut out).map(|()| trimmed(out))
    })
}

/// Converts a binary message to the JSON that tools expect of a service: fields keep their `.proto` names,
/// none is omitted for being zero, and 64-bit integers are numbers. An `Any` of an unknown type becomes
/// `{"@type": URL, "@value": BASE64}`.
///
/// # Errors
/// The message is malformed, or exceeds a limit. The output may have `bytes_max` bytes, and at most 64 MiB.
pub fn message_to_json(
    descriptor: &MessageDescriptor,
    message: &[u8],
    bytes_max: usize,
) -> Result<Vec<u8>, ConvertError> {
    Limits::apply(message, bytes_max.min(CONVERTED_BYTES_MAX), |limits| {
        let mut out = Vec::with_capacity(bytes_max.min(message.len() * 2));
        JsonWriter::new(limits, Style::Tools).write(descriptor, message, &mut out).map(|()| trimmed(out))
    })
}

/// Finds the message that an `Any` names, in the pool of `any` or among the well-known types.
fn payload_type(any: &MessageDescriptor, type_url: &str) -> Option<MessageDescriptor> {
    let (_, name) = type_url.rsplit_once('/')?;
    let is_built_in = name.starts_with("google.protobuf.");
    let built_in = || is_built_in.then(|| DescriptorPool::global().get_message_by_name(name)).flatten();
    any.parent_pool().get_message_by_name(name).or_else(built_in)
}

// === impl WellKnown ===

impl WellKnown {
    fn of(message: &MessageDescriptor) -> Option<Self> {
        Some(match message.full_name().strip_prefix("google.protobuf.")? {
            "Any" => Self::Any,
            "Empty" => Self::Empty,
            "FieldMask" => Self::FieldMask,
            "ListValue" => Self::ListValue,
            "Struct" => Self::Struct,
            "Timestamp" | "Duration" => Self::Time,
            "Value" => Self::Value,
            "BoolValue" | "BytesValue" | "StringValue" | "FloatValue" | "DoubleValue" | "Int32Value"
            | "Int64Value" | "UInt32Value" | "UInt64Value" => {
                Self::Wrapper(Slot::from(&message.get_field(1)?))
            }
            _ => return None,
        })
    }
}

// === impl Slot ===

impl Slot {
    /// The wire type of a value, if it is a number.
    const fn wire_type(&self) -> Option<WireType> {
        match self.kind {
            Kind::String | Kind::Bytes | Kind::Message(_) => None,
            Kind::Float | Kind::Fixed32 | Kind::Sfixed32 => Some(WireType::ThirtyTwoBit),
            Kind::Double | Kind::Fixed64 | Kind::Sfixed64 => Some(WireType::SixtyFourBit),
            _ => Some(WireType::Varint),
        }
    }

    /// The key and the value of a map's entry.
    fn entry(&self) -> Option<[Self; 2]> {
        let entry = self.kind.as_message().filter(|_| self.form == Form::Map)?;
        let explicit = |field| Self { form: Form::Explicit, ..Self::from(&field) };
        Some([entry.map_entry_key_field(), entry.map_entry_value_field()].map(explicit))
    }

    fn is_null_value(&self) -> bool {
        self.kind.as_enum().is_some_and(|it| it.full_name() == "google.protobuf.NullValue")
    }
}

/// Implements `From` for fields and extensions, which have the same methods but no common trait.
macro_rules! slot_from {
    ($($descriptor:ty),*) => {$(
        impl From<&$descriptor> for Slot {
            fn from(field: &$descriptor) -> Self {
                let form = match (field.is_map(), field.is_list(), field.supports_presence()) {
                    (true, ..) => Form::Map,
                    (_, true, _) => Form::List { is_packed: field.is_packed() },
                    (.., true) => Form::Explicit,
                    _ => Form::Implicit,
                };
                Self { number: field.number(), kind: field.kind(), form, is_group: field.is_group() }
            }
        }
    )*};
}

slot_from!(FieldDescriptor, ExtensionDescriptor);
