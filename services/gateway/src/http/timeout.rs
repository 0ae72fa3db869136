//! The header with which an HTTP or GraphQL client limits the time of its calls.

use std::{num::NonZero, time::Duration};

use http::HeaderMap;
use qmesh::Code;

use crate::dispatch::status::Status;

pub(crate) const HEADER: &str = "qmesh-timeout-ms";
/// The message for an invalid value.
pub(crate) const USAGE: &str = "`qmesh-timeout-ms` takes a whole number of milliseconds, from 1";

/// Reads a request's timeout.
///
/// # Errors
/// The value is invalid.
pub(crate) fn from_headers(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get(HEADER) else { return Ok(None) };
    let timeout = value.to_str().ok().and_then(parse);
    timeout.map(Some).ok_or_else(|| Status::refusal(Code::InvalidArgument, USAGE))
}

pub(crate) fn parse(text: &str) -> Option<Duration> {
    text.parse::<NonZero<u64>>().ok().map(|milliseconds| Duration::from_millis(milliseconds.get()))
}
