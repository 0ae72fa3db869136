//! The failure of a call: its outcome, its reason, and where it occurred.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::contract::{
    cause::{Cause, Marks},
    code::Code,
};

/// The status details that mark a reused idempotency key: a `google.rpc.ErrorInfo` of the domain `qmesh`. A new
/// [`Reason`] would break the callers that expect `BadArguments`.
const KEY_REUSED: &[u8] =
    b"\x1a\x4b\x0a\x28type.googleapis.com/google.rpc.ErrorInfo\x12\x1f\x0a\x16IDEMPOTENCY_KEY_REUSED\x12\x05qmesh";

/// The execution status of a failed call. This alone determines whether a retry is safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "node", derive(schemars::JsonSchema))]
pub enum Outcome {
    /// The call never left this node. Retrying is always safe.
    NotSent,
    /// The call was rejected before its handler started. Retrying is always safe.
    NotExecuted,
    /// The handler may have run, fully or partly. Retrying is safe only for idempotent methods. Outcomes
    /// added in later versions decode as this variant.
    #[serde(other)]
    Unknown,
}

/// The reason why a call failed.
///
/// Inside a service's own error, some reasons are serialized as `Unavailable`. The serialized names are part of
/// every contract and every state that contains a failure, so a new name would break their readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "node", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub enum Reason {
    /// No live node offers the service.
    NoEndpoint,
    /// The deadline of the call has passed.
    DeadlineExceeded,
    /// The call's streams were idle for longer than the caller's idle timeout.
    Idle,
    /// The caller cancelled the call.
    Cancelled,
    /// A limit was reached: the queue of the service, or the calls in flight on a channel.
    Overloaded,
    /// The endpoint's node could not be reached.
    Unreachable,
    /// The session was closed while the call was in flight.
    ConnectionLost,
    /// The handler panicked.
    Panicked,
    /// The service has stopped or is restarting too often, or its node is draining.
    Unavailable,
    /// The node offers no service of this name.
    UnknownService,
    /// The service has no method of this name.
    UnknownMethod,
    /// The caller and the service have different versions of the method.
    Incompatible,
    /// The service does not support the caller's codec.
    UnknownCodec,
    /// The arguments could not be encoded, or the service could not decode them.
    BadArguments,
    /// The reply could not be encoded, or the caller could not decode it.
    BadReply,
    /// The arguments or the reply exceed the size limit.
    TooLarge,
    /// The caller is not authorized to call this method.
    Refused,
    /// The peer violated the protocol.
    Protocol,
    /// Calls are nested too deeply: services call each other in a cycle, or a service calls itself and would
    /// deadlock.
    TooManyHops,
    /// The call's key is being handed over to another instance, or the caller has not yet learned its new
    /// owner. The runtime retries such a call until its deadline.
    #[serde(rename(serialize = "Unavailable"))]
    Moving,
    /// The call was made through a [`Remote`](crate::Remote) whose endpoint no longer exists: its node has
    /// restarted, left or been declared dead, its callback was dropped, or its key now belongs to another
    /// node. The call is not retried.
    #[serde(rename(serialize = "Unavailable"))]
    // `Stale` is never serialized under its own name. It is omitted from the schema, where it would change
    // the description of every contract that contains a failure.
    #[cfg_attr(feature = "node", schemars(skip))]
    Stale,
    /// A reason added in a later version of qmesh.
    #[serde(other, rename(serialize = "Unavailable"))]
    Other,
}

