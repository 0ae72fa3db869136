//! A byte stream with TLS, which can switch to plaintext after the handshake. Output is sent in batches:
//! groups of multiplexer frames that are written together.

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

/// Time limit for a graceful close: sending the last bytes, and waiting for the peer to close the stream too.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum size of one batch, in bytes. Later writes wait for the next batch, so this limits how long a small
/// write is delayed.
const BATCH_BYTES: usize = 64 << 10;
/// The batch size for plaintext within one host, where a batch takes a few microseconds.
const PLAIN_BATCH_BYTES: usize = 256 << 10;
/// Maximum number of pieces of a batch to encrypt at once.
const PIECES: usize = 32;

pub(super) struct Wire {
    stream: Box<dyn ByteStream>,
    /// `None` once TLS has been switched off.
    tls: Option<Box<Connection>>,
    /// Whether the stream is plaintext, apart from records that TLS still has buffered.
    is_plain: bool,
    /// Whether to read one record at a time, because the stream may switch to plaintext after any record.
    reads_single_records: bool,
    /// Bytes that were read but not decrypted yet.
    undecrypted: BytesMut,
    /// Whether the peer has stopped accepting data. Its earlier data can still be read, and may give the
    /// reason.
    is_write_closed: bool,
    /// Whether anything was written since the last flush.
    is_unflushed: bool,
    /// The number of bytes sent and received, including TLS overhead.
    pub(super) sent: u64,
    pub(super) received: u64,
}

/// The reason why nothing more can be received.
#[derive(Debug, thiserror::Error)]
pub(super) enum WireError {
    #[error("the connection has ended")]
    Ended,
    #[error(transparent)]
    Stream(#[from] io::Error),
    #[error(transparent)]
    Tls(#[from] rustls::Error),
}

/// Adapts the stream for rustls to write to.
struct WriteAdapter<'a, 'b> {
    stream: &'a mut Box<dyn ByteStream>,
    cx: &'a mut Context<'b>,
}

// === impl Wire ===

impl Wire {
    pub(super) fn new(stream: Box<dyn ByteStream>, mut tls: Connection) -> Self {
        // TLS needs no buffer limit, because the batch size already limits how much is written at once.
        tls.set_buffer_limit(None);
        Self {
            stream,
            tls: Some(Box::new(tls)),
            is_plain: false,
            reads_single_records: false,
            undecrypted: BytesMut::new(),
            is_write_closed: false,
            is_unflushed: false,
            sent: 0,
            received: 0,
        }
    }

    /// Reads one record at a time until [`stay_encrypted`](Self::stay_encrypted) or
    /// [`switch_to_plaintext`](Self::switch_to_plaintext).
    pub(super) const fn read_one_record_at_a_time(&mut self) {
        self.reads_single_records = true;
    }

    pub(super) const fn stay_encrypted(&mut self) {
        self.reads_single_records = false;
    }

    /// Switches both directions to plaintext. Earlier writes are still encrypted.
    pub(super) const fn switch_to_plaintext(&mut self) {
        (self.reads_single_records, self.is_plain) = (false, true);
    }

    /// The maximum size of one batch, in bytes.
    pub(super) const fn batch_bytes(&self) -> usize {
        if self.is_plain { PLAIN_BATCH_BYTES } else { BATCH_BYTES }
    }

    pub(super) fn is_handshaking(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_handshaking())
    }

    /// The protocol negotiated with ALPN.
    pub(super) fn protocol(&self) -> Option<&[u8]> {
        self.tls.as_ref()?.alpn_protocol()
    }

    /// Encrypts bytes, to be sent by the next [`poll_send`](Self::poll_send).
    pub(super) fn write(&mut self, bytes: &[u8]) {
        let Some(tls) = &mut self.tls else { return };
        tls.writer().write_all(bytes).expect("TLS writes to memory without a limit");
    }

    /// Reads once, and passes the received data to `deliver`.
    pub(super) fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
        mut deliver: impl FnMut(&[u8]),
    ) -> Poll<Result<(), WireError>> {
        if !self.undecrypted.is_empty() {
            let undecrypted = std::mem::take(&mut self.undecrypted);
            return Poll::Ready(self.decrypt(&undecrypted, &mut deliver));
        }
        self.poll_read(cx, |wire, bytes| wire.decrypt(bytes, &mut deliver))
    }

