//! Adapts the two halves of a QUIC stream to the two halves of a channel.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::{BufMut, Bytes, BytesMut};
use quinn::{RecvStream, SendStream, StoppedError, VarInt};
use tokio_util::io::poll_read_buf;

use super::{allowance::AcceptedChannel, connection::SharedConnection, send_buffer::ReserveState};
use crate::{RawReader, RawWriter, ReadError, ResetCode, SessionClosed, WriteError};

/// How much buffer to reserve for a read, in bytes. An idle channel reserves little; the size
/// doubles whenever a read fills it.
const READ_RESERVE_BYTES: std::ops::RangeInclusive<usize> = 512..=64 * 1024;

pub(super) struct QuicReader {
    stream: RecvStream,
    connection: Arc<SharedConnection>,
    /// Held while the stream is open, so that the channel counts against the peer's limit.
    _accepted: Option<Arc<AcceptedChannel>>,
    /// How much to reserve for the next read.
    reserve_bytes: usize,
    /// How reading ended. quinn reports a reset or a stop only once, so it is kept here.
    end: Option<ReadEnd>,
}

enum ReadEnd {
    Finished,
    Failed(ReadError),
}

pub(super) struct QuicWriter {
    stream: SendStream,
    connection: Arc<SharedConnection>,
    /// Held while the stream is open, so that the channel counts against the peer's limit.
    _accepted: Option<Arc<AcceptedChannel>>,
    /// Whether we have neither finished nor reset the stream.
    open: bool,
    /// This stream's state for using the send buffer's reserve: extra capacity that streams take turns using
    /// once the session's send window is full.
    reserve_state: ReserveState,
    /// The pending future from `SendStream::stopped`, kept between polls.
    stopped: Option<StoppedFuture>,
}

type StoppedFuture = Pin<Box<dyn Future<Output = Result<Option<VarInt>, StoppedError>> + Send + Sync>>;

// === impl QuicReader ===

impl QuicReader {
    pub(super) fn new(
        stream: RecvStream,
        connection: Arc<SharedConnection>,
        accepted: Option<Arc<AcceptedChannel>>,
    ) -> Self {
        Self {
            stream,
            connection,
            _accepted: accepted,
            reserve_bytes: *READ_RESERVE_BYTES.start(),
            end: None,
        }
    }

    fn fail_with(&mut self, error: io::Error) -> ReadError {
        use quinn::ReadError as QuinnError;
        let error = match error.downcast::<QuinnError>() {
            Ok(QuinnError::Reset(code)) => ReadError::Reset(reset_code(code)),
            Ok(QuinnError::ConnectionLost(error)) => ReadError::Session(self.connection.end_reason(&error)),
            Ok(QuinnError::ClosedStream) => ReadError::Stopped,
            Ok(other @ (QuinnError::IllegalOrderedRead | QuinnError::ZeroRttRejected)) => {
                ReadError::Session(SessionClosed::Transport(other.to_string()))
            }
            Err(other) => ReadError::Session(SessionClosed::Transport(other.to_string())),
        };
        self.end = Some(ReadEnd::Failed(error.clone()));
        error
    }
}

impl RawReader for QuicReader {
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut BytesMut,
        limit: usize,
    ) -> Poll<Result<usize, ReadError>> {
        match &self.end {
            None => {}
            Some(ReadEnd::Finished) => return Poll::Ready(Ok(0)),
            Some(ReadEnd::Failed(error)) => return Poll::Ready(Err(error.clone())),
        }
        if buffer.capacity() - buffer.len() < self.reserve_bytes.min(limit) {
            buffer.reserve(self.reserve_bytes.min(limit));
        }
        match ready!(poll_read_buf(Pin::new(&mut self.stream), cx, &mut buffer.limit(limit))) {
            Ok(0) => {
                self.end = Some(ReadEnd::Finished);
                Poll::Ready(Ok(0))
            }
            Ok(read) => {
                let next_reserve = if read >= self.reserve_bytes { self.reserve_bytes * 2 } else { read * 2 };
                self.reserve_bytes =
                    next_reserve.clamp(*READ_RESERVE_BYTES.start(), *READ_RESERVE_BYTES.end());
                Poll::Ready(Ok(read))
            }
            Err(error) => Poll::Ready(Err(self.fail_with(error))),
        }
    }

    fn stop(&mut self, code: ResetCode) {
        if self.end.is_none() {
            self.end = Some(ReadEnd::Failed(ReadError::Stopped));
            // This fails only if the stream has already ended, in which case the peer needs no notification.
            drop(self.stream.stop(code.0.into()));
        }
    }
}

