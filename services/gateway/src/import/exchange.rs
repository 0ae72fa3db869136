//! One attempt of a gRPC call over HTTP/2, with messages as bytes. A status that the server sent is kept
//! distinct from a transport failure.

use std::{fmt::Display, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use connectrpc::{
    CompressionProvider as _, ConnectError, ErrorCode, GzipProvider,
    envelope::{Envelope, flags},
};
use h2::{RecvStream, SendStream};
use http::{
    HeaderMap, HeaderValue, Method, Response, StatusCode, Uri, Version,
    header::{CONTENT_TYPE, TE},
};
use percent_encoding::percent_decode;
use qmesh::{Code, Failure, Outcome, Reason, Receiver, Status};
use qmesh_ingress::budget::{Account, Reservation, Shortage, convert_within};
use tokio::{sync::mpsc, task::JoinSet};

use super::{Target, connection::Slot, upload::Upload};

/// Maximum size of a message from an imported server after decompression, unless the node's own limit is
/// higher. A larger message fails the call with the outcome *unknown* and the reason *too large*.
const IMPORTED_BYTES_MAX: usize = 16 << 20;
/// Maximum bytes that a reader takes from its stream's flow control window at once.
const CHUNK_BYTES_MAX: usize = 16 << 10;
/// Maximum time that a large message from an imported server waits for memory. Its call then fails as
/// *unknown*.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(1);

/// The header that names the compression of a call's messages.
pub(super) const ENCODING: &str = "grpc-encoding";
/// The header that lists the encodings that its sender can decompress.
pub(super) const ACCEPT_ENCODING: &str = "grpc-accept-encoding";
pub(super) const GZIP: &str = "gzip";
const STATUS: &str = "grpc-status";

/// A call that the server has not accepted yet.
#[derive(Debug)]
pub(super) struct Request {
    head: http::Request<()>,
    upload: Upload,
    gzip: Arc<GzipProvider>,
    /// Maximum size of a response message.
    message_bytes_max: usize,
    /// The account for large response messages. `None` for the import's own calls.
    account: Option<Account>,
}

/// The result of an attempt.
#[derive(Debug)]
pub(super) enum Attempt {
    Accepted(Box<Reply>),
    /// The server did not process the call. Holds the request if it can be sent again.
    Refused {
        why: h2::Error,
        request: Option<Box<Request>>,
    },
}

/// A server's reply to a call: its headers, followed by its messages and trailers. Dropping it cancels the
/// call.
#[derive(Debug)]
pub(super) struct Reply {
    headers: HeaderMap,
    /// Empty until the server has ended the call.
    trailers: HeaderMap,
    chunks: mpsc::Receiver<Bytes>,
    /// The task that runs both directions of the stream, and returns the trailers. Empty if the response had
    /// only trailers.
    transfer: JoinSet<Result<HeaderMap, Failure>>,
    /// The start of the next message.
    buffer: BytesMut,
    account: Option<Account>,
    /// The memory for the next message, if it is large.
    reservation: Option<Reservation>,
    gzip: Arc<GzipProvider>,
    message_bytes_max: usize,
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

// === impl Request ===

impl Request {
    /// Builds the request for the method at `path`. Its messages are compressed if `headers` has
    /// [`ENCODING`].
    pub(super) fn new(
        target: &Target,
        path: &str,
        mut headers: HeaderMap,
        messages: Receiver<Bytes>,
        gzip: Arc<GzipProvider>,
    ) -> Result<Self, Failure> {
        let scheme = if target.has_tls() { "https" } else { "http" };
        let uri = Uri::builder().scheme(scheme).authority(target.authority().clone()).path_and_query(path);
        let uri = uri.build().map_err(|error| {
            let detail = format!("the method has no path: {error}");
            Failure::new(Outcome::NotExecuted, Reason::UnknownMethod, detail)
        })?;
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(TE, HeaderValue::from_static("trailers"));
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity,gzip"));
        let upload = Upload::new(messages, headers.contains_key(ENCODING).then(|| Arc::clone(&gzip)));
        let mut head = http::Request::new(());
        (*head.method_mut(), *head.version_mut()) = (Method::POST, Version::HTTP_2);
        (*head.uri_mut(), *head.headers_mut()) = (uri, headers);
        Ok(Self { head, upload, gzip, message_bytes_max: IMPORTED_BYTES_MAX, account: None })
    }

    /// Raises the size limit of response messages to at least `bytes`.
    pub(super) fn allow_messages_of(&mut self, bytes: usize) {
        self.message_bytes_max = self.message_bytes_max.max(bytes);
    }

    /// Charges large response messages to `account` while they arrive.
    pub(super) fn charge_to(&mut self, account: Account) {
        self.account = Some(account);
    }

    /// Charges the request's messages to `account` while they are buffered.
    pub(super) fn charge_upload_to(&mut self, account: Account) {
        self.upload.account = Some(account);
    }

    /// Sends the request, and waits for the headers of the reply.
    ///
    /// # Errors
    /// Fails with the outcome *unknown* if the stream breaks, or if the response is not gRPC, for example a
    /// proxy's error page.
    pub(super) async fn attempt(mut self: Box<Self>, slot: Slot) -> Result<Attempt, Failure> {
        let why = match slot.open(self.head.clone()) {
            Ok((response, mut stream)) => {
                let response = tokio::select! {
                    biased;
                    failure = self.upload.run(&mut stream) => return Err(upload_failed(failure)),
                    response = response => response,
                };
                match response {
                    Ok(response) => return self.accepted(response, stream, slot).map(Attempt::Accepted),
                    Err(error) if was_not_processed(&error) => error,
                    Err(error) => return Err(broken(&error)),
                }
            }
            Err(unsent) => unsent,
        };
        Ok(Attempt::Refused { why, request: self.upload.rewind().then_some(self) })
    }

    fn accepted(
        self,
        response: Response<RecvStream>,
        mut stream: SendStream<Bytes>,
        slot: Slot,
    ) -> Result<Box<Reply>, Failure> {
        let Self { mut upload, gzip, message_bytes_max, account, .. } = self;
        let (head, body) = response.into_parts();
        let (mut headers, mut trailers, mut transfer) = (head.headers, HeaderMap::new(), JoinSet::new());
        let (sender, chunks) = mpsc::channel(1);
        let content_type = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
        if headers.contains_key(STATUS) {
            trailers = std::mem::take(&mut headers);
        } else if head.status != StatusCode::OK || !content_type.starts_with(b"application/grpc") {
            return Err(bad_reply(&format!("it is not gRPC, and has the HTTP status {}", head.status)));
        } else {
            upload.commit();
            transfer.spawn(async move {
                let _slot = slot;
                tokio::select! {
                    biased;
                    failure = upload.run(&mut stream) => Err(upload_failed(failure)),
                    trailers = receive(body, sender) => trailers.map_err(|error| broken(&error)),
                }
            });
        }
        let buffer = BytesMut::new();
        Ok(Box::new(Reply {
            headers,
            trailers,
            chunks,
            transfer,
            buffer,
            account,
            reservation: None,
            gzip,
            message_bytes_max,
        }))
    }
}

/// Whether the error guarantees that the server did not process the stream (RFC 9113, section 8.7). h2
/// reports a received GOAWAY only to streams above its last stream id.
fn was_not_processed(error: &h2::Error) -> bool {
    error.is_remote() && (error.is_go_away() || error.reason() == Some(h2::Reason::REFUSED_STREAM))
}

/// Forwards the body of a response, and returns its trailers. Frames are merged as they arrive, because many
/// small ones use far more memory than their bytes. The window opens only as the reader takes the bytes.
async fn receive(mut body: RecvStream, chunks: mpsc::Sender<Bytes>) -> Result<HeaderMap, h2::Error> {
    let (mut unread, mut end) = (BytesMut::new(), None);
    loop {
        tokio::select! {
            biased;
            Ok(permit) = chunks.reserve(), if !unread.is_empty() => {
                let chunk = unread.split_to(unread.len().min(CHUNK_BYTES_MAX));
                body.flow_control().release_capacity(chunk.len())?;
                permit.send(chunk.freeze());
            }
            data = body.data(), if end.is_none() => match data {
                Some(Ok(data)) => unread.extend_from_slice(&data),
                Some(Err(error)) => end = Some(Err(error)),
                None => end = Some(body.trailers().await),
            },
            else => return Ok(end.transpose()?.flatten().unwrap_or_default()),
        }
    }
}

// === impl Reply ===

impl Reply {
    pub(super) const fn headers(&self) -> &HeaderMap {
        &self.headers
    }

    /// The trailers. They are complete after [`Next::End`].
    pub(super) const fn trailers(&self) -> &HeaderMap {
        &self.trailers
    }

    /// The next message, or the end.
    ///
    /// # Errors
    /// Fails with the outcome *unknown* if a message is invalid, or if the call broke before the server sent
    /// a status.
    pub(super) async fn next(&mut self) -> Result<Next, Failure> {
        loop {
            let decoded = Envelope::decode_with_limit(&mut self.buffer, self.message_bytes_max);
            if let Some(envelope) = decoded.map_err(|error| self.unreadable(&error))? {
                if self.reservation.take().is_some() {
                    // The rest of the buffer would keep the message's memory.
                    self.buffer = BytesMut::from(&self.buffer[..]);
                }
                return self.decompress(envelope).map(Next::Message);
            }
            self.reserve_message().await?;
            let Some(chunk) = self.chunks.recv().await else { break };
            self.buffer.extend_from_slice(&chunk);
        }
        if let Some(ended) = self.transfer.join_next().await {
            self.trailers = ended.map_err(|error| broken(&error))??;
        }
        match status_of(&self.trailers).ok_or_else(|| bad_reply("it has no status"))? {
            Ok(()) if !self.buffer.is_empty() => Err(bad_reply("its last message is truncated")),
            status => Ok(Next::End(status)),
        }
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
        Ok(UnaryReply { result, headers: self.headers, trailers: self.trailers })
    }

    /// Waits for the memory of the message that is arriving, if it is large. Flow control holds back its
    /// rest.
    async fn reserve_message(&mut self) -> Result<(), Failure> {
        let (Some(account), None, Some(&[_flags, length @ ..])) =
            (&self.account, &self.reservation, self.buffer.first_chunk::<5>())
        else {
            return Ok(());
        };
        let bytes = u32::from_be_bytes(length) as usize;
        if bytes > CHUNK_BYTES_MAX {
            let reserved = account.reserve_within(bytes, MEMORY_WAIT_MAX).await;
            self.reservation = Some(reserved.map_err(|why| Shortage { bytes, why }.undeliverable())?);
            // The last chunk may extend beyond the message.
            self.buffer.reserve(bytes + CHUNK_BYTES_MAX);
        }
        Ok(())
    }

    fn gunzip(&self, data: &[u8]) -> Result<Bytes, Failure> {
        let run = |limit| self.gzip.decompress_with_limit(data, self.message_bytes_max.min(limit));
        let attempt = |limit| match run(limit) {
            Err(error) if error.code == ErrorCode::ResourceExhausted && limit < self.message_bytes_max => {
                None
            }
            result => Some(result),
        };
        let result = match &self.account {
            Some(account) => convert_within(data.len(), || account.clone().into_reservation(), attempt)
                .map_err(Shortage::undeliverable)?,
            None => run(usize::MAX),
        };
        result.map_err(|error| self.unreadable(&error))
    }

    fn decompress(&self, envelope: Envelope) -> Result<Bytes, Failure> {
        match (envelope.flags, self.headers.get(ENCODING)) {
            (flags::DATA, _) => Ok(envelope.data),
            (flags::COMPRESSED, Some(encoding)) if encoding == GZIP => self.gunzip(&envelope.data),
            (flags::COMPRESSED, Some(encoding)) => {
                Err(bad_reply(&format!("it is compressed with {encoding:?}; configure the server for gzip")))
            }
            (other, _) => Err(bad_reply(&format!("a message has the unexpected flags {other:#04x}"))),
        }
    }

    fn unreadable(&self, error: &ConnectError) -> Failure {
        if error.code != ErrorCode::ResourceExhausted {
            return bad_reply(error.message.as_deref().unwrap_or_default());
        }
        let detail = format!("a message of the gRPC server has more than {} bytes", self.message_bytes_max);
        Failure::new(Outcome::Unknown, Reason::TooLarge, detail)
    }
}

/// Reads the status from the trailers. A code that gRPC does not define counts as `UNKNOWN`.
fn status_of(trailers: &HeaderMap) -> Option<Result<(), Status>> {
    let number = trailers.get(STATUS)?.to_str().ok().and_then(|number| number.parse::<u32>().ok());
    if number == Some(0) {
        return Some(Ok(()));
    }
    let code = number.and_then(Code::from_number).unwrap_or(Code::Unknown);
    let message = trailers.get("grpc-message").map(HeaderValue::as_bytes).unwrap_or_default();
    Some(Err(Status::new(code, percent_decode(message).decode_utf8_lossy())))
}

/// Builds the failure for a transport error in a call that the server may have received.
fn broken(why: &dyn Display) -> Failure {
    let detail = format!("the call to the gRPC server broke: {why}");
    Failure::new(Outcome::Unknown, Reason::ConnectionLost, detail)
}

/// Builds the failure for a call whose upload was aborted. A lack of memory keeps its reason.
fn upload_failed(failure: Failure) -> Failure {
    let is_shortage = matches!(failure.reason(), Reason::Overloaded | Reason::TooLarge);
    if is_shortage && failure.outcome() == Outcome::Unknown { failure } else { broken(&failure) }
}

/// Builds the failure for a call whose reply cannot be decoded.
fn bad_reply(why: &str) -> Failure {
    let detail = format!("the gRPC server's answer cannot be read: {why}");
    Failure::new(Outcome::Unknown, Reason::BadReply, detail)
}
