//! Serves the common unary gRPC call without `connectrpc`, whose copies of the headers, the message and its
//! futures cost a seventh of a small call. Compressed, malformed and other unusual requests are left to
//! `connectrpc`. Both paths give the same responses.

#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;

use std::pin::pin;

use bytes::Bytes;
use connectrpc::{
    CodecFormat, CompressionRegistry, ConnectError, Protocol, RequestContext,
    envelope::{Envelope, HEADER_SIZE, flags},
};
use futures_util::{future::BoxFuture, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, header::CONTENT_TYPE, request::Parts};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use qmesh_ingress::headers::parse_grpc_timeout;
use qmesh_ingress::{Named, budget::Account};
use tokio::time::{Instant, timeout_at};

use super::{
    dispatch::{Dispatch, Input},
    error,
    routes::Target,
};
use crate::http::body::{Body, UNCHARGED_DATA_BYTES_MAX};

const ENCODING: HeaderName = HeaderName::from_static(super::dispatch::ENCODING);
const ACCEPT_ENCODING: HeaderName = HeaderName::from_static("grpc-accept-encoding");
const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const TIMEOUT: HeaderName = HeaderName::from_static(qmesh_ingress::headers::GRPC_TIMEOUT);

/// Recognizes common unary requests.
pub(super) struct Unary {
    pub(super) compression: CompressionRegistry,
    /// The value of `grpc-accept-encoding` in responses.
    accepted_encodings: HeaderValue,
}

/// A gRPC request with exactly one uncompressed message.
pub(super) struct UnaryRequest<'a> {
    message: Bytes,
    deadline: Option<Instant>,
    encoder: Encoder<'a>,
}

/// Encodes the response to one request.
struct Encoder<'a> {
    unary: &'a Unary,
    format: CodecFormat,
    /// The compression that the client prefers.
    encoding: Option<&'static str>,
}

// === impl Unary ===

impl Unary {
    pub(super) fn new(compression: CompressionRegistry) -> Self {
        let accepted_encodings =
            compression.accept_encoding_header().parse().expect("the names of encodings are ASCII");
        Self { compression, accepted_encodings }
    }

    /// Returns `None` for a request that needs `connectrpc`.
    pub(super) fn recognize(&self, head: &Parts, body: &Bytes) -> Option<UnaryRequest<'_>> {
        let headers = &head.headers;
        let format = match headers.get(CONTENT_TYPE)?.as_bytes() {
            b"application/grpc" | b"application/grpc+proto" => CodecFormat::Proto,
            b"application/grpc+json" => CodecFormat::Json,
            _ => return None,
        };
        if head.method != Method::POST || headers.get(ENCODING).is_some_and(|name| name != "identity") {
            return None;
        }
        let deadline = match headers.get(TIMEOUT) {
            Some(timeout) => Some(Instant::now().checked_add(parse_grpc_timeout(timeout.as_bytes())?)?),
            None => None,
        };
        let accepted = headers.get(ACCEPT_ENCODING).and_then(|names| names.to_str().ok());
        let encoder =
            Encoder { unary: self, format, encoding: self.compression.negotiate_encoding(accepted, None) };
        Some(UnaryRequest { message: only_message(body)?, deadline, encoder })
    }
}

// === impl UnaryRequest ===

impl<'a> UnaryRequest<'a> {
    /// Calls a unary method. Dropping the future cancels the call.
    pub(super) fn serve(
        self,
        dispatch: &'a Dispatch,
        target: Target,
        authenticated: Named,
        headers: HeaderMap,
    ) -> BoxFuture<'a, Response<Body>> {
        let Self { message, deadline, encoder } = self;
        let context = RequestContext::new(headers)
            .with_protocol(Some(Protocol::Grpc))
            .with_deadline(deadline.map(Instant::into_std));
        let call = dispatch.call(target, authenticated, context, encoder.format);
        Box::pin(async move {
            let value = pin!(call.value(Input::Message(message)));
            let answer = match deadline {
                Some(deadline) => timeout_at(deadline, value)
                    .await
                    .unwrap_or_else(|_late| Err(ConnectError::deadline_exceeded("request timeout"))),
                None => value.await,
            };
            match answer {
                Ok(answer) => {
                    encoder.encode(answer, || dispatch.shared.memory.account(&call.authenticated.caller))
                }
                Err(why) => {
                    Box::pin(error::into_trailers_only(why.into_http_response(call.context.headers()))).await
                }
            }
        })
    }
}

// === impl Encoder ===

impl Encoder<'_> {
    /// Builds the response of a successful call. Large data is charged to `account`.
    fn encode(
        &self,
        answer: connectrpc::Response<Bytes>,
        account: impl FnOnce() -> Account,
    ) -> Response<Body> {
        let connectrpc::Response { body, mut headers, mut trailers, compress } = answer;
        let content_type = Protocol::Grpc.response_content_type(self.format, true);
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        headers.insert(ACCEPT_ENCODING, self.unary.accepted_encodings.clone());
        if let Some(encoding) = self.encoding {
            headers.insert(ENCODING, HeaderValue::from_static(encoding));
        }
        trailers.insert(STATUS, HeaderValue::from_static("0"));

        let encoding = self.encoding.filter(|_| compress == Some(true));
        let compressed = encoding.and_then(|encoding| self.unary.compression.compress(encoding, &body).ok());
        let data = compressed.map_or_else(|| Envelope::data(body), Envelope::compressed).encode();
        let is_charged = data.len() > UNCHARGED_DATA_BYTES_MAX;
        let frames = stream::iter([Ok(Frame::data(data)), Ok(Frame::trailers(trailers))]);
        let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
        *response.headers_mut() = headers;
        if is_charged {
            response.extensions_mut().insert(account());
        }
        response
    }
}

/// Returns the message of a body that consists of one uncompressed envelope.
fn only_message(body: &Bytes) -> Option<Bytes> {
    let (&[kind, length @ ..], message) = body.split_first_chunk::<HEADER_SIZE>()?;
    let is_whole = u32::try_from(message.len()) == Ok(u32::from_be_bytes(length));
    (kind == flags::DATA && is_whole).then(|| body.slice(HEADER_SIZE..))
}
