//! The bodies of requests and responses.

use std::{error::Error, pin::pin, time::Duration};

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header::CONTENT_TYPE};
use http_body::Body as _;
use http_body_util::{BodyExt as _, Full, Limited, combinators::UnsyncBoxBody};
use hyper::body::Incoming;
use qmesh::{Caller, Code, HumanDuration};
use qmesh_ingress::budget::{Account, Buffer};
use tokio::time::timeout;

use crate::dispatch::{shared::Shared, status::Status};

/// Maximum bytes read and discarded from the body of a rejected request. Beyond it, the request is reset
/// after the error response.
const DISCARDED_BYTES_MAX: usize = 1 << 20;
/// Maximum time spent discarding the body of a rejected request.
const DISCARD_TIME_MAX: Duration = Duration::from_millis(250);
/// Response data up to this size is not charged, since the connection's limit on requests bounds it.
pub(crate) const UNCHARGED_DATA_BYTES_MAX: usize = 512;

pub(crate) type BoxError = Box<dyn Error + Send + Sync>;
/// The body of any response.
pub(crate) type Body = UnsyncBoxBody<Bytes, BoxError>;

/// Creates a body from bytes in memory.
pub(crate) fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// A response with a body of this media type.
pub(crate) fn typed(status: StatusCode, media_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

/// A response without a body.
pub(crate) fn empty(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::default());
    *response.status_mut() = status;
    response
}

/// Reads and discards the body of a rejected request. Otherwise the stream or connection is reset while the
/// client is still sending, and clients such as curl report the reset instead of the error.
pub(crate) async fn discard(body: Incoming) {
    let mut body = Limited::new(body, DISCARDED_BYTES_MAX);
    let _late = timeout(DISCARD_TIME_MAX, async { while let Some(Ok(_)) = body.frame().await {} }).await;
}

/// Reads a whole body, and charges it to `caller` while it arrives. `None` is a probe without credentials.
///
/// # Errors
/// The body is too large, too slow or truncated, or does not fit into the memory budget.
pub(crate) async fn read<'a>(
    shared: &Shared,
    caller: impl Into<Option<&'a Caller>> + Send,
    body: Incoming,
    bytes_max: usize,
) -> Result<Bytes, Status> {
    let bodies = &shared.memory.bodies;
    let account = caller.into().map_or_else(|| bodies.account("<probes>"), |caller| bodies.caller(caller));
    let read = timeout(shared.limits.body_time, collect(account, body, bytes_max)).await;
    read.unwrap_or_else(|_late| {
        let text = format!("the body did not arrive within {}", HumanDuration(shared.limits.body_time));
        Err(Status::refusal(Code::DeadlineExceeded, text))
    })
}

async fn collect(account: Account, body: Incoming, bytes_max: usize) -> Result<Bytes, Status> {
    let too_large =
        || Status::refusal(Code::ResourceExhausted, format!("the body has more than {bytes_max} bytes"));
    if body.size_hint().lower() > bytes_max as u64 {
        return Err(too_large());
    }
    let declared_bytes = body.size_hint().exact().and_then(|bytes| usize::try_from(bytes).ok());
    let (mut body, mut buffer) = (pin!(body), Buffer::new(account));
    while let Some(frame) = body.frame().await {
        let broken = |error| Status::refusal(Code::InvalidArgument, format!("cannot read the body: {error}"));
        let Ok(chunk) = frame.map_err(broken)?.into_data() else { continue };
        if buffer.len() + chunk.len() > bytes_max {
            return Err(too_large());
        }
        if buffer.is_empty() && body.is_end_stream() {
            return Ok(chunk);
        }
        buffer.extend(&chunk, declared_bytes.unwrap_or(bytes_max))?;
    }
    Ok(buffer.take().into())
}