    /// Reads one TLS record, and passes its plaintext to `deliver`.
    fn poll_record(
        &mut self,
        cx: &mut Context<'_>,
        mut deliver: impl FnMut(&[u8]),
    ) -> Poll<Result<(), WireError>> {
        loop {
            if let Some(length) =
                record_length(&self.undecrypted).filter(|length| *length <= self.undecrypted.len())
            {
                let record = self.undecrypted.split_to(length);
                return Poll::Ready(self.decrypt(&record, &mut deliver));
            }
            ready!(self.poll_read(cx, |wire, bytes| {
                wire.undecrypted.extend_from_slice(bytes);
                Ok(())
            }))?;
        }
    }

    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        on_bytes: impl FnOnce(&mut Self, &[u8]) -> Result<(), WireError>,
    ) -> Poll<Result<(), WireError>> {
        with_buffer(|buffer| {
            let mut buffer = ReadBuf::new(buffer);
            ready!(Pin::new(&mut self.stream).poll_read(cx, &mut buffer))?;
            self.received += buffer.filled().len() as u64;
            if buffer.filled().is_empty() {
                return Poll::Ready(Err(WireError::Ended));
            }
            Poll::Ready(on_bytes(self, buffer.filled()))
        })
    }

    /// Decrypts bytes from the stream if necessary, and passes them to `deliver`.
    fn decrypt(&mut self, mut bytes: &[u8], deliver: &mut impl FnMut(&[u8])) -> Result<(), WireError> {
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

    /// Sends a whole batch. If this returns `Pending`, the next call sends the rest.
    pub(super) fn poll_send(&mut self, cx: &mut Context<'_>, batch: &mut Batch) -> Poll<()> {
        while !batch.is_empty()
            && let Some(tls) = self.tls.as_mut().filter(|_| !self.is_plain)
        {
            let mut slices = [IoSlice::new(&[]); PIECES];
            let count = batch.slices(&mut slices);
            // Discard the batch if the write fails. That happens only if TLS has failed, which the next read
            // reports.
            let written = tls.writer().write_vectored(&slices[..count]);
            batch.advance(written.unwrap_or(batch.len()));
        }
        while !self.is_write_closed
            && let Some(tls) = self.tls.as_mut().filter(|tls| tls.wants_write())
        {
            match tls.write_tls(&mut WriteAdapter { stream: &mut self.stream, cx: &mut *cx }) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Pending,
                written => {
                    self.record_write(written);
                }
            }
        }
        if self.is_plain {
            self.tls = None;
            while !batch.is_empty() && !self.is_write_closed {
                let mut slices = [IoSlice::new(&[]); PIECES];
                let count = batch.slices(&mut slices);
                let written = Pin::new(&mut self.stream).poll_write_vectored(cx, &slices[..count]);
                batch.advance(self.record_write(ready!(written)));
            }
        }
        if self.is_write_closed {
            batch.advance(batch.len());
        }
        Poll::Ready(())
    }

    /// Records the result of a write. If it failed or wrote nothing, the peer has stopped accepting data.
    fn record_write(&mut self, written: io::Result<usize>) -> usize {
        let written = written.unwrap_or(0);
        self.is_write_closed = written == 0;
        self.is_unflushed = true;
        self.sent += written as u64;
        written
    }

    /// Flushes any data buffered by the stream itself.
    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.is_unflushed && !self.is_write_closed {
            self.is_write_closed = ready!(Pin::new(&mut self.stream).poll_flush(cx)).is_err();
        }
        self.is_unflushed = false;
        Poll::Ready(())
    }

    /// Sends all pending data, and reads once.
    pub(super) async fn send_and_receive(&mut self, received: &mut BytesMut) -> Result<(), WireError> {
        poll_fn(|cx| {
            let sent = self.poll_send(cx, &mut Batch::default());
            // Go on to read even if the send or the flush is pending. The stream wakes this task to continue
            // them.
            let _may_wait = sent.is_pending() || self.poll_flush(cx).is_pending();
            let deliver = |bytes: &[u8]| received.extend_from_slice(bytes);
            if self.reads_single_records {
                self.poll_record(cx, deliver)
            } else {
                self.poll_receive(cx, deliver)
            }
        })
        .await
    }

    /// Sends the last batch, and waits for the peer to close the stream too. Closing it earlier could make
    /// the OS drop data in flight.
    pub(super) async fn close_gracefully(mut self, mut last: Batch) {
        let closing = async {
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
        let _either_way = timeout(CLOSE_TIMEOUT, closing).await;
    }
}

/// The length of the record at the front of `bytes`, if its header is complete.
fn record_length(bytes: &[u8]) -> Option<usize> {
    let [_kind, _, _, high, low] = *bytes.first_chunk::<5>()?;
    Some(5 + usize::from(u16::from_be_bytes([high, low])))
}

// === impl WriteAdapter ===

impl WriteAdapter<'_, '_> {
    fn pending_as_would_block(written: Poll<io::Result<usize>>) -> io::Result<usize> {
        match written {
            Poll::Ready(written) => written,
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }
}

impl io::Write for WriteAdapter<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Self::pending_as_would_block(Pin::new(&mut *self.stream).poll_write(self.cx, bytes))
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        Self::pending_as_would_block(Pin::new(&mut *self.stream).poll_write_vectored(self.cx, slices))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
