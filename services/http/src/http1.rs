//! What a proxy needs of HTTP/1, and hyper's server does not offer. It works on the bytes below hyper, which:
//!
//! - hides a `Content-Length` that came with `Transfer-Encoding`,
//! - sends no interim response but 100,
//! - drops trailers unless both sides have announced them,
//! - and closes normally after a cut body, which looks complete in HTTP/1.0.

use std::{
    convert::Infallible,
    fmt,
    future::{pending, poll_fn},
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use bytes::{Buf as _, Bytes};
use futures_util::future::BoxFuture;
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use qmesh_ingress::budget::{Account, Exhausted};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::framing::Framing;

/// The start of the last chunk of a body. The trailers follow it.
const LAST_CHUNK: &str = "0\r\n";
/// The memory that a connection holds for a client that does not read.
const BLOCKED_BYTES: usize = 384 << 10;

/// The stream of a [`Connection`](crate::Connection), for hyper to serve.
pub struct ClientStream<S> {
    stream: S,
    control: Control,
    reset: Reset<S>,
    /// What the listener has already read from the stream.
    pub(crate) early: Bytes,
    /// Pays for hyper's buffer while a write is blocked, unless the listener charges the bodies itself.
    pub(crate) account: Option<Account>,
    /// Holds that memory, and resolves if it does not fit.
    blocked: Option<BoxFuture<'static, Result<Infallible, Exhausted>>>,
}

/// How the close of a stream becomes an error for its client.
pub(crate) enum Reset<S> {
    By(fn(&S)),
    /// The stream is inside this connection, after a `CONNECT`.
    Outer(Control),
    Impossible,
}

/// Controls a [`ClientStream`].
#[derive(Clone, Default)]
pub(crate) struct Control(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    framing: Framing,
    /// Bytes to write once hyper's buffer is empty, and the task that waits for that.
    inserted: Option<(Bytes, Waker)>,
    /// The number of hyper's next bytes that were already inserted.
    skipped: usize,
    must_reset: bool,
}

impl Control {
    /// See [`Framing::is_ambiguous`].
    pub(crate) fn is_ambiguous(&self) -> bool {
        self.0.lock().framing.is_ambiguous()
    }

    /// Sets whether a close must reset the connection.
    pub(crate) fn set_must_reset(&self, must_reset: bool) {
        self.0.lock().must_reset = must_reset;
    }

    pub(crate) async fn write_interim(&self, status: StatusCode, headers: &HeaderMap) {
        let line =
            format!("HTTP/1.1 {} {}\r\n", status.as_str(), status.canonical_reason().unwrap_or_default());
        self.insert([line.as_bytes(), &lines(headers), b"\r\n"].concat()).await;
    }

    /// Writes the trailers of a chunked body, which must end next.
    pub(crate) async fn write_trailers(&self, trailers: &HeaderMap) {
        self.insert([LAST_CHUNK.as_bytes(), &lines(trailers)].concat()).await;
        self.0.lock().skipped = LAST_CHUNK.len();
    }

    /// Waits until hyper has written its buffer.
    pub(crate) async fn flushed(&self) {
        self.insert(Vec::new()).await;
    }

    /// This must be polled by the connection, which flushes its stream whenever it is woken.
    async fn insert(&self, bytes: Vec<u8>) {
        let mut bytes = Some(bytes);
        poll_fn(|cx| {
            let inserted = &mut self.0.lock().inserted;
            if let Some(bytes) = bytes.take() {
                *inserted = Some((bytes.into(), cx.waker().clone()));
                cx.waker().wake_by_ref();
            }
            if inserted.is_some() { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
    }
}

fn lines(fields: &HeaderMap) -> Vec<u8> {
    fields
        .iter()
        .flat_map(|(name, value)| [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat())
        .collect()
}

// === impl ClientStream ===

impl<S> ClientStream<S> {
    pub(crate) const fn new(stream: S, control: Control, reset: Reset<S>) -> Self {
        Self { stream, control, reset, early: Bytes::new(), account: None, blocked: None }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ClientStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        if self.early.is_empty() {
            ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        } else {
            let count = self.early.len().min(buffer.remaining());
            buffer.put_slice(&self.early.split_to(count));
        }
        self.control.0.lock().framing.read(&buffer.filled()[start..]);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ClientStream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.control.0.lock();
        if slices.first().is_some_and(|first| first.starts_with(b"HTTP/1.1 101 ")) {
            state.framing.switch();
        }
        if state.skipped > 0 {
            let skipped = state.skipped.min(slices.iter().map(|slice| slice.len()).sum());
            state.skipped -= skipped;
            return Poll::Ready(Ok(skipped));
        }
        drop(state);
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        let Some(account) = self.account.as_ref().filter(|_| written.is_pending()).cloned() else {
            self.blocked = None;
            return written;
        };
        let blocked = self.blocked.get_or_insert_with(|| {
            Box::pin(async move { account.while_blocked(BLOCKED_BYTES, pending()).await })
        });
        let Err(why) = ready!(blocked.as_mut().poll(cx));
        self.blocked = None;
        Poll::Ready(Err(io::Error::other(why)))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, control, .. } = &mut *self;
        let inserted = &mut control.0.lock().inserted;
        while let Some((bytes, _)) = inserted.as_mut().filter(|(bytes, _)| !bytes.is_empty()) {
            match ready!(Pin::new(&mut *stream).poll_write(cx, bytes))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => bytes.advance(written),
            }
        }
        ready!(Pin::new(stream).poll_flush(cx))?;
        if let Some((_, waiting)) = inserted.take() {
            waiting.wake();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // hyper shuts down only after a complete response.
        self.control.set_must_reset(false);
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl<S> Drop for ClientStream<S> {
    fn drop(&mut self) {
        let must_reset = self.control.0.lock().must_reset;
        match &self.reset {
            Reset::By(reset) if must_reset => reset(&self.stream),
            Reset::Outer(outer) => outer.set_must_reset(must_reset),
            _ => {}
        }
    }
}

impl<S> fmt::Debug for ClientStream<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientStream").finish_non_exhaustive()
    }
}
