//! The two halves of a channel that is a QUIC stream.

use std::{
    future::poll_fn,
    mem::MaybeUninit,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;
use qmesh_transport::outside::{QuicReader, QuicWriter};
use tokio::{io::ReadBuf, sync::OwnedSemaphorePermit, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{CLOSE_CODE, SessionState};
use crate::ChannelError;

/// Maximum number of bytes returned by one read, or copied by one write.
const CHUNK_BYTES: usize = 16 << 10;

/// State shared by both halves. The peer interprets QUIC's STOP_SENDING as the close of the channel, so the
/// receive stream is stopped only when both halves are dropped.
#[derive(Debug)]
struct Stream {
    reader: Mutex<QuicReader>,
    session: Arc<SessionState>,
    /// Cancelled when both halves have been dropped.
    dropped: CancellationToken,
    _permit: Option<OwnedSemaphorePermit>,
}

#[derive(Debug)]
pub(crate) struct Reader {
    stream: Arc<Stream>,
    /// Whether the stream's first byte has yet to be skipped. The side that opens a stream writes that byte,
    /// which carries no data.
    awaits_first_byte: bool,
}

#[derive(Debug)]
pub(crate) struct Writer {
    half: QuicWriter,
    /// The unsent remainder of a cancelled write.
    rest: Bytes,
    is_finished: bool,
    /// Whether the stream was reset.
    is_reset: bool,
    stream: Arc<Stream>,
}

/// Wraps a stream as a channel. `permit` is `Some` if this side opened the stream, and counts it towards the
/// channel limit.
pub(super) fn split(
    session: &Arc<SessionState>,
    reader: QuicReader,
    writer: QuicWriter,
    permit: Option<OwnedSemaphorePermit>,
) -> (Reader, Writer) {
    let (awaits_first_byte, session, dropped) =
        (permit.is_none(), Arc::clone(session), CancellationToken::new());
    let stream = Arc::new(Stream { reader: Mutex::new(reader), session, dropped, _permit: permit });
    let writer = Writer {
        half: writer,
        rest: Bytes::new(),
        is_finished: false,
        is_reset: false,
        stream: Arc::clone(&stream),
    };
    (Reader { stream, awaits_first_byte }, writer)
}

// === impl Stream ===

impl Stream {
    /// Returns the cause of a failed read or write.
    fn failure(&self) -> ChannelError {
        if self.session.is_closed() { self.session.end().into() } else { ChannelError::Closed }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.reader.get_mut().stop(CLOSE_CODE);
        self.dropped.cancel();
    }
}

// === impl Reader ===

impl Reader {
    pub(crate) fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, ChannelError>> {
        let mut storage = [MaybeUninit::uninit(); CHUNK_BYTES];
        let mut buffer = ReadBuf::uninit(&mut storage);
        ready!(self.poll_read(cx, &mut buffer))?;
        Poll::Ready(Ok(Some(Bytes::copy_from_slice(buffer.filled())).filter(|chunk| !chunk.is_empty())))
    }

    pub(crate) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<(), ChannelError>> {
        let mut reader = self.stream.reader.lock();
        let failure = |_ended| self.stream.failure();
        if self.awaits_first_byte {
            ready!(reader.poll_read(cx, &mut ReadBuf::new(&mut [0]))).map_err(failure)?;
            self.awaits_first_byte = false;
        }
        reader.poll_read(cx, buffer).map_err(failure)
    }
}

impl Drop for Reader {
    /// Discards the peer's data while the writer exists, since unread data would use up the connection's
    /// window.
    fn drop(&mut self) {
        let (stream, dropped) = (Arc::downgrade(&self.stream), self.stream.dropped.clone());
        let discard = poll_fn(move |cx| {
            let Some(stream) = stream.upgrade() else { return Poll::Ready(()) };
            let mut storage = [MaybeUninit::uninit(); CHUNK_BYTES];
            let mut buffer = ReadBuf::uninit(&mut storage);
            if ready!(stream.reader.lock().poll_read(cx, &mut buffer)).is_err() || buffer.filled().is_empty()
            {
                return Poll::Ready(());
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        });
        self.stream.session.runtime.spawn(dropped.run_until_cancelled_owned(discard));
    }
}

// === impl Writer ===

impl Writer {
    pub(crate) async fn write(&mut self, data: Bytes) -> Result<(), ChannelError> {
        poll_fn(|cx| self.poll_flush(cx)).await?;
        if self.is_finished {
            return Err(ChannelError::WriteClosed);
        }
        self.rest = data;
        poll_fn(|cx| self.poll_flush(cx)).await
    }

    pub(crate) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<Result<usize, ChannelError>> {
        ready!(self.poll_flush(cx))?;
        self.poll_write_some(cx, Bytes::copy_from_slice(&data[..data.len().min(CHUNK_BYTES)]))
    }

    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ChannelError>> {
        while !self.rest.is_empty() {
            let written = ready!(self.poll_write_some(cx, self.rest.clone()))?;
            self.rest.advance(written);
        }
        Poll::Ready(Ok(()))
    }

    /// Finishes the stream. After a cancelled write, resets it instead, so that truncated data does not look
    /// complete.
    pub(crate) fn close_write(&mut self) {
        self.is_finished = true;
        if std::mem::take(&mut self.rest).is_empty() {
            self.half.finish();
        } else {
            self.is_reset = true;
            self.half.reset(CLOSE_CODE);
        }
    }

    pub(crate) fn closed(&self) -> impl Future<Output = ()> + Send + use<> {
        let stopped = self.half.stopped();
        let (connection, dropped) = (self.stream.session.connection.clone(), self.stream.dropped.clone());
        async move {
            let closed = async {
                // If the peer has received all of our data, QUIC no longer reports whether the peer stops
                // reading. In that case, wait for the connection to close instead.
                if !stopped.await {
                    connection.closed().await;
                }
            };
            dropped.run_until_cancelled(closed).await;
        }
    }

    fn poll_write_some(&mut self, cx: &mut Context<'_>, data: Bytes) -> Poll<Result<usize, ChannelError>> {
        if self.is_finished {
            return Poll::Ready(Err(ChannelError::WriteClosed));
        }
        if self.stream.session.closing.is_cancelled() {
            return Poll::Ready(Err(self.stream.failure()));
        }
        self.half
            .poll_write_shared(cx, self.stream.session.writes.track(data))
            .map_err(|_ended| self.stream.failure())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.close_write();
        if !self.is_reset {
            // Keep the connection open until the peer has these bytes. The timer needs a runtime, so create
            // it inside the task.
            let (session, received) = (&self.stream.session, self.half.stopped());
            let limit = session.stall_timeout;
            session.finishing.spawn_on(async move { timeout(limit, received).await }, &session.runtime);
        }
    }
}
