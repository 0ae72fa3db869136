//! Serves the common unary gRPC call without `connectrpc`, whose copies of the headers, the message and its
//! futures cost a seventh of a small call. Compressed, malformed and other unusual requests are left to
//! `connectrpc`. Both paths give the same responses.

#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;

use std::{pin::pin, time::Duration};

use bytes::Bytes;
use connectrpc::{
    CodecFormat, CompressionProvider as _, ConnectError, GzipProvider, Protocol, RequestContext,
    envelope::{Envelope, HEADER_SIZE, flags},
};
use futures_util::{future::BoxFuture, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, header::CONTENT_TYPE, request::Parts};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use qmesh_ingress::Named;
use tokio::time::{Instant, timeout_at};

use super::{
    dispatch::{Dispatch, GZIP, Input},
    error,
    routes::Target,
};
use crate::http::body::{Body, UNCHARGED_DATA_BYTES_MAX};

const ENCODING: HeaderName = HeaderName::from_static(super::dispatch::ENCODING);
const ACCEPT_ENCODING: HeaderName = HeaderName::from_static("grpc-accept-encoding");
const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// A gRPC request with exactly one uncompressed message.
pub(super) struct UnaryRequest {
    message: Bytes,
    format: CodecFormat,
    deadline: Option<Instant>,
    accepts_gzip: bool,
}

impl UnaryRequest {
    /// Returns `None` for any other request.
    pub(super) fn recognize(head: &Parts, body: &Bytes) -> Option<Self> {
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
            Some(timeout) => Some(Instant::now().checked_add(parse_timeout(timeout.as_bytes())?)?),
            None => None,
        };
        let accepted = headers.get(ACCEPT_ENCODING).and_then(|names| names.to_str().ok());
        let accepts_gzip = accepted.is_some_and(|names| names.split(',').any(|name| name.trim() == GZIP));
        Some(Self { message: only_message(body)?, format, deadline, accepts_gzip })
    }

    /// Calls a unary method. Dropping the future cancels the call.
    pub(super) fn serve(
        self,
        dispatch: &Dispatch,
        target: Target,
        authenticated: Named,
        headers: HeaderMap,
    ) -> BoxFuture<'_, Response<Body>> {
        let Self { message, format, deadline, accepts_gzip } = self;
        let context = RequestContext::new(headers)
            .with_protocol(Some(Protocol::Grpc))
            .with_deadline(deadline.map(Instant::into_std));
        let call = dispatch.call(target, authenticated, context, format);
        Box::pin(async move {
            let value = pin!(call.value(Input::Message(message)));
            let answer = match deadline {
                Some(deadline) => timeout_at(deadline, value)
                    .await
                    .unwrap_or_else(|_late| Err(ConnectError::deadline_exceeded("request timeout"))),
                None => value.await,
            };
            let answer = match answer {
                Ok(answer) => answer,
                Err(why) => {
                    let response = why.into_http_response(call.context.headers());
                    return Box::pin(error::into_trailers_only(response)).await;
                }
            };
            let (mut response, bytes) = encode(answer, format, accepts_gzip);
            if bytes > UNCHARGED_DATA_BYTES_MAX {
                response.extensions_mut().insert(dispatch.shared.memory.account(&call.authenticated.caller));
            }
            response
        })
    }
}

/// Returns the message of a body that consists of one uncompressed envelope.
fn only_message(body: &Bytes) -> Option<Bytes> {
    let (&[kind, length @ ..], message) = body.split_first_chunk::<HEADER_SIZE>()?;
    let is_whole = u32::try_from(message.len()) == Ok(u32::from_be_bytes(length));
    (kind == flags::DATA && is_whole).then(|| body.slice(HEADER_SIZE..))
}

/// Parses `grpc-timeout`: up to eight digits, and a unit.
fn parse_timeout(text: &[u8]) -> Option<Duration> {
    let (unit, digits) = text.split_last().filter(|(_, digits)| digits.len() <= 8)?;
    let number = str::from_utf8(digits).ok()?.parse().ok()?;
    Some(match unit {
        b'H' => Duration::from_hours(number),
        b'M' => Duration::from_mins(number),
        b'S' => Duration::from_secs(number),
        b'm' => Duration::from_millis(number),
        b'u' => Duration::from_micros(number),
        b'n' => Duration::from_nanos(number),
        _ => return None,
    })
}

/// Returns the response of a successful call, and the length of its data.
fn encode(
    answer: connectrpc::Response<Bytes>,
    format: CodecFormat,
    accepts_gzip: bool,
) -> (Response<Body>, usize) {
    let connectrpc::Response { body, mut headers, mut trailers, compress } = answer;
    let content_type = Protocol::Grpc.response_content_type(format, true);
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(ACCEPT_ENCODING, const { HeaderValue::from_static(GZIP) });
    if accepts_gzip {
        headers.insert(ENCODING, const { HeaderValue::from_static(GZIP) });
    }
    trailers.insert(STATUS, const { HeaderValue::from_static("0") });

    let should_compress = accepts_gzip && compress == Some(true);
    let compressed = should_compress.then(|| GzipProvider::new().compress(&body).ok()).flatten();
    let data = compressed.map_or_else(|| Envelope::data(body), Envelope::compressed).encode();
    let bytes = data.len();
    let frames = stream::iter([Ok(Frame::data(data)), Ok(Frame::trailers(trailers))]);
    let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
    *response.headers_mut() = headers;
    (response, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_has_up_to_eight_digits_and_a_unit() {
        let valid =
            [("2H", 7_200_000), ("2M", 120_000), ("2S", 2000), ("2m", 2), ("2000u", 2), ("02000000n", 2)];
        for (text, millis) in valid {
            assert_eq!(parse_timeout(text.as_bytes()), Some(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "S", "2", "2s", "-2S", "2 S", "123456789n"] {
            assert_eq!(parse_timeout(text.as_bytes()), None, "{text}");
        }
    }
}
