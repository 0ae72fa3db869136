//! Errors of external calls. This is the only place that maps failures to status codes.

use std::time::Duration;

use bytes::Bytes;
use connectrpc::ErrorDetail;
use qmesh::{
    Code, Failure, Outcome, Reason,
    raw::{AnswerMetadata, OwnError},
};
use qmesh_ingress::{failures::code_of, replicas::HTTP_STATUS};

use crate::dispatch::details::{self, ErrorDetails};

/// The `reason` label for an error that the service itself returned.
const SERVICE_ERROR: &str = "service_error";
/// The `reason` label for a call that hit a limit, and may be retried after a delay.
pub(crate) const OVERLOADED: &str = Reason::Overloaded.name();

/// The error status of a call.
#[derive(Clone, Debug)]
pub(crate) struct Status {
    pub(crate) code: Code,
    pub(crate) text: String,
    /// `None` for the service's own error.
    pub(crate) outcome: Option<Outcome>,
    /// The reason as labelled in metrics, such as `deadline_exceeded`.
    pub(crate) reason: &'static str,
    /// The service's own error: CBOR for a browser session, and otherwise `Form::Json`.
    pub(crate) error: Option<Bytes>,
    /// The response headers and trailers that the service set.
    pub(crate) metadata: AnswerMetadata,
    /// The time until a rate limit admits the next call.
    pub(crate) retry_after: Option<Duration>,
}

impl Status {
    /// A rejection by the gateway itself: the call is *not sent*.
    pub(crate) fn refusal(code: Code, text: impl Into<String>) -> Self {
        let reason = match code {
            Code::Cancelled => "cancelled",
            Code::InvalidArgument => "bad_arguments",
            Code::DeadlineExceeded => "deadline_exceeded",
            Code::NotFound | Code::Unimplemented => "unknown_method",
            Code::ResourceExhausted => "too_large",
            Code::Unavailable => "unavailable",
            Code::Unauthenticated => "unauthenticated",
            _ => "refused",
        };
        Self::new(code, text.into(), Some(Outcome::NotSent), reason)
    }

    /// A rejection because a gateway limit is reached.
    pub(crate) fn overloaded(text: impl Into<String>) -> Self {
        Self { reason: OVERLOADED, ..Self::refusal(Code::Unavailable, text) }
    }

    pub(crate) fn token_in_url() -> Self {
        let text =
            "a token must not be in a URL, where logs keep it: send the header `Authorization: Bearer TOKEN`";
        Self::refusal(Code::InvalidArgument, text)
    }

    fn new(code: Code, text: String, outcome: Option<Outcome>, reason: &'static str) -> Self {
        Self {
            code,
            text,
            outcome,
            reason,
            error: None,
            metadata: AnswerMetadata::default(),
            retry_after: None,
        }
    }

    /// The value of `Retry-After`, rounded up.
    pub(crate) fn retry_after_seconds(&self) -> u64 {
        self.retry_after.map_or(0, |wait| wait.as_secs() + u64::from(wait.subsec_nanos() > 0)).max(1)
    }

    /// The gRPC error details that the service attached. `other_bytes` share the client's limit with them.
    pub(crate) fn error_details(&self, other_bytes: usize) -> Vec<ErrorDetail> {
        let trailer = self.metadata.trailers.iter().find(|(name, _)| name == details::TRAILER);
        trailer
            .map(|(_, value)| ErrorDetails::from_trailer(value, other_bytes).rendered())
            .unwrap_or_default()
    }

    /// The message for protocols whose errors are plain strings. The message starts with the outcome, unless
    /// the error was returned by the service itself.
    pub(crate) fn message_with_outcome(&self) -> String {
        let Some(outcome) = self.outcome else {
            // Add a prefix if the service's message starts like an outcome. A service may propagate the
            // failure of a nested call, and the peer must not mistake that for the outcome of its own call.
            let looks_like_outcome = ["not sent", "not executed", "the call was not"]
                .iter()
                .any(|start| self.text.starts_with(start));
            return if looks_like_outcome {
                format!("the service has run, and failed: {}", self.text)
            } else {
                self.text.clone()
            };
        };
        // A failure's message has the outcome after the method name, so move the outcome to the front.
        format!("{outcome}: {}", self.text.replacen(&format!("{outcome}: "), "", 1))
    }
}

// === impl Status ===

impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        let trailers = Vec::from_iter(details::trailer(failure.status_details()));
        let headers =
            Vec::from_iter(failure.is_key_reused().then(|| (HTTP_STATUS.to_owned(), "422".to_owned())));
        let metadata = AnswerMetadata { headers, trailers };
        if let Some(code) = failure.code() {
            return Self { metadata, ..Self::new(code, failure.detail().to_owned(), None, SERVICE_ERROR) };
        }
        let (reason, outcome) = (failure.reason(), failure.outcome());
        let text = failure.to_string();
        let retry_after = failure.retry_after();
        let code = code_of(&failure);
        Self { metadata, retry_after, ..Self::new(code, text, Some(outcome), reason.name()) }
    }
}

impl From<OwnError> for Status {
    /// Omits the error's value, because converting it requires the contract.
    fn from(own: OwnError) -> Self {
        Self {
            metadata: own.metadata,
            ..Self::new(own.code.unwrap_or(Code::Aborted), own.text, None, SERVICE_ERROR)
        }
    }
}