// === impl QuicWriter ===

impl QuicWriter {
    pub(super) fn new(
        stream: SendStream,
        connection: Arc<SharedConnection>,
        accepted: Option<Arc<AcceptedChannel>>,
    ) -> Self {
        Self {
            stream,
            connection,
            _accepted: accepted,
            open: true,
            reserve_state: ReserveState::default(),
            stopped: None,
        }
    }
}

impl RawWriter for QuicWriter {
    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &mut Bytes) -> Poll<Result<(), WriteError>> {
        use quinn::WriteError as QuinnError;
        let written =
            self.connection.send_buffer.poll_write(cx, &mut self.stream, &mut self.reserve_state, bytes);
        let error = match ready!(written) {
            Ok(()) => return Poll::Ready(Ok(())),
            Err(QuinnError::Stopped(code)) => WriteError::Stopped(reset_code(code)),
            Err(QuinnError::ConnectionLost(error)) => WriteError::Session(self.connection.end_reason(&error)),
            Err(QuinnError::ClosedStream | QuinnError::ZeroRttRejected) => WriteError::Ended,
        };
        Poll::Ready(Err(error))
    }

    fn finish(&mut self) -> Result<(), WriteError> {
        if let Some(ended) = self.connection.closed_reason() {
            return Err(ended.into());
        }
        self.open = false;
        self.stream.finish().map_err(|_ended_before| WriteError::Ended)
    }

    fn reset(&mut self, code: ResetCode) {
        // Do nothing after `finish`: a reset would make quinn drop data that has not arrived yet.
        if !std::mem::take(&mut self.open) {
            return;
        }
        // This fails only if the stream has already ended, in which case there is nothing to reset.
        drop(self.stream.reset(code.0.into()));
    }

    fn poll_stopped(&mut self, cx: &mut Context<'_>) -> Poll<WriteError> {
        if !self.open {
            // Return early, because quinn never reports a stop for a stream that was reset.
            return Poll::Ready(WriteError::Ended);
        }
        let stopped = self.stopped.get_or_insert_with(|| Box::pin(self.stream.stopped()));
        let result = ready!(stopped.as_mut().poll(cx));
        self.stopped = None;
        Poll::Ready(match result {
            Ok(Some(code)) => WriteError::Stopped(reset_code(code)),
            Ok(None) | Err(StoppedError::ZeroRttRejected) => WriteError::Ended,
            Err(StoppedError::ConnectionLost(error)) => {
                WriteError::Session(self.connection.end_reason(&error))
            }
        })
    }

    fn poll_delivered(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // Wait for `stopped`: after `finish`, quinn resolves it once the peer has acknowledged everything.
        let stopped = self.stopped.get_or_insert_with(|| Box::pin(self.stream.stopped()));
        let _either_way = ready!(stopped.as_mut().poll(cx));
        self.stopped = None;
        Poll::Ready(())
    }

    fn set_priority(&mut self, priority: i32) {
        self.reserve_state.is_urgent = priority > 0;
        // This fails only if the stream has already ended.
        drop(self.stream.set_priority(priority));
    }
}

impl Drop for QuicWriter {
    fn drop(&mut self) {
        // Reset explicitly. Otherwise quinn would finish the stream, and a truncated stream would look
        // complete.
        self.reset(ResetCode::DROPPED);
    }
}

fn reset_code(code: VarInt) -> ResetCode {
    ResetCode(u32::try_from(code.into_inner()).unwrap_or(u32::MAX))
}
