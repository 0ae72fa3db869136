//! The errors with which a run rejects a request.

use qmesh::{Code, Context, Status};

use crate::{contract::RunStatus, stop::shortened};

pub(super) fn invalid(what: &str, why: &str) -> Status {
    Status::new(Code::InvalidArgument, shortened(format_args!("{what} is invalid: {why}")))
}

pub(super) fn ended(cx: &Context, status: RunStatus) -> Status {
    Status::new(Code::FailedPrecondition, format!("the run {:?} has already ended as {status}", cx.key()))
}
