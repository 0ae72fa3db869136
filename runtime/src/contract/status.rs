//! A ready-made error type for services, with a code and a message.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[cfg(feature = "protobuf")]
use crate::contract::protobuf::{self, RpcStatus};
use crate::contract::{
    cause::Marks,
    code::Code,
    error_code::ErrorCode,
    failure::{Failure, Reason},
};

/// A gRPC-style error with a code and a message. Methods generated from `.proto` files return it, and any
/// other method may.
///
/// It can also end a stream: after `sender.fail(status.into())`, the receiver gets a [`Failure`] with this
/// [code](Failure::code), and with the message as its [detail](Failure::detail).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(feature = "node", derive(schemars::JsonSchema))]
#[error("{message}")]
pub struct Status {
    /// The error category.
    pub code: Code,
    /// A human-readable message.
    pub message: String,
}

/// The form of a status in codecs with named fields.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Status", rename = "Status")]
struct StatusFields {
    code: Code,
    message: String,
}

impl Status {
    /// Creates a status with the given code and message.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
}

// === impl Status ===

impl Serialize for Status {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Marks { has_internal_status: matches!(self.code, Code::Unknown | Code::Internal), ..Marks::NONE }
            .note();
        #[cfg(feature = "protobuf")]
        if protobuf::is_protobuf::<S::Error>() {
            let status = RpcStatus { code: self.code.number(), message: self.message.clone() };
            return protobuf::write_encoded(&status, serializer);
        }
        StatusFields::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Status {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[cfg(feature = "protobuf")]
        if protobuf::is_protobuf::<D::Error>() {
            let RpcStatus { code, message } = protobuf::read_encoded(deserializer)?;
            return Ok(Self { code: Code::from_number(code).unwrap_or(Code::Unknown), message });
        }
        StatusFields::deserialize(deserializer)
    }
}

impl ErrorCode for Status {
    fn code(&self) -> Code {
        self.code
    }
}

impl From<Status> for Failure {
    /// Converts a status to the failure that ends a stream. The handler ran, so the outcome is *unknown*.
    fn from(status: Status) -> Self {
        Self::unknown(Reason::Cancelled, status.message).with_code(Some(status.code))
    }
}