/// A call failure other than the service's own error.
///
/// It is serializable, so a service's own error can contain the failure of a nested call:
/// `#[error(transparent)] Upstream(#[from] Failure)`. The message then names the nested call, and states that
/// the calling handler ran:
///
/// ```text
/// shop.Orders/place ran, but its call of shop.Notifier/notify was not sent: no node serves shop.Notifier
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "node",
    derive(schemars::JsonSchema),
    schemars(description = "A failed call and its execution status.")
)]
pub struct Failure(Box<FailureInner>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "node", derive(schemars::JsonSchema), schemars(inline))]
struct FailureInner {
    outcome: Outcome,
    reason: Reason,
    detail: String,
    service: String,
    method: String,
    endpoint: Option<String>,
    /// The call's trace id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    trace: Option<String>,
    /// The handler that made the call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    caller: Option<String>,
    /// The status code with which a sender ended its stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    code: Option<Code>,
    /// An encoded `google.rpc.Status` with error details, or empty. Only the wire protocol carries it.
    #[serde(skip)]
    status_details: Vec<u8>,
    /// The time until a rate limit admits the next call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    retry_after: Option<Duration>,
    /// Only the wire protocol carries it.
    #[serde(skip)]
    cause: MarkedCause,
}

/// All marks are equal, so that a failure equals its deserialized copy.
#[derive(Clone, Copy, Debug, Default, Eq)]
struct MarkedCause(Option<Cause>);

impl PartialEq for MarkedCause {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

/// The error that a client receives from a method that returns `Result<T, E>`.
///
/// It implements `std::error::Error` if `E` does, as [`Status`](crate::Status) does. `String` does not, and Rust allows no
/// exception for it. With `anyhow`, convert a `CallError<String>` with `.map_err(anyhow::Error::msg)?`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[cfg_attr(feature = "node", derive(schemars::JsonSchema))]
pub enum CallError<E> {
    /// The service returned its own error.
    #[error(transparent)]
    Service(E),
    /// The call itself failed.
    #[error(transparent)]
    Failed(#[from] Failure),
}

impl Failure {
    /// Creates a failure with a human-readable explanation.
    pub fn new(outcome: Outcome, reason: Reason, detail: impl Into<String>) -> Self {
        Self(Box::new(FailureInner {
            outcome,
            reason,
            detail: detail.into(),
            service: String::new(),
            method: String::new(),
            endpoint: None,
            trace: None,
            caller: None,
            code: None,
            status_details: Vec::new(),
            retry_after: None,
            cause: MarkedCause(None),
        }))
    }

    /// Attaches gRPC error details, as an encoded `google.rpc.Status`. A gateway forwards them to its client
    /// if this failure ends a stream or a raw call. More than 6 KiB are not sent to other nodes, and
    /// serializing the failure omits them.
    #[must_use]
    pub fn with_status_details(mut self, status: Vec<u8>) -> Self {
        self.0.status_details = status;
        self
    }

    /// Marks whether external clients may read the explanation. Serializing the failure omits the mark.
    #[must_use]
    pub fn with_cause(mut self, cause: Option<Cause>) -> Self {
        self.0.cause = MarkedCause(cause);
        self
    }

    /// Returns that mark. Without one, a listener decides by the reason.
    #[must_use]
    pub fn marked_cause(&self) -> Option<Cause> {
        self.0.cause.0
    }

    /// Replaces the explanation, and removes the node and the calling handler, for a reader outside the mesh.
    #[must_use]
    pub fn redacted(mut self, detail: impl Into<String>) -> Self {
        (self.0.detail, self.0.endpoint, self.0.caller) = (detail.into(), None, None);
        self
    }

    /// Whether a durable service has rejected the call because its idempotency key belongs to a different call.
    #[must_use]
    pub fn is_key_reused(&self) -> bool {
        self.0.status_details == KEY_REUSED
    }

    pub(crate) fn key_reused(detail: &str) -> Self {
        Self::not_executed(Reason::BadArguments, detail).with_status_details(KEY_REUSED.to_vec())
    }

    pub(crate) fn not_sent(reason: Reason, detail: impl Into<String>) -> Self {
        Self::new(Outcome::NotSent, reason, detail)
    }

    pub(crate) fn not_executed(reason: Reason, detail: impl Into<String>) -> Self {
        Self::new(Outcome::NotExecuted, reason, detail)
    }

    pub(crate) fn unknown(reason: Reason, detail: impl Into<String>) -> Self {
        Self::new(Outcome::Unknown, reason, detail)
    }

