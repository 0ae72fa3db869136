//! A ready-made error type for services, with a code and a message.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[cfg(feature = "protobuf")]
use crate::contract::protobuf::{self, RpcStatus};
use crate::contract::{
    cause::Cause,
    code::Code,
    error_code::ErrorCode,
    failure::{CallError, Failure, Reason},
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

    /// Lets a handler pass on the error of a call: `stock.take(1).await.map_err(Status::from_call)?`. With the
    /// feature `status-from-call`, `?` alone does this.
    ///
    /// The other service's status is kept, also if it ends a stream. But `Unavailable` and a failed call become
    /// `Internal`, because the handler has run. External clients get only a summary of a failed call. So they
    /// do of `Unknown` and `Internal`, which may be the uncaught error of an imported server.
    pub fn from_call(error: impl Into<CallError<Self>>) -> Self {
        let status = match error.into() {
            CallError::Service(status @ Self { code: Code::Unknown | Code::Internal, .. }) => {
                Self::new(status.code, Failure::from(status).to_string())
            }
            CallError::Service(status) => status,
            CallError::Failed(failure) => match (failure.code(), failure.marked_cause()) {
                (Some(code), None | Some(Cause::Public)) => Self::new(code, failure.detail()),
                _ => Self::new(Code::Internal, failure.to_string()),
            },
        };
        if status.code == Code::Unavailable { Self { code: Code::Internal, ..status } } else { status }
    }
}

// === impl Status ===

impl Serialize for Status {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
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

#[cfg(feature = "status-from-call")]
impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        Self::from_call(failure)
    }
}

#[cfg(feature = "status-from-call")]
impl From<CallError<Self>> for Status {
    fn from(error: CallError<Self>) -> Self {
        Self::from_call(error)
    }
}
