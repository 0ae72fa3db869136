//! Converts an imported service's messages to and from the call's codec. Protobuf passes through, and JSON
//! uses Protobuf's JSON mapping. A conversion writes only into memory that is reserved beforehand.

use bytes::Bytes;
use prost_reflect::MessageDescriptor;
use qmesh::{Codec, Failure, Outcome, Reason};
use qmesh_ingress::budget::{Account, Shortage, convert_within};
use qmesh_schema::{ConvertError, message_from_json, message_to_json};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::dispatch::call::limited;

/// Converts the messages of one type for one call.
#[derive(Clone, Debug)]
pub(super) struct Converter {
    /// The message type to convert to and from JSON, and the account for the output. `None` if the call uses
    /// Protobuf.
    json: Option<(MessageDescriptor, Account)>,
}

/// One direction of the JSON mapping. The last argument limits the output.
type Mapping = fn(&MessageDescriptor, &[u8], usize) -> Result<Vec<u8>, ConvertError>;

/// The reason why a message was not converted.
enum Unconverted {
    Invalid(String),
    NoMemory(Shortage),
}

/// The arguments of a method without an upload, in JSON.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Arguments<'a> {
    #[serde(borrow)]
    request: Option<&'a RawValue>,
}

impl Converter {
    pub(super) fn new(codec: Codec, account: &Account, message: impl FnOnce() -> MessageDescriptor) -> Self {
        Self { json: (codec == Codec::Json).then(|| (message(), account.clone())) }
    }

    /// Extracts the request message from a call's arguments.
    pub(super) fn request(&self, arguments: Bytes) -> Result<Bytes, Failure> {
        if self.json.is_none() {
            return Ok(arguments);
        }
        let converted = match serde_json::from_slice(&arguments) {
            Ok(Arguments { request: Some(request) }) => {
                self.convert(message_from_json, arguments.slice_ref(request.get().as_bytes()))
            }
            Ok(Arguments { request: None }) => Ok(Bytes::new()),
            Err(error) => Err(Unconverted::Invalid(error.to_string())),
        };
        converted.map_err(|why| why.of_input(Outcome::NotExecuted, "the service cannot read the arguments"))
    }

    /// Converts an item of the caller's upload to Protobuf.
    pub(super) fn upload_item(&self, item: Bytes) -> Result<Bytes, Failure> {
        self.convert(message_from_json, item)
            .map_err(|why| why.of_input(Outcome::Unknown, "an item of the stream cannot be read"))
    }

    /// Converts a server's message to the caller's codec. As in the JSON of other services, fields keep their
    /// `.proto` names, none is omitted, and 64-bit integers are numbers.
    pub(super) fn response(&self, message: Bytes) -> Result<Bytes, Failure> {
        self.convert(message_to_json, message).map_err(|why| match why {
            Unconverted::Invalid(why) => {
                Failure::new(Outcome::Unknown, Reason::BadReply, format!("the gRPC server's answer is {why}"))
            }
            Unconverted::NoMemory(shortage) => shortage.undeliverable(),
        })
    }

    fn convert(&self, mapping: Mapping, message: Bytes) -> Result<Bytes, Unconverted> {
        let Some((descriptor, account)) = &self.json else { return Ok(message) };
        let attempt = limited(|bytes_max| mapping(descriptor, &message, bytes_max).map(Bytes::from));
        convert_within(message.len(), || account.clone().into_reservation(), attempt)
            .map_err(Unconverted::NoMemory)?
            .map_err(|why| Unconverted::Invalid(format!("not a valid {}: {why}", descriptor.full_name())))
    }
}

// === impl Unconverted ===

impl Unconverted {
    /// The failure for a message from the caller.
    fn of_input(self, outcome: Outcome, problem: &str) -> Failure {
        let (reason, why) = match self {
            Self::Invalid(why) => (Reason::BadArguments, why),
            Self::NoMemory(Shortage { why, .. }) => (why.reason(), why.to_string()),
        };
        Failure::new(outcome, reason, format!("{problem}: {why}"))
    }
}