    /// The call was sent, but no reply arrived before the deadline.
    pub(crate) fn unanswered_in_time() -> Self {
        Self::unknown(Reason::DeadlineExceeded, "no answer before the deadline")
    }

    /// The service dropped the reply handle without replying.
    pub(crate) fn unanswered() -> Self {
        Self::unknown(Reason::Unavailable, "the service ended without an answer")
    }

    /// Records the service and method that were called.
    pub(crate) fn of(mut self, service: &str, method: &str) -> Self {
        self.0.service = service.to_owned();
        self.0.method = method.to_owned();
        self
    }

    /// Records the handler that made the call, if any.
    pub(crate) fn made_by(mut self, caller: Option<impl fmt::Display>) -> Self {
        self.0.caller = caller.map(|caller| caller.to_string());
        self
    }

    /// Records the call's trace id, if it has one.
    pub(crate) fn traced(mut self, trace: Option<String>) -> Self {
        self.0.trace = trace.or(self.0.trace);
        self
    }

    /// Records the node that the call was sent to.
    pub(crate) fn at(mut self, endpoint: impl fmt::Display) -> Self {
        self.0.endpoint = Some(endpoint.to_string());
        self
    }

    pub(crate) fn with_outcome(mut self, outcome: Outcome) -> Self {
        self.0.outcome = outcome;
        self
    }

    pub(crate) fn with_code(mut self, code: Option<Code>) -> Self {
        self.0.code = code;
        self
    }

    pub(crate) fn with_retry_after(mut self, wait: impl Into<Option<Duration>>) -> Self {
        self.0.retry_after = wait.into();
        self
    }

    /// Appends a clause to the explanation.
    pub(crate) fn add(&mut self, more: &str) {
        self.0.detail = format!("{}; {more}", self.0.detail);
    }

    /// Combines this failure with the failure of an earlier attempt. If the earlier attempt may have run, the
    /// outcome of the whole call is unknown.
    pub(crate) fn after(mut self, earlier: Option<&Self>) -> Self {
        if let Some(earlier) = earlier {
            self.0.outcome = self.0.outcome.max(earlier.0.outcome);
            if self.0.reason == Reason::DeadlineExceeded && !earlier.0.detail.is_empty() {
                self.0.detail = format!("{}; the last attempt: {}", self.0.detail, earlier.0.detail);
            }
        }
        self
    }

    /// Returns the execution status, which determines whether a retry is safe.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        self.0.outcome
    }

    /// Returns the reason why the call failed.
    #[must_use]
    pub fn reason(&self) -> Reason {
        self.0.reason
    }

    /// Returns the status code, if a sender ended its stream with a [`Status`](crate::Status). The
    /// [detail](Self::detail) is then the status message, including its line breaks.
    #[must_use]
    pub fn code(&self) -> Option<Code> {
        self.0.code
    }

    /// Whether it was made from a service's [`Status`](crate::Status). Its reason then means no cancellation.
    pub(crate) fn is_status(&self) -> bool {
        self.0.reason == Reason::Cancelled && self.0.code.is_some()
    }

    /// Returns the [gRPC error details](Self::with_status_details). Empty if there are none.
    #[must_use]
    pub fn status_details(&self) -> &[u8] {
        &self.0.status_details
    }

    /// Returns how long to wait, if a rate limit of the mesh's policy has refused the call. The runtime does
    /// not retry such a call.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        self.0.retry_after
    }

    /// Returns a human-readable explanation.
    #[must_use]
    pub fn detail(&self) -> &str {
        &self.0.detail
    }

    /// The service that was called.
    #[must_use]
    pub fn service(&self) -> &str {
        &self.0.service
    }

    /// The method that was called.
    #[must_use]
    pub fn method(&self) -> &str {
        &self.0.method
    }

    /// Returns the handler that made the call, for example `shop.Orders/place`. `None` if the call was made
    /// outside a handler, which includes tasks spawned by a handler.
    #[must_use]
    pub fn called_by(&self) -> Option<&str> {
        self.0.caller.as_deref()
    }

