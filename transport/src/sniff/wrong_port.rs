//! Responds to a client that has connected to the port of another protocol, with an error in the client's own
//! protocol. Otherwise the client would report only a closed connection or an unexpected byte.

use std::{
    fmt, io, mem,
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf, copy, sink},
    net::TcpStream,
    time::{Duration, timeout},
};

use super::{
    ByteStream,
    first_bytes::FIRST_BYTES_MAX,
    http,
    refusal::{Client, Response},
};

/// Time limit for a client at the wrong port to send its request, read the error and close the connection.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of request bytes to discard, so that the client can go on to read the error.
const DISCARDED_BYTES_MAX: u64 = 1 << 20;
/// How long a NATS port delays its greeting. A client of another protocol sends its request as soon as it has
/// connected, and could not parse an error that follows the greeting.
const GREETING_DELAY: Duration = Duration::from_millis(2);
/// Bytes to peek at, which suffice for the longest HTTP method.
const PEEKED_BYTES: usize = 8;

/// The protocol with which a port's connections start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Expected {
    /// HTTP/1 or HTTP/2.
    Http,
    /// An HTTP request for a WebSocket.
    WebSocket,
    /// qtalk's qmux.
    Qtalk,
    /// GopherPipe.
    GopherPipe,
}

/// An accepted connection whose first bytes are checked as they are read.
///
/// If they belong to another known protocol, the client gets an error that names both protocols, and the read
/// fails with [`InvalidData`](io::ErrorKind::InvalidData). Unknown bytes are passed on.
pub struct Guard<S> {
    state: State<S>,
    /// The expected protocol, until the first bytes have arrived.
    expected: Option<Expected>,
    serves: &'static str,
}

enum State<S> {
    Open(S),
    Refusing(BoxFuture<'static, io::Error>),
    Refused,
}

/// Waits for the first bytes at a TLS port, without consuming them. There is no timeout. `serves` describes
/// the port, as for [`Guard::new`].
///
/// # Errors
/// The connection broke, or the client speaks a known protocol in plaintext and was sent an error.
pub async fn expect_tls(stream: TcpStream, serves: &'static str) -> io::Result<TcpStream> {
    let mut first = [0; PEEKED_BYTES];
    let length = stream.peek(&mut first).await?;
    match Client::detect(&first[..length]) {
        Some(client) => Err(refuse_mismatch(stream, client, Vec::new(), serves).await),
        None => Ok(stream),
    }
}

/// Waits briefly for the first bytes at a NATS port, without consuming them. Call it before sending `INFO`.
/// `serves` describes the port, as for [`Guard::new`].
///
/// # Errors
/// The connection broke, or the client speaks another known protocol and was sent an error.
pub async fn expect_nats(stream: TcpStream, serves: &'static str) -> io::Result<TcpStream> {
    let mut first = [0; PEEKED_BYTES];
    let length = timeout(GREETING_DELAY, stream.peek(&mut first)).await.unwrap_or(Ok(0))?;
    // A NATS client may send `CONNECT` early, which is also an HTTP method.
    match Client::detect(&first[..length]).filter(|_| !first.starts_with(b"CONNECT")) {
        Some(client) => Err(refuse_mismatch(stream, client, Vec::new(), serves).await),
        None => Ok(stream),
    }
}

/// Refuses a client, and returns the error for the server's log.
async fn refuse_mismatch(
    mut stream: impl ByteStream,
    client: Client,
    received: Vec<u8>,
    serves: &'static str,
) -> io::Error {
    let text = format!("wrong port: the client speaks {client}, but this port serves {serves}");
    let text = match refuse(&mut stream, client, received, &format!("{text}\n")).await {
        Ok(()) => text,
        Err(error) => format!("{text} ({error})"),
    };
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// Fails the client's first request with `text`, and closes the connection. `received` holds the bytes that
/// were already read.
pub(super) async fn refuse(
    stream: &mut impl ByteStream,
    client: Client,
    mut received: Vec<u8>,
    text: &str,
) -> io::Result<()> {
    let responding = async {
        let mut sent_bytes = 0;
        loop {
            let Response { bytes, is_complete } = client.respond(&received, text);
            stream.write_all(&bytes[mem::replace(&mut sent_bytes, bytes.len())..]).await?;
            stream.flush().await?;
            if is_complete || received.len() >= FIRST_BYTES_MAX || stream.read_buf(&mut received).await? == 0
            {
                break;
            }
        }
        // HTTP/2 and qtalk clients keep writing on a failed call's connection, and may report its end instead
        // of the error. They close it themselves, or the timeout does.
        if !client.is_multiplexed() {
            stream.shutdown().await?;
        }
        // Discard the rest of the request. Closing a connection with unread bytes makes the OS reset it,
        // which would lose the response.
        copy(&mut (&mut *stream).take(DISCARDED_BYTES_MAX), &mut sink()).await.map(drop)
    };
    timeout(RESPONSE_TIMEOUT, responding).await.unwrap_or(Ok(()))
}

// === impl Expected ===

impl Expected {
    /// Detects a client that this port cannot serve, from the bytes of the first read.
    fn mismatch(self, first: &[u8]) -> Option<Client> {
        let client = Client::detect(first)?;
        let is_served = match (self, client) {
            (Self::Http, Client::Http | Client::Http2)
            | (Self::Qtalk, Client::Qtalk)
            | (Self::GopherPipe, Client::GopherPipe) => true,
            (Self::WebSocket, Client::Http) => http::may_be_upgrade(first),
            _ => false,
        };
        (!is_served).then_some(client)
    }
}

// === impl Guard ===

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Guard<S> {
    /// Wraps a connection. `serves` completes the sentence "this port serves …" in ASCII.
    pub const fn new(stream: S, expected: Expected, serves: &'static str) -> Self {
        Self { state: State::Open(stream), expected: Some(expected), serves }
    }

    /// Applies an operation to the stream, or finishes the refusal.
    fn poll_with<T>(
        &mut self,
        cx: &mut Context<'_>,
        operation: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match &mut self.state {
            State::Open(stream) => operation(Pin::new(stream), cx),
            State::Refusing(refusal) => {
                let error = ready!(refusal.poll_unpin(cx));
                self.state = State::Refused;
                Poll::Ready(Err(error))
            }
            State::Refused => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> AsyncRead for Guard<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        ready!(self.poll_with(cx, |stream, cx| stream.poll_read(cx, buffer)))?;
        let first = &buffer.filled()[start..];
        let expected = self.expected.take_if(|_| !first.is_empty());
        let Some(client) = expected.and_then(|expected| expected.mismatch(first)) else {
            return Poll::Ready(Ok(()));
        };
        if let State::Open(stream) = mem::replace(&mut self.state, State::Refused) {
            self.state =
                State::Refusing(refuse_mismatch(stream, client, first.to_vec(), self.serves).boxed());
        }
        buffer.set_filled(start);
        self.poll_read(cx, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> AsyncWrite for Guard<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_with(cx, |stream, cx| stream.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_with(cx, |stream, cx| stream.poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        matches!(&self.state, State::Open(stream) if stream.is_write_vectored())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_with(cx, |stream, cx| stream.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_with(cx, |stream, cx| stream.poll_shutdown(cx))
    }
}

impl<S> fmt::Debug for Guard<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard").field("serves", &self.serves).finish_non_exhaustive()
    }
}
