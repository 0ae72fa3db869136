//! Closes a connection in stages, so that a client that is still sending receives the last response.
//!
//! Closing a socket with unread input resets the connection. A client that writes its whole request before it
//! reads then sees a broken pipe instead of, for example, status 413.

use std::{
    fmt,
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use crate::{admission::Ticket, budget::Reservation};

/// Silence after which a closing connection stops discarding its input.
const LINGER_IDLE_MAX: Duration = Duration::from_secs(2);
/// The size of the buffer for discarded input.
const DISCARD_BUFFER_BYTES: usize = 8 << 10;

/// A stream whose shutdown also discards the remaining input.
pub struct Linger<S> {
    state: State<S>,
    time_max: Duration,
    draining: CancellationToken,
    /// The connection's memory. It is kept with the stream, which outlives an upgrade to WebSocket.
    _reservation: Reservation,
    /// Likewise for its open file.
    _ticket: Option<Arc<Ticket>>,
}

enum State<S> {
    Open(S),
    Discarding(BoxFuture<'static, ()>),
    Closed,
}

impl<S: Unpin> Linger<S> {
    /// Input is discarded for at most `time_max`, and not once `draining` is cancelled.
    pub const fn new(
        stream: S,
        time_max: Duration,
        draining: CancellationToken,
        reservation: Reservation,
    ) -> Self {
        Self { state: State::Open(stream), time_max, draining, _reservation: reservation, _ticket: None }
    }

    /// Keeps the connection's ticket until the stream is dropped.
    #[must_use]
    pub fn holding(self, ticket: Arc<Ticket>) -> Self {
        Self { _ticket: Some(ticket), ..self }
    }

    fn stream(&mut self) -> io::Result<Pin<&mut S>> {
        match &mut self.state {
            State::Open(stream) => Ok(Pin::new(stream)),
            State::Discarding(_) | State::Closed => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }
}

async fn discard(mut stream: impl AsyncRead + Unpin, time_max: Duration, draining: CancellationToken) {
    let mut buffer = vec![0; DISCARD_BUFFER_BYTES];
    let until_end =
        async { while let Ok(Ok(1..)) = timeout(LINGER_IDLE_MAX, stream.read(&mut buffer)).await {} };
    // Do not delay a drain: idle clients may not notice the shutdown for a long time.
    let _ended_or_late = draining.run_until_cancelled(timeout(time_max, until_end)).await;
}

// === impl Linger ===

impl<S> fmt::Debug for Linger<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Linger").finish_non_exhaustive()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Linger<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // After the shutdown, the input has ended.
        self.stream().map_or(Poll::Ready(Ok(())), |stream| stream.poll_read(cx, buffer))
    }
}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> AsyncWrite for Linger<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream()?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream()?.poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        matches!(&self.state, State::Open(stream) if stream.is_write_vectored())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The shutdown has flushed everything.
        self.stream().map_or(Poll::Ready(Ok(())), |stream| stream.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Ok(stream) = self.stream() {
            ready!(stream.poll_shutdown(cx))?;
        }
        let mut discarding = match std::mem::replace(&mut self.state, State::Closed) {
            State::Open(stream) => discard(stream, self.time_max, self.draining.clone()).boxed(),
            State::Discarding(discarding) => discarding,
            State::Closed => return Poll::Ready(Ok(())),
        };
        let polled = discarding.poll_unpin(cx);
        if polled.is_pending() {
            self.state = State::Discarding(discarding);
        }
        polled.map(Ok)
    }
}
