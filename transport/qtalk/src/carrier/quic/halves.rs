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

use super::{CLOSE_CODE, Link};
use crate::ChannelError;

/// The most that one read returns.
const CHUNK_BYTES: usize = 16 << 10;

/// What both halves share. The peer takes the end of our reading for the close of the channel, so reading ends
/// only when both halves are dropped.
#[derive(Debug)]
struct Stream {
    reader: Mutex<QuicReader>,
    link: Arc<Link>,
    dropped: CancellationToken,
    _place: Option<OwnedSemaphorePermit>,
}

#[derive(Debug)]
pub(crate) struct Reader {
    stream: Arc<Stream>,
    /// Whether the opener's first byte is still to be skipped.
    awaits_first_byte: bool,
}

#[derive(Debug)]
pub(crate) struct Writer {
    /// `None` only while this is dropped.
    half: Option<QuicWriter>,
    /// What a cancelled write has left.
    rest: Bytes,
    is_finished: bool,
    stream: Arc<Stream>,
}

/// Makes a channel of a stream. A stream that this side has opened has a `place`.
pub(super) fn split(
    link: &Arc<Link>,
    reader: QuicReader,
    writer: QuicWriter,
    place: Option<OwnedSemaphorePermit>,
) -> (Reader, Writer) {
    let (awaits_first_byte, link, dropped) = (place.is_none(), Arc::clone(link), CancellationToken::new());
    let stream = Arc::new(Stream { reader: Mutex::new(reader), link, dropped, _place: place });
    let writer =
        Writer { half: Some(writer), rest: Bytes::new(), is_finished: false, stream: Arc::clone(&stream) };
    (Reader { stream, awaits_first_byte }, writer)
}

// === impl Stream ===

impl Stream {
    /// Why a read or a write has failed.
    fn failure(&self) -> ChannelError {
        if self.link.is_closed() { self.link.end().into() } else { ChannelError::Closed }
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
        let mut room = [MaybeUninit::uninit(); CHUNK_BYTES];
        let mut buffer = ReadBuf::uninit(&mut room);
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
        self.poll_part(cx, data)
    }

    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ChannelError>> {
        while !self.rest.is_empty() {
            let written = ready!(self.poll_part(cx, &self.rest.clone()))?;
            self.rest.advance(written);
        }
        Poll::Ready(Ok(()))
    }

    /// The rest of a cancelled write is thrown away.
    pub(crate) fn close_write(&mut self) {
        (self.rest, self.is_finished) = (Bytes::new(), true);
        self.half.iter_mut().for_each(QuicWriter::finish);
    }

    pub(crate) fn closed(&self) -> impl Future<Output = ()> + Send + use<> {
        let stopped = self.half.as_ref().map(QuicWriter::stopped);
        let (connection, dropped) = (self.stream.link.connection.clone(), self.stream.dropped.clone());
        async move {
            let closed = async {
                // After the peer has all of our half, QUIC tells nothing more of its reading.
                if let Some(stopped) = stopped
                    && !stopped.await
                {
                    connection.closed().await;
                }
            };
            dropped.run_until_cancelled(closed).await;
        }
    }

    fn poll_part(&mut self, cx: &mut Context<'_>, data: &[u8]) -> Poll<Result<usize, ChannelError>> {
        match &mut self.half {
            _ if self.stream.link.closing.is_cancelled() => Poll::Ready(Err(self.stream.failure())),
            Some(half) if !self.is_finished => {
                half.poll_write(cx, data).map_err(|_ended| self.stream.failure())
            }
            _ => Poll::Ready(Err(ChannelError::WriteClosed)),
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let (link, Some(mut half)) = (&self.stream.link, self.half.take()) else { return };
        half.finish();
        // The connection stays open until the peer has these bytes.
        let received = timeout_later(link.stall_timeout, half.stopped());
        link.finishing.spawn_on(received, &link.runtime);
    }
}

/// A timer needs a runtime, which a drop may not have.
async fn timeout_later(limit: std::time::Duration, received: impl Future<Output = bool>) {
    let _late = timeout(limit, received).await;
}
