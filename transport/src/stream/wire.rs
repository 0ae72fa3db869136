//! A byte stream with TLS in it, or with nothing else after a beginning in TLS.

use std::{
    future::poll_fn,
    io::{self, BufRead as _, IoSlice, Write as _},
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::BytesMut;
use rustls::Connection;
use tokio::{
    io::{AsyncRead as _, AsyncWrite as _, ReadBuf},
    time::timeout,
};

use super::scratch::with_buffer;
use crate::{mux::Batch, sniff::ByteStream};

/// How long the last words may take to arrive, and the peer to end the stream as well.
const PARTING_TIME: Duration = Duration::from_secs(1);
/// How much is sent at once, in bytes. What is written meanwhile waits for the next time, so a small
/// write waits no longer than this takes.
const BATCH_BYTES: usize = 64 << 10;
/// The same within one host, where it takes a few microseconds.
const PLAIN_BATCH_BYTES: usize = 256 << 10;
/// How many pieces of a batch are encrypted at once.
const PIECES: usize = 32;

pub(super) struct Wire {
    stream: Box<dyn ByteStream>,
    /// `None` after it has ended.
    tls: Option<Box<Connection>>,
    /// Whether everything after the records that TLS still has is sent and read as it is.
    is_plain: bool,
    /// Whether TLS may end between two records, so that one is read at a time.
    reads_records: bool,
    /// What was read and not decrypted yet.
    held: BytesMut,
    /// Whether the peer takes nothing any more. What it has sent can still be read, and says why.
    is_deaf: bool,
    /// Whether something was written since the stream was flushed.
    is_unflushed: bool,
    /// Bytes that were sent and received, those of TLS included.
    pub(super) sent: u64,
    pub(super) received: u64,
}

/// Why nothing more arrives.
#[derive(Debug, thiserror::Error)]
pub(super) enum WireError {
    #[error("the connection has ended")]
    Ended,
    #[error(transparent)]
    Stream(#[from] io::Error),
    #[error(transparent)]
    Tls(#[from] rustls::Error),
}

/// The stream, as TLS writes to it.
struct Output<'a, 'b> {
    stream: &'a mut Box<dyn ByteStream>,
    cx: &'a mut Context<'b>,
}

// === impl Wire ===

impl Wire {
    pub(super) fn new(stream: Box<dyn ByteStream>, mut tls: Connection) -> Self {
        // What is written at once is bounded before.
        tls.set_buffer_limit(None);
        Self {
            stream,
            tls: Some(Box::new(tls)),
            is_plain: false,
            reads_records: false,
            held: BytesMut::new(),
            is_deaf: false,
            is_unflushed: false,
            sent: 0,
            received: 0,
        }
    }

    /// Reads one record at a time until [`stay_encrypted`](Self::stay_encrypted) or
    /// [`go_on_plain`](Self::go_on_plain).
    pub(super) const fn read_records(&mut self) {
        self.reads_records = true;
    }

    pub(super) const fn stay_encrypted(&mut self) {
        self.reads_records = false;
    }

    /// Ends TLS on both directions. What was written before is still encrypted.
    pub(super) const fn go_on_plain(&mut self) {
        (self.reads_records, self.is_plain) = (false, true);
    }

    /// How much to send at once, in bytes.
    pub(super) const fn batch_bytes(&self) -> usize {
        if self.is_plain { PLAIN_BATCH_BYTES } else { BATCH_BYTES }
    }

    pub(super) fn is_handshaking(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_handshaking())
    }

    /// The protocol on which both sides have agreed.
    pub(super) fn protocol(&self) -> Option<&[u8]> {
        self.tls.as_ref()?.alpn_protocol()
    }

    /// Encrypts bytes, to be sent by the next [`poll_send`](Self::poll_send).
    pub(super) fn write(&mut self, bytes: &[u8]) {
        let Some(tls) = &mut self.tls else { return };
        tls.writer().write_all(bytes).expect("TLS writes to memory without a limit");
    }

    /// Reads once, and delivers what has arrived.
    pub(super) fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
        mut deliver: impl FnMut(&[u8]),
    ) -> Poll<Result<(), WireError>> {
        if !self.held.is_empty() {
            let held = std::mem::take(&mut self.held);
            return Poll::Ready(self.open(&held, &mut deliver));
        }
        self.poll_read(cx, |wire, bytes| wire.open(bytes, &mut deliver))
    }

    /// Reads one record of TLS, and delivers what is in it.
    fn poll_record(
        &mut self,
        cx: &mut Context<'_>,
        mut deliver: impl FnMut(&[u8]),
    ) -> Poll<Result<(), WireError>> {
        loop {
            if let Some(length) = record_length(&self.held).filter(|length| *length <= self.held.len()) {
                let record = self.held.split_to(length);
                return Poll::Ready(self.open(&record, &mut deliver));
            }
            ready!(self.poll_read(cx, |wire, bytes| {
                wire.held.extend_from_slice(bytes);
                Ok(())
            }))?;
        }
    }

    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        take: impl FnOnce(&mut Self, &[u8]) -> Result<(), WireError>,
    ) -> Poll<Result<(), WireError>> {
        with_buffer(|buffer| {
            let mut buffer = ReadBuf::new(buffer);
            ready!(Pin::new(&mut self.stream).poll_read(cx, &mut buffer))?;
            self.received += buffer.filled().len() as u64;
            if buffer.filled().is_empty() {
                return Poll::Ready(Err(WireError::Ended));
            }
            Poll::Ready(take(self, buffer.filled()))
        })
    }

    /// Delivers what is in bytes from the stream.
    fn open(&mut self, mut bytes: &[u8], deliver: &mut impl FnMut(&[u8])) -> Result<(), WireError> {
        let Some(tls) = self.tls.as_mut().filter(|_| !self.is_plain) else {
            deliver(bytes);
            return Ok(());
        };
        while !bytes.is_empty() {
            if tls.read_tls(&mut bytes)? == 0 {
                return Err(WireError::Ended);
            }
            let processed = tls.process_new_packets();
            let mut reader = tls.reader();
            while let Ok(piece) = reader.fill_buf()
                && !piece.is_empty()
            {
                let length = piece.len();
                deliver(piece);
                reader.consume(length);
            }
            processed?;
        }
        Ok(())
    }

    /// Sends a batch whole. If this is pending, the rest goes with the next call.
    pub(super) fn poll_send(&mut self, cx: &mut Context<'_>, batch: &mut Batch) -> Poll<()> {
        while !batch.is_empty()
            && let Some(tls) = self.tls.as_mut().filter(|_| !self.is_plain)
        {
            let mut slices = [IoSlice::new(&[]); PIECES];
            let count = batch.slices(&mut slices);
            // This fails only if TLS has failed, which the next read reports.
            let written = tls.writer().write_vectored(&slices[..count]);
            batch.advance(written.unwrap_or(batch.len()));
        }
        while !self.is_deaf
            && let Some(tls) = self.tls.as_mut().filter(|tls| tls.wants_write())
        {
            match tls.write_tls(&mut Output { stream: &mut self.stream, cx: &mut *cx }) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Pending,
                written => {
                    self.count(written);
                }
            }
        }
        if self.is_plain {
            self.tls = None;
            while !batch.is_empty() && !self.is_deaf {
                let mut slices = [IoSlice::new(&[]); PIECES];
                let count = batch.slices(&mut slices);
                let written = Pin::new(&mut self.stream).poll_write_vectored(cx, &slices[..count]);
                batch.advance(self.count(ready!(written)));
            }
        }
        if self.is_deaf {
            batch.advance(batch.len());
        }
        Poll::Ready(())
    }

    /// Counts what the stream has taken. A peer that takes nothing is deaf.
    fn count(&mut self, written: io::Result<usize>) -> usize {
        let written = written.unwrap_or(0);
        self.is_deaf = written == 0;
        self.is_unflushed = true;
        self.sent += written as u64;
        written
    }

    /// Sends what the stream itself may hold back.
    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.is_unflushed && !self.is_deaf {
            self.is_deaf = ready!(Pin::new(&mut self.stream).poll_flush(cx)).is_err();
        }
        self.is_unflushed = false;
        Poll::Ready(())
    }

    /// Sends everything that is there, and reads once.
    pub(super) async fn step(&mut self, received: &mut BytesMut) -> Result<(), WireError> {
        poll_fn(|cx| {
            let sent = self.poll_send(cx, &mut Batch::default());
            // If either waits, the stream wakes this task to go on.
            let _may_wait = sent.is_pending() || self.poll_flush(cx).is_pending();
            let deliver = |bytes: &[u8]| received.extend_from_slice(bytes);
            if self.reads_records { self.poll_record(cx, deliver) } else { self.poll_receive(cx, deliver) }
        })
        .await
    }

    /// Says the last words, and waits until the peer has ended the stream, too. If the stream were
    /// closed before, the system could drop what is on its way.
    pub(super) async fn part(mut self, mut last: Batch) {
        let parting = async {
            poll_fn(|cx| self.poll_send(cx, &mut last)).await;
            if let Some(tls) = &mut self.tls {
                tls.send_close_notify();
                poll_fn(|cx| self.poll_send(cx, &mut last)).await;
            }
            poll_fn(|cx| self.poll_flush(cx)).await;
            if poll_fn(|cx| Pin::new(&mut self.stream).poll_shutdown(cx)).await.is_err() {
                return;
            }
            while poll_fn(|cx| self.poll_read(cx, |_, _| Ok(()))).await.is_ok() {}
        };
        let _either_way = timeout(PARTING_TIME, parting).await;
    }
}

/// The length of the record at the front of `bytes`, if its header is there.
fn record_length(bytes: &[u8]) -> Option<usize> {
    let [_kind, _, _, high, low] = *bytes.first_chunk::<5>()?;
    Some(5 + usize::from(u16::from_be_bytes([high, low])))
}

// === impl Output ===

impl Output<'_, '_> {
    fn now(written: Poll<io::Result<usize>>) -> io::Result<usize> {
        match written {
            Poll::Ready(written) => written,
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }
}

impl io::Write for Output<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Self::now(Pin::new(&mut *self.stream).poll_write(self.cx, bytes))
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        Self::now(Pin::new(&mut *self.stream).poll_write_vectored(self.cx, slices))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