    /// Returns the call's trace id as 32 hexadecimal digits, for use with `qmesh trace ID`. `None` if the
    /// call was not traced.
    #[must_use]
    pub fn trace_id(&self) -> Option<&str> {
        self.0.trace.as_deref()
    }

    /// The node that the call was sent to, if any.
    #[must_use]
    pub fn endpoint(&self) -> Option<&str> {
        self.0.endpoint.as_deref()
    }
}

impl<E> CallError<E> {
    /// Converts this into an error type that has one variant for the service's error and one for a failure:
    /// `stock.reserve(lines).await.map_err(CallError::lift)?`.
    ///
    /// An error type that holds both in one variant needs no conversion: `#[error("the stock: {0}")]
    /// Stock(#[from] CallError<StockError>)`.
    pub fn lift<F: From<E> + From<Failure>>(self) -> F {
        match self {
            Self::Service(error) => error.into(),
            Self::Failed(failure) => failure.into(),
        }
    }

    /// Returns the failure, or `None` if the service returned its own error.
    pub const fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Service(_) => None,
            Self::Failed(failure) => Some(failure),
        }
    }
}

impl<E> CallError<CallError<E>> {
    /// Flattens a nested `CallError` into one level: `customer.order(1).await.map_err(CallError::flatten)?`.
    ///
    /// A service with no errors of its own can return `Result<T, CallError<StockError>>`. That error holds
    /// either the stock service's error or the failure of the call to the stock service. In the second case,
    /// the flattened outcome is *unknown*, because the outer service ran.
    pub fn flatten(self) -> CallError<E> {
        match self {
            Self::Service(CallError::Service(error)) => CallError::Service(error),
            Self::Service(CallError::Failed(nested)) => {
                let failure = Failure::new(Outcome::Unknown, nested.reason(), nested.to_string());
                let cause = nested.marked_cause().filter(|cause| cause.is_internal());
                CallError::Failed(failure.with_cause(cause).traced(nested.0.trace))
            }
            Self::Failed(failure) => CallError::Failed(failure),
        }
    }
}

// === impl Outcome, Reason, Failure ===

impl Outcome {
    /// The name that external clients, traces and metrics see, such as `not_executed`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::NotSent => "not_sent",
            Self::NotExecuted => "not_executed",
            Self::Unknown => "unknown",
        }
    }
}

impl Reason {
    /// The name that external clients, traces and metrics see, such as `deadline_exceeded`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoEndpoint => "no_endpoint",
            Self::DeadlineExceeded => "deadline_exceeded",
            Self::Idle => "idle",
            Self::Cancelled => "cancelled",
            Self::Overloaded => "overloaded",
            Self::Unreachable => "unreachable",
            Self::ConnectionLost => "connection_lost",
            Self::Panicked => "panicked",
            Self::Unavailable => "unavailable",
            Self::UnknownService => "unknown_service",
            Self::UnknownMethod => "unknown_method",
            Self::Incompatible => "incompatible",
            Self::UnknownCodec => "unknown_codec",
            Self::BadArguments => "bad_arguments",
            Self::BadReply => "bad_reply",
            Self::TooLarge => "too_large",
            Self::Refused => "refused",
            Self::Protocol => "protocol",
            Self::TooManyHops => "too_many_hops",
            Self::Moving => "moving",
            Self::Stale => "stale",
            Self::Other => "other",
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::NotSent => "not sent",
            Self::NotExecuted => "not executed",
            Self::Unknown => "outcome unknown",
        })
    }
}

