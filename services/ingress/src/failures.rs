//! The names and codes by which listeners report a failed call.

use qmesh::{Code, Failure, Outcome, Reason};

/// The name of an outcome, as clients see it.
#[must_use]
pub const fn outcome_name(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::NotSent => "not_sent",
        Outcome::NotExecuted => "not_executed",
        Outcome::Unknown => "unknown",
    }
}

/// The name of a reason, as clients and metrics see it.
#[must_use]
pub const fn reason_name(reason: Reason) -> &'static str {
    match reason {
        Reason::NoEndpoint => "no_endpoint",
        Reason::DeadlineExceeded => "deadline_exceeded",
        Reason::Idle => "idle",
        Reason::Cancelled => "cancelled",
        Reason::Overloaded => "overloaded",
        Reason::Unreachable => "unreachable",
        Reason::ConnectionLost => "connection_lost",
        Reason::Panicked => "panicked",
        Reason::Unavailable => "unavailable",
        Reason::UnknownService => "unknown_service",
        Reason::UnknownMethod => "unknown_method",
        Reason::Incompatible => "incompatible",
        Reason::UnknownCodec => "unknown_codec",
        Reason::BadArguments => "bad_arguments",
        Reason::BadReply => "bad_reply",
        Reason::TooLarge => "too_large",
        Reason::Refused => "refused",
        Reason::Protocol => "protocol",
        Reason::TooManyHops => "too_many_hops",
        Reason::Moving => "moving",
        Reason::Stale => "stale",
        _ => "other",
    }
}

/// Maps a failure to a status code. `UNAVAILABLE` tells clients to retry, so only a call that did not run
/// gets that code.
#[must_use]
pub fn code_of(failure: &Failure) -> Code {
    match (failure.reason(), failure.outcome()) {
        _ if let Some(code) = failure.code() => code,
        _ if failure.retry_after().is_some() => Code::ResourceExhausted,
        (Reason::DeadlineExceeded | Reason::Idle, _) => Code::DeadlineExceeded,
        (Reason::UnknownMethod | Reason::Incompatible | Reason::UnknownCodec, _) => Code::Unimplemented,
        (Reason::Refused, _) => Code::PermissionDenied,
        (Reason::TooLarge, _) | (Reason::Overloaded, Outcome::Unknown) => Code::ResourceExhausted,
        (Reason::BadArguments, _) => Code::InvalidArgument,
        (Reason::BadReply, _) => Code::Internal,
        (_, Outcome::NotSent | Outcome::NotExecuted) => Code::Unavailable,
        (_, Outcome::Unknown) => Code::Unknown,
    }
}
