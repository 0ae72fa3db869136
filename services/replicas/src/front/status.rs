//! The HTTP statuses of errors whose gRPC code is too coarse.

use qmesh::Context;
use qmesh_ingress::replicas::HTTP_STATUS;

use crate::error::Error;

/// Replaces the 429 of a limit, which clients would retry in vain.
pub(super) fn set_for_limit(cx: &Context, error: &Error, status: u16) {
    if matches!(error, Error::Limit(_)) {
        set(cx, status);
    }
}

pub(super) fn set(cx: &Context, status: u16) {
    if let Err(why) = cx.add_header(HTTP_STATUS, status.to_string()) {
        tracing::debug!(target: "qmesh::replicas", %why, "an error keeps the HTTP status of its code");
    }
}
