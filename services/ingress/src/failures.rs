//! The codes by which listeners report a failed call.

use qmesh::{Code, Failure, Outcome, Reason};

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
