//! The items that a caller sends, as JSON lines.

use hyper::body::Incoming;
use qmesh::Caller;
use qmesh_schema::Method;

use crate::{
    dispatch::{call::ExternalCall, shared::Shared, status::Status},
    http::items::{self, Framing},
};

/// Streams the lines of a body to a call. The first line holds the arguments, if the method has parameters
/// besides its stream.
///
/// # Errors
/// The arguments line is missing, late or too long.
pub(super) async fn read(
    shared: &Shared,
    caller: &Caller,
    method: &Method,
    body: Incoming,
    call: &mut ExternalCall,
) -> Result<(), Status> {
    let lines = items::read(shared, caller, body, Framing::Lines, shared.limits.message_bytes_max);
    items::upload(shared, lines, method.opens_with_arguments.then_some("the first line"), call).await
}
