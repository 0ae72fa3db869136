//! `?` on both kinds of a call's error, which needs a feature.

use qmesh::{CallError, Failure, Status};

fn total(count: Result<u32, Failure>, found: Result<u32, CallError<Status>>) -> Result<u32, Status> {
    Ok(count? + found?)
}

fn main() {}
