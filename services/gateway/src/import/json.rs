//! Converts an imported service's messages to and from the call's codec. Protobuf passes through, and JSON
//! uses Protobuf's JSON mapping.

use bytes::Bytes;
use prost::Message as _;
use prost_reflect::{DynamicMessage, MessageDescriptor, SerializeOptions};
use qmesh::Codec;
use qmesh_schema::Shallow;
use serde::Deserialize;
use serde_json::value::RawValue;

/// Converts the messages of one type for one call.
#[derive(Clone, Debug)]
pub(super) struct Converter {
    /// The message type to convert to and from JSON. `None` if the call uses Protobuf.
    json: Option<MessageDescriptor>,
}

/// The arguments of a method without an upload, in JSON.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Arguments<'a> {
    #[serde(borrow)]
    request: Option<&'a RawValue>,
}

impl Converter {
    pub(super) fn new(codec: Codec, message: impl FnOnce() -> MessageDescriptor) -> Self {
        Self { json: (codec == Codec::Json).then(message) }
    }

    /// Extracts the request message from a call's arguments. The error explains why they are invalid.
    pub(super) fn request(&self, arguments: Bytes) -> Result<Bytes, String> {
        if self.json.is_none() {
            return Ok(arguments);
        }
        let parsed: Arguments<'_> = serde_json::from_slice(&arguments).map_err(|error| error.to_string())?;
        parsed.request.map_or_else(
            || Ok(Bytes::new()),
            |request| self.for_server(arguments.slice_ref(request.get().as_bytes())),
        )
    }

    /// Converts a caller's message to Protobuf.
    pub(super) fn for_server(&self, message: Bytes) -> Result<Bytes, String> {
        let Some(descriptor) = &self.json else { return Ok(message) };
        let mut json = serde_json::Deserializer::from_slice(&message);
        let parsed = DynamicMessage::deserialize(descriptor.clone(), &mut json)
            .and_then(|parsed| json.end().map(|()| parsed));
        parsed
            .map(|parsed| parsed.encode_to_vec().into())
            .map_err(|error| format!("not a valid {}: {error}", descriptor.full_name()))
    }

    /// Converts a server's message to the caller's codec. As in the JSON of other services, fields keep their
    /// `.proto` names, none is omitted, and 64-bit integers are numbers.
    pub(super) fn for_caller(&self, message: Bytes) -> Result<Bytes, String> {
        let Some(descriptor) = &self.json else { return Ok(message) };
        let invalid =
            |error: &dyn std::fmt::Display| format!("not a valid {}: {error}", descriptor.full_name());
        let parsed = DynamicMessage::decode(descriptor.clone(), message).map_err(|error| invalid(&error))?;
        let options = SerializeOptions::new()
            .use_proto_field_name(true)
            .skip_default_fields(false)
            .stringify_64_bit_integers(false);
        // The `Shallow` formatter fails if objects are nested too deeply.
        let mut json = serde_json::Serializer::with_formatter(Vec::new(), Shallow::default());
        parsed.serialize_with_options(&mut json, &options).map_err(|error| invalid(&error))?;
        Ok(json.into_inner().into())
    }
}
