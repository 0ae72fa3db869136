//! Responses of raw calls, whose values are encoded bytes. Used by both clients and services.

use bytes::Bytes;

use crate::{
    call::{Failure, notes::AnswerMetadata, stream::Receiver},
    contract::Code,
};

/// The encoded response of a service.
#[derive(Debug)]
pub struct RawAnswer {
    /// The value, or the stream.
    pub body: RawBody,
    /// The headers and trailers.
    pub metadata: AnswerMetadata,
}

/// A method's return value, encoded in the call's codec.
#[derive(Debug)]
pub enum RawBody {
    /// A single value. A one-way method returns `()`, which is `null` in JSON.
    Value(Bytes),
    /// The stream that the service sends. Dropping it cancels the call.
    Items(Receiver<Bytes>),
}

/// The error of a raw call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RawError {
    /// The service returned its own error.
    #[error(transparent)]
    Service(#[from] OwnError),
    /// The call itself failed.
    #[error(transparent)]
    Failed(#[from] Failure),
}

/// An error that the service's method returned, as opposed to a failure of the call itself.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct OwnError {
    /// The error in the codec of the call.
    pub value: Bytes,
    /// The `Display` output of the error. If the type does not implement `Display`, or the service runs on an
    /// older node, this is the error as JSON.
    pub text: String,
    /// The error code, if the type [provides one](crate::ErrorCode).
    pub code: Option<Code>,
    /// The headers and trailers.
    pub metadata: AnswerMetadata,
}

// === impl RawAnswer ===

impl From<RawBody> for RawAnswer {
    /// Creates a response without headers or trailers.
    fn from(body: RawBody) -> Self {
        Self { body, metadata: AnswerMetadata::default() }
    }
}