impl fmt::Display for Failure {
    /// Formats the failure. The failure of a nested call may be embedded in the error of the handler that
    /// made the call, so the message must not suggest that this handler did not run.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FailureInner { outcome, detail, service, caller, code, .. } = &*self.0;
        let with_code = code.map(|code| format!("{code}: {}", detail.replace(char::is_control, " ")));
        let detail = with_code.as_ref().unwrap_or(detail);
        let target = CallTarget(&self.0);
        // Any other failure is a rejection that a program has worded itself.
        let has_failed_call = !service.is_empty() || *outcome == Outcome::Unknown;
        let cause = self.marked_cause().filter(|cause| cause.is_internal());
        Marks { cause, has_failed_call, ..Marks::NONE }.note();
        match (caller, outcome) {
            _ if service.is_empty() => write!(f, "{outcome}: {detail}"),
            (None, _) => write!(f, "{target}: {outcome}: {detail}"),
            (Some(caller), Outcome::Unknown) => {
                write!(f, "{caller} ran, but the outcome of its call of {target} is unknown: {detail}")
            }
            (Some(caller), _) => write!(f, "{caller} ran, but its call of {target} was {outcome}: {detail}"),
        }
    }
}

/// Formats the called method and its node.
struct CallTarget<'a>(&'a FailureInner);

impl fmt::Display for CallTarget<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FailureInner { service, method, endpoint, .. } = self.0;
        f.write_str(service)?;
        if !method.is_empty() {
            write!(f, "/{method}")?;
        }
        endpoint.as_ref().map_or(Ok(()), |endpoint| write!(f, " at {endpoint}"))
    }
}

impl std::error::Error for Failure {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_reads_as_a_sentence() {
        let failure =
            Failure::not_sent(Reason::NoEndpoint, "no node serves chat.Chat").of("chat.Chat", "join");
        assert_eq!(failure.to_string(), "chat.Chat/join: not sent: no node serves chat.Chat");
        assert_eq!(
            Failure::unknown(Reason::Panicked, "the handler panicked").of("a.B", "c").at("lobby").to_string(),
            "a.B/c at lobby: outcome unknown: the handler panicked"
        );
    }

    #[test]
    fn a_flattened_error_reports_that_the_outer_service_ran() {
        let nested = Failure::not_sent(Reason::NoEndpoint, "no node serves a.B").of("a.B", "c");
        let flatten = |error: CallError<CallError<u8>>| error.flatten();
        assert_eq!(flatten(CallError::Service(CallError::Service(7))), CallError::Service(7));
        assert_eq!(flatten(CallError::Failed(nested.clone())), CallError::Failed(nested.clone()));
        let CallError::Failed(failure) = flatten(CallError::Service(CallError::Failed(nested))) else {
            panic!()
        };
        assert_eq!((failure.outcome(), failure.reason()), (Outcome::Unknown, Reason::NoEndpoint));
        assert_eq!(failure.to_string(), "outcome unknown: a.B/c: not sent: no node serves a.B");
    }

    #[test]
    fn a_nested_failure_states_that_its_caller_ran() {
        let failure = |outcome| {
            let failure =
                Failure::new(outcome, Reason::NoEndpoint, "why").of("a.B", "c").made_by(Some("d.E/f"));
            failure.at("lobby").to_string()
        };
        assert_eq!(failure(Outcome::NotSent), "d.E/f ran, but its call of a.B/c at lobby was not sent: why");
        assert_eq!(
            failure(Outcome::NotExecuted),
            "d.E/f ran, but its call of a.B/c at lobby was not executed: why"
        );
        let unknown = "d.E/f ran, but the outcome of its call of a.B/c at lobby is unknown: why";
        assert_eq!(failure(Outcome::Unknown), unknown);
    }

    #[test]
    fn an_earlier_attempt_with_unknown_outcome_makes_the_call_unknown() {
        let earlier = Failure::unknown(Reason::ConnectionLost, "the peer stopped responding");
        let last = Failure::not_sent(Reason::DeadlineExceeded, "no time left").after(Some(&earlier));
        assert_eq!(last.outcome(), Outcome::Unknown);
        assert!(last.detail().contains("the peer stopped responding"), "{last}");
    }

    #[test]
    fn a_failure_round_trips() {
        let failure = Failure::not_executed(Reason::Overloaded, "the queue is full").of("a.B", "c");
        let bytes = rmp_serde::to_vec_named(&failure).unwrap();
        assert_eq!(rmp_serde::from_slice::<Failure>(&bytes).unwrap(), failure);
    }
}
