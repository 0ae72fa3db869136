//! One gRPC call over HTTP/2, with messages as bytes. A status that the server sent is kept distinct from a
//! transport failure.

use std::{
    error::Error,
    sync::{Arc, OnceLock},
};

use bytes::{Buf as _, BufMut as _, Bytes};
use futures_util::TryStreamExt as _;
use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, Version,
    header::{CONTENT_TYPE, TE},
};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use qmesh::{Code, Failure, Outcome, Reason, Receiver, Status};
use tonic::{
    Streaming,
    body::Body,
    codec::{DecodeBuf, Decoder, EncodeBody, EncodeBuf, Encoder},
};

use super::{Target, connection::Connection};

/// Maximum size of a message from an imported server. The node's own limit applies too. A larger message
/// fails the call with the outcome *unknown* and the reason *too large*.
const IMPORTED_BYTES_MAX: usize = 16 << 20;

/// The status details header. It is not forwarded, and tonic panics if it is not valid Base64.
const DETAILS: &str = "grpc-status-details-bin";

/// A pass-through codec for encoded messages.
#[derive(Clone, Copy, Debug)]
struct Verbatim;

/// A server's reply to a call: its headers, followed by its messages and trailers.
#[derive(Debug)]
pub(super) struct Reply {
    headers: HeaderMap,
    messages: Streaming<Bytes>,
    /// Set once the server has ended the call.
    trailers: Arc<OnceLock<HeaderMap>>,
    /// Keeps the connection alive during the call.
    _connection: Arc<Connection>,
}

/// The next event of a reply.
#[derive(Debug)]
pub(super) enum Next {
    Message(Bytes),
    /// The server has ended the call: with `OK`, or with this status.
    End(Result<(), Status>),
}

/// The whole reply of a method that returns one message.
#[derive(Debug)]
pub(super) struct UnaryReply {
    pub(super) result: Result<Bytes, Status>,
    pub(super) headers: HeaderMap,
    pub(super) trailers: HeaderMap,
}

/// Builds the request for the method at `path`. If `messages` is aborted, the call is reset, so that the
/// server never mistakes a truncated stream for a complete one.
pub(super) fn request(
    target: &Target,
    path: &str,
    mut headers: HeaderMap,
    messages: Receiver<Bytes>,
) -> Result<Request<Body>, Failure> {
    let scheme = if target.has_tls() { "https" } else { "http" };
    let uri =
        Uri::builder().scheme(scheme).authority(target.authority().clone()).path_and_query(path).build();
    let uri = uri.map_err(|error| {
        Failure::new(Outcome::NotExecuted, Reason::UnknownMethod, format!("the method has no path: {error}"))
    })?;
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.insert(TE, HeaderValue::from_static("trailers"));
    let messages = messages.map_err(|aborted| tonic::Status::cancelled(aborted.to_string()));
    let mut request = Request::new(Body::new(EncodeBody::new_client(Verbatim, messages, None, None)));
    (*request.method_mut(), *request.version_mut()) = (Method::POST, Version::HTTP_2);
    (*request.uri_mut(), *request.headers_mut()) = (uri, headers);
    Ok(request)
}

/// Builds the failure for a transport error in a call that the server may have received.
pub(super) fn broken(error: &dyn Error) -> Failure {
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    let why = causes.last().map(ToString::to_string).unwrap_or_default();
    Failure::new(
        Outcome::Unknown,
        Reason::ConnectionLost,
        format!("the call to the gRPC server broke: {why}"),
    )
}

/// Builds the failure for a call whose reply cannot be decoded.
fn bad_reply(why: &str) -> Failure {
    Failure::new(
        Outcome::Unknown,
        Reason::BadReply,
        format!("the gRPC server's answer cannot be read: {why}"),
    )
}

impl Reply {
    /// Starts reading a reply from its HTTP response.
    ///
    /// # Errors
    /// Fails with the outcome *unknown* if the response is not gRPC, for example a proxy's error page.
    pub(super) fn read(response: Response<Incoming>, connection: Arc<Connection>) -> Result<Self, Failure> {
        let (head, body) = response.into_parts();
        let (mut headers, trailers) = (head.headers, Arc::new(OnceLock::new()));
        headers.remove(DETAILS);
        let content_type = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
        if headers.contains_key("grpc-status") {
            trailers.get_or_init(|| std::mem::take(&mut headers));
        } else if head.status != StatusCode::OK || !content_type.starts_with(b"application/grpc") {
            return Err(bad_reply(&format!("it is not gRPC, and has the HTTP status {}", head.status)));
        }
        let received_trailers = Arc::clone(&trailers);
        let body = body.map_frame(move |mut frame| {
            if let Some(trailers) = frame.trailers_mut() {
                trailers.remove(DETAILS);
                received_trailers.get_or_init(|| trailers.clone());
            }
            frame
        });
        let messages = Streaming::new_response(Verbatim, body, head.status, None, Some(IMPORTED_BYTES_MAX));
        Ok(Self { headers, messages, trailers, _connection: connection })
    }

    /// The next message, or the end.
    ///
    /// # Errors
    /// Fails with the outcome *unknown* if the call broke before the server sent a status.
    pub(super) async fn next(&mut self) -> Result<Next, Failure> {
        let error = match self.messages.message().await {
            Ok(Some(message)) => return Ok(Next::Message(message)),
            Ok(None) => None,
            Err(error) => Some(error),
        };
        if let Some(status) = self.trailers.get().and_then(tonic::Status::from_header_map) {
            let code = Code::from_number(i32::from(status.code()).unsigned_abs());
            return Ok(Next::End(code.map_or(Ok(()), |code| Err(Status::new(code, status.message())))));
        }
        Err(match error {
            Some(error) if error.source().is_some() => broken(&error),
            Some(error) if error.code() == tonic::Code::OutOfRange => {
                let detail = format!("a message of the gRPC server has more than {IMPORTED_BYTES_MAX} bytes");
                Failure::new(Outcome::Unknown, Reason::TooLarge, detail)
            }
            Some(error) => bad_reply(error.message()),
            None => bad_reply("it has no status"),
        })
    }

    /// Reads a single message and the status.
    ///
    /// # Errors
    /// Fails as [`next`](Self::next) does. Also fails if the server returns `OK` without a message, or sends
    /// several messages.
    pub(super) async fn single(mut self) -> Result<UnaryReply, Failure> {
        let mut first = None;
        let result = loop {
            match self.next().await? {
                Next::Message(message) if first.is_none() => first = Some(message),
                Next::Message(_) => return Err(bad_reply("it has more than one message")),
                Next::End(Ok(())) => break Ok(first.ok_or_else(|| bad_reply("it has no message"))?),
                Next::End(Err(status)) => break Err(status),
            }
        };
        Ok(UnaryReply {
            result,
            headers: self.headers,
            trailers: self.trailers.get().cloned().unwrap_or_default(),
        })
    }
}

// === impl Verbatim ===

impl Encoder for Verbatim {
    type Item = Bytes;
    type Error = tonic::Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), tonic::Status> {
        buffer.put(message);
        Ok(())
    }
}

impl Decoder for Verbatim {
    type Item = Bytes;
    type Error = tonic::Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, tonic::Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
