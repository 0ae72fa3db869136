//! What the mesh reads of gRPC when it carries that as plain HTTP.

use http::{HeaderMap, header::CONTENT_TYPE};
use qmesh::Code;

pub(crate) const STATUS: &str = "grpc-status";
/// The trailer in which the server's node tells the caller's how a stream counts. It holds the number of a code.
pub(crate) const COUNTS_AS: &str = "qmesh-counts-as";

/// Whether a request or a response is gRPC's. gRPC-Web has its trailers in the body.
#[must_use]
pub fn is_grpc(headers: &HeaderMap) -> bool {
    let subtype = headers.get(CONTENT_TYPE).and_then(|it| it.as_bytes().strip_prefix(b"application/grpc"));
    subtype.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

/// The status in these headers or trailers, unless it is `OK` or absent.
pub(crate) fn error_in(fields: &HeaderMap) -> Option<Code> {
    let status = fields.get(STATUS).filter(|status| *status != "0")?;
    Some(code(status.as_bytes()).unwrap_or(Code::Unknown))
}

pub(crate) fn code(number: &[u8]) -> Option<Code> {
    Code::from_number(str::from_utf8(number).ok()?.parse().ok()?)
}

/// The error with a name such as `DATA_LOSS`.
pub(crate) fn error_named(name: &str) -> Option<Code> {
    let mut codes = (1..).map_while(Code::from_number);
    codes.find(|code| code.name().eq_ignore_ascii_case(name))
}
