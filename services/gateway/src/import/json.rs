//! Converts an imported service's messages to and from the call's codec. Protobuf passes through, and JSON
//! uses Protobuf's JSON mapping.

use bytes::Bytes;
use prost_reflect::MessageDescriptor;
use qmesh::Codec;
use qmesh_schema::{ConvertError, message_from_json, message_to_json};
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
        message_from_json(descriptor, &message).map(Bytes::from).map_err(|why| invalid(descriptor, &why))
    }

    /// Converts a server's message to the caller's codec. As in the JSON of other services, fields keep their
    /// `.proto` names, none is omitted, and 64-bit integers are numbers.
    pub(super) fn for_caller(&self, message: Bytes) -> Result<Bytes, String> {
        let Some(descriptor) = &self.json else { return Ok(message) };
        message_to_json(descriptor, &message).map(Bytes::from).map_err(|why| invalid(descriptor, &why))
    }
}

fn invalid(descriptor: &MessageDescriptor, why: &ConvertError) -> String {
    format!("not a valid {}: {why}", descriptor.full_name())
}
