//! The answer of a call whose values are bytes in a codec, for both sides of the call.

use bytes::Bytes;

use crate::{
    call::{Failure, notes::AnswerMetadata, stream::Receiver},
    contract::Code,
};

/// The answer of a service.
#[derive(Debug)]
pub struct RawAnswer {
    /// The value, or the stream.
    pub body: RawBody,
    /// The headers and trailers.
    pub metadata: AnswerMetadata,
}

/// What a method returns, in the codec of the call.
#[derive(Debug)]
pub enum RawBody {
    /// A single value. A one-way method answers with `()`, which is `null` in JSON.
    Value(Bytes),
    /// The stream that the service sends. Dropping it cancels the call.
    Items(Receiver<Bytes>),
}

/// Why a call has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RawError {
    /// The service answered with its own error.
    #[error(transparent)]
    Service(#[from] OwnError),
    /// The call itself failed.
    #[error(transparent)]
    Failed(#[from] Failure),
}

/// A service's own error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct OwnError {
    /// The error in the codec of the call.
    pub value: Bytes,
    /// What `Display` writes for the error. If the type has no `Display`, or the service runs on an
    /// older node, this is the error as JSON.
    pub text: String,
    /// The code, if the type [names one](crate::ErrorCode).
    pub code: Option<Code>,
    /// The headers and trailers.
    pub metadata: AnswerMetadata,
}

// === impl RawAnswer ===

impl From<RawBody> for RawAnswer {
    /// An answer without headers and trailers.
    fn from(body: RawBody) -> Self {
        Self { body, metadata: AnswerMetadata::default() }
    }
}
