//! Decides from its heads how an exchange ends in a drain. The client's port and the server's node both apply this.

use bytes::Bytes;
use futures_util::FutureExt as _;
use http::{
    HeaderMap, Method, Response, StatusCode,
    header::{CONTENT_LENGTH, CONTENT_TYPE, UPGRADE},
};
use http_body::Frame;
use qmesh::{Failure, NodeRef};
use qmesh_ingress::open_ended::{OpenEnded, endless_due, long_poll_due, subscription};

use crate::{body::Body, headers, websocket};

/// The prefixes of the content types whose messages may be endless, apart from event streams.
const STREAM_TYPES: [&str; 4] =
    ["application/grpc", "application/connect+", "application/x-ndjson", "multipart/x-mixed-replace"];

/// What a request has shown about the end of its exchange.
pub(crate) struct Ending<'a> {
    node: &'a NodeRef,
    is_get: bool,
    streams: Option<OpenEnded>,
}

impl<'a> Ending<'a> {
    /// Wraps the body of a request if that is streamed.
    pub(crate) fn of(node: &'a NodeRef, method: &Method, body: &mut Body) -> Self {
        let streams = body.is_streamed().then(|| OpenEnded::new(node.clone()));
        if let Some(streams) = &streams {
            *body = Body::of(streams.upload_of(std::mem::take(body).frames(), size));
        }
        Self { node, is_get: method == Method::GET, streams }
    }

    /// Resolves when a drain stops waiting for the head of the response.
    pub(crate) async fn unanswered(&self) -> Failure {
        if self.is_get && self.streams.is_none() {
            long_poll_due(self.node).await
        } else {
            std::future::pending().await
        }
    }

    /// Lets a drain end the body of a response, unless that is a download.
    pub(crate) fn apply(self, response: Response<Body>) -> Response<Body> {
        let headers = response.headers();
        if response.status() == StatusCode::SWITCHING_PROTOCOLS
            && headers::has_token(headers, UPGRADE, "websocket")
        {
            return response.map(|body| websocket::close_when(body, endless_due(self.node.clone()).boxed()));
        }
        if !response.body().is_streamed() || headers.contains_key(CONTENT_LENGTH) {
            return response;
        }
        // An `EventSource` sends GET, and reconnects. Events that answer a POST are usually one result in parts.
        if self.is_get && headers::is_event_stream(headers) {
            return response.map(|body| Body::of(subscription(self.node.clone(), body.frames())));
        }
        if !is_stream(headers) {
            return response;
        }
        let streams = self.streams.unwrap_or_else(|| OpenEnded::new(self.node.clone()));
        response.map(|body| Body::of(streams.download_of(body.frames(), size)))
    }
}

fn is_stream(headers: &HeaderMap) -> bool {
    let Some(content_type) = headers.get(CONTENT_TYPE) else { return false };
    STREAM_TYPES.iter().any(|prefix| content_type.as_bytes().starts_with(prefix.as_bytes()))
}

fn size(frame: &Frame<Bytes>) -> usize {
    frame.data_ref().map_or(0, Bytes::len)
}
