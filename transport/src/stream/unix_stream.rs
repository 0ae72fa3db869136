//! A connected Unix socket that avoids spurious wake-ups.
//!
//! Linux reports "writable" every time the peer reads something. tokio's own stream is always registered for
//! that event, so every message would cause a spurious wake-up of its sender.

use std::{
    io::{self, ErrorKind, IoSlice, Read as _, Write as _},
    net::Shutdown,
    os::unix::net::UnixStream,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf, unix::AsyncFd};

use crate::scheduler::Place;

/// The send buffer size. With the default of 208 KiB, a bulk sender would sleep and wake every few messages.
const SEND_BUFFER_BYTES: usize = 1 << 20;
/// A write smaller than this drops the registration for write readiness, because the socket is unlikely to
/// fill up again soon.
const BULK_BYTES: usize = 16 << 10;

pub(super) struct QuietStream {
    reading: Arc<UnixStream>,
    /// The registration for read readiness, created by the next read.
    read_readiness: Option<AsyncFd<Arc<UnixStream>>>,
    /// A duplicate descriptor of the socket, since each descriptor can only be registered once.
    writing: Arc<UnixStream>,
    /// The registration for write readiness, created when a write finds the socket full.
    write_readiness: Option<AsyncFd<Arc<UnixStream>>>,
    place: Place,
}

#[expect(deprecated, reason = "it is unsound only for a type that does not own its descriptor")]
fn register(socket: Arc<UnixStream>, interest: Interest) -> io::Result<AsyncFd<Arc<UnixStream>>> {
    AsyncFd::with_interest(socket, interest)
}

// === impl QuietStream ===

impl QuietStream {
    pub(super) fn new(stream: tokio::net::UnixStream) -> io::Result<Self> {
        let stream = stream.into_std()?;
        // Ignore errors. The OS may grant a smaller buffer, which only slows bulk transfers.
        drop(SockRef::from(&stream).set_send_buffer_size(SEND_BUFFER_BYTES));
        let writing = Arc::new(stream.try_clone()?);
        let (reading, place) = (Arc::new(stream), Place::current());
        Ok(Self { reading, read_readiness: None, writing, write_readiness: None, place })
    }

    /// Drops the registrations if they belong to the other runtime.
    #[inline]
    fn follow_task(&mut self) {
        if self.place.follow() {
            (self.read_readiness, self.write_readiness) = (None, None);
        }
    }

    fn write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match slices {
            [one] => (&*self.writing).write(one),
            _ => (&*self.writing).write_vectored(slices),
        }
    }
}

impl AsyncRead for QuietStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.follow_task();
        loop {
            let Some(read_readiness) = &self.read_readiness else {
                self.read_readiness = Some(register(Arc::clone(&self.reading), Interest::READABLE)?);
                continue;
            };
            let mut readable = ready!(read_readiness.poll_read_ready(cx))?;
            let Ok(read) =
                readable.try_io(|socket| socket.get_ref().as_ref().read(buffer.initialize_unfilled()))
            else {
                continue;
            };
            let read = read?;
            // A short read means that the socket is empty. Clearing readiness now saves a read that would
            // block.
            if 0 < read && read < buffer.remaining() {
                readable.clear_ready();
            }
            buffer.advance(read);
            return Poll::Ready(Ok(()));
        }
    }
}

impl AsyncWrite for QuietStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.follow_task();
        loop {
            let Some(write_readiness) = &self.write_readiness else {
                match self.write(slices) {
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    written => return Poll::Ready(written),
                }
                self.write_readiness = Some(register(Arc::clone(&self.writing), Interest::WRITABLE)?);
                continue;
            };
            let Ok(written) = ready!(write_readiness.poll_write_ready(cx))?.try_io(|_| self.write(slices))
            else {
                continue;
            };
            let written = written?;
            if written < BULK_BYTES {
                self.write_readiness = None;
            }
            return Poll::Ready(Ok(written));
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.writing.shutdown(Shutdown::Write))
    }
}
