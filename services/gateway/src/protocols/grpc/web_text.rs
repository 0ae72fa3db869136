//! gRPC-Web as text: the same frames in base64. The generated clients of `grpc-web` send it by default.

use bytes::Bytes;
use data_encoding::BASE64;
use http::{HeaderMap, HeaderValue, Response, header::CONTENT_TYPE};
use http_body_util::BodyExt as _;
use qmesh::Code;

use crate::{dispatch::status::Status, http::body::Body};

const TEXT: &str = "application/grpc-web-text";

/// If a request uses gRPC-Web as text, rewrites its content type to binary gRPC-Web. Returns whether the
/// request is text.
pub(super) fn unwrap_headers(headers: &mut HeaderMap) -> bool {
    let rest = headers.get(CONTENT_TYPE).and_then(|value| value.as_bytes().strip_prefix(TEXT.as_bytes()));
    let is_text = rest.is_some_and(|rest| matches!(rest, [] | [b';', ..]) || rest.starts_with(b"+proto"));
    if is_text {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc-web+proto"));
    }
    is_text
}

/// Encodes a response as text. Each chunk is padded separately, so that no item waits for the next.
pub(super) fn wrap(mut response: Response<Body>) -> Response<Body> {
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc-web-text+proto"));
    response.map(|body| {
        let text = body.map_frame(|frame| frame.map_data(|bytes| Bytes::from(BASE64.encode(&bytes))));
        text.boxed_unsync()
    })
}

/// The base64 length of `bytes` bytes.
pub(super) const fn length(bytes: usize) -> usize {
    bytes.div_ceil(3).saturating_mul(4)
}

/// Decodes a request body into its frames.
///
/// # Errors
/// The body is not base64.
pub(super) fn decode(text: &[u8]) -> Result<Bytes, Status> {
    let not_base64 =
        |why| Status::refusal(Code::InvalidArgument, format!("the body of {TEXT} is not base64: {why}"));
    BASE64.decode(text).map(Bytes::from).map_err(not_base64)
}
