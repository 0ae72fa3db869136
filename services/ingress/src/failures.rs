//! The names by which listeners report a failed call.

use qmesh::{Outcome, Reason};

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
