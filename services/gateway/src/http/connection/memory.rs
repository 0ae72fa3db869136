//! Charges a connection's requests and unwritten responses to the memory budget.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::{Request, Response, header::CONTENT_LENGTH};
use http_body::{Frame, SizeHint};
use qmesh_ingress::{admission::OpenRequest, budget::Account};

use crate::http::body::{Body, BoxError, UNCHARGED_DATA_BYTES_MAX};

/// Memory reserved for each request until its response starts, apart from its head and its body.
const REQUEST_OVERHEAD_BYTES: usize = 4 << 10;
/// Memory reserved for each header of a request, apart from its text.
const HEADER_OVERHEAD_BYTES: usize = 96;

/// A response body whose data is charged until the connection has written it.
pub(super) struct Charged {
    body: Body,
    account: Account,
    request: OpenRequest,
}

/// Estimates the memory of a request without its body.
pub(super) fn request_bytes<B>(request: &Request<B>) -> usize {
    let headers = request
        .headers()
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + HEADER_OVERHEAD_BYTES);
    let target = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    REQUEST_OVERHEAD_BYTES + target + headers.sum::<usize>()
}

/// Charges a response to the caller's account, if the protocol has put it into the response's extensions, or else
/// to the connection's.
pub(super) fn charge(
    mut response: Response<Body>,
    connection: &Account,
    mut request: OpenRequest,
) -> Response<Charged> {
    request.begin_body(response.headers().contains_key(CONTENT_LENGTH));
    let account = response.extensions_mut().remove().unwrap_or_else(|| connection.clone());
    response.map(|body| Charged { body, account, request })
}

// === impl Charged ===

impl http_body::Body for Charged {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Self { body, account, request } = &mut *self;
        let polled = Pin::new(body).poll_frame(cx);
        if polled.is_pending() {
            request.note_pending(cx);
        }
        let hold = |data: Bytes| {
            request.note_data(data.len());
            if data.len() > UNCHARGED_DATA_BYTES_MAX { account.hold(data) } else { data }
        };
        polled.map_ok(|frame| frame.map_data(hold))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
