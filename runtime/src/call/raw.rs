//! Responses of raw calls, whose values are encoded bytes. Used by both clients and services.

use bytes::Bytes;

use crate::{
    call::{Failure, notes::AnswerMetadata, stream::Receiver},
    contract::{Cause, Code},
};

/// The header in which an [`OwnError`] keeps its mark. A new field would break the programs that construct one.
const CAUSE_HEADER: &str = "qmesh-cause";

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
    /// The `Display` output of the error. If the type does not implement `Display`, this is the error as JSON.
    pub text: String,
    /// The error code, if the type [provides one](crate::ErrorCode).
    pub code: Option<Code>,
    /// The headers and trailers.
    pub metadata: AnswerMetadata,
}

/// What a proxied program means by its reply. See [`RawCall::assess`](crate::raw::RawCall::assess).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Assessment {
    /// Whether the balancer and a canary's judge count a value as the service's own error, like status 404. Traces and
    /// metrics still show a success.
    pub is_error: bool,
    /// Whether the caller sends the call to one other instance, even if the method is not idempotent.
    pub is_retried: bool,
}

impl OwnError {
    /// Marks whether external clients may read this error.
    #[must_use]
    pub fn with_cause(mut self, cause: Option<Cause>) -> Self {
        self.take_cause();
        self.metadata
            .headers
            .extend(cause.map(|cause| (CAUSE_HEADER.to_owned(), cause.number().to_string())));
        self
    }

    /// Removes that mark from the headers, and returns it.
    pub fn take_cause(&mut self) -> Option<Cause> {
        let marks = self.metadata.headers.extract_if(.., |(name, _)| *name == CAUSE_HEADER);
        marks.filter_map(|(_, number)| Cause::from_number(number.parse().ok()?)).max()
    }
}

// === impl RawAnswer ===

impl From<RawBody> for RawAnswer {
    /// Creates a response without headers or trailers.
    fn from(body: RawBody) -> Self {
        Self { body, metadata: AnswerMetadata::default() }
    }
}

// === impl Assessment ===

#[cfg(feature = "node")]
impl Assessment {
    /// The header of a reply that has an assessment.
    pub(crate) const HEADER: &str = "qmesh-assessment";

    pub(crate) const fn encode(self) -> &'static str {
        match (self.is_error, self.is_retried) {
            (false, false) => "",
            (true, false) => "error",
            (false, true) => "retry",
            (true, true) => "error,retry",
        }
    }

    pub(crate) fn decode(text: &str) -> Self {
        let has = |word| text.split(',').any(|found| found == word);
        Self { is_error: has("error"), is_retried: has("retry") }
    }
}
