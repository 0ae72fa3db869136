//! The server's end of a connection, which announces the limit on streams in h2's place.

use std::{
    collections::BTreeSet,
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{
    frames::{self, Frames},
    load::Load,
};
use crate::budget::{Account, Exhausted, Reservation};

/// The first bytes of an HTTP/2 client.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Memory reserved for each stream beyond the limit.
const STREAM_BYTES: usize = 4 << 10;
/// The announced value changes in steps of the limit divided by this number.
const STEP_DIVISOR: usize = 4;

/// A stream that keeps an HTTP/2 client informed of its limit. Other protocols pass unchanged.
/// See [`Ticket::announce_on`](crate::admission::Ticket::announce_on).
#[derive(Debug)]
pub struct Announcer<S> {
    stream: S,
    /// `None` if there is nothing to announce.
    state: Option<Box<State>>,
}

#[derive(Debug)]
struct State {
    limit: usize,
    load: Arc<Load>,
    preface_left: &'static [u8],
    received: Frames,
    sent: Frames,
    /// The streams whose response is not completely written.
    open: BTreeSet<u32>,
    last_opened: u32,
    /// The rest of an announcement.
    unsent: Vec<u8>,
    /// Whether the client owes an acknowledgement that h2 does not expect.
    is_unacknowledged: bool,
    memory: Reservation,
}

impl<S> Announcer<S> {
    pub(crate) fn new(stream: S, limit: usize, load: Arc<Load>, account: Account) -> Self {
        let state = State {
            limit,
            load,
            preface_left: PREFACE,
            received: Frames::default(),
            sent: Frames::default(),
            open: BTreeSet::new(),
            last_opened: 0,
            unsent: frames::announcement(limit),
            is_unacknowledged: true,
            memory: account.lasting().into_reservation(),
        };
        Self { stream, state: Some(Box::new(state)) }
    }

    pub(crate) const fn silent(stream: S) -> Self {
        Self { stream, state: None }
    }
}

impl<S: AsyncWrite + Unpin> Announcer<S> {
    /// Writes the announcement that is due, if any.
    fn poll_announce(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A server that answers before the end of the preface does not speak HTTP/2.
        self.state.take_if(|state| !state.preface_left.is_empty());
        let Some(state) = &mut self.state else { return Poll::Ready(Ok(())) };
        state.load.announcer.register(cx.waker());
        state.follow_load();
        while !state.unsent.is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &state.unsent))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            state.unsent.drain(..written);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Announcer<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        let data = &mut buffer.filled_mut()[start..];
        self.state.take_if(|state| !state.may_be_http2(data));
        let noted = self.state.as_mut().map_or(Ok(()), |state| state.note_received(data));
        Poll::Ready(noted.map_err(io::Error::other))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Announcer<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_announce(cx))?;
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, data))?;
        if let Some(state) = &mut self.state {
            state.note_sent(&[IoSlice::new(data)], written);
        }
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_announce(cx))?;
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, slices))?;
        if let Some(state) = &mut self.state {
            state.note_sent(slices, written);
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// h2 flushes whenever its connection is polled.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_announce(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

// === impl State ===

impl State {
    fn may_be_http2(&self, data: &[u8]) -> bool {
        self.preface_left.iter().zip(data).all(|(expected, byte)| expected == byte)
    }

    /// Follows the client's frames, and hides the acknowledgement of an announcement from h2.
    fn note_received(&mut self, data: &mut [u8]) -> Result<(), Exhausted> {
        self.load.received_bytes.fetch_add(data.len() as u64, Relaxed);
        let mut position = self.preface_left.len().min(data.len());
        self.preface_left = &self.preface_left[position..];
        while position < data.len() {
            let step = self.received.advance(&data[position..]);
            if let Some(offset) = step.acknowledgement_at
                && std::mem::take(&mut self.is_unacknowledged)
            {
                data[position + offset] = frames::IGNORED;
            }
            position += step.bytes;
            let Some(header) = step.header else { continue };
            if header.is_reset() {
                self.open.remove(&header.stream);
            } else if header.has_fields() && header.stream > self.last_opened {
                self.last_opened = header.stream;
                self.open.insert(header.stream);
            }
        }
        self.reserve(self.load.extra.load(Relaxed))
    }

    fn note_sent(&mut self, slices: &[IoSlice<'_>], mut written: usize) {
        for slice in slices {
            let mut data = &slice[..written.min(slice.len())];
            written -= data.len();
            while !data.is_empty() {
                let step = self.sent.advance(data);
                if let Some(header) = step.header.filter(|header| header.is_last()) {
                    self.open.remove(&header.stream);
                }
                data = &data[step.bytes..];
            }
        }
    }

    /// Prepares an announcement if the number of waiting requests has changed by a step.
    fn follow_load(&mut self) {
        if self.is_unacknowledged || !self.unsent.is_empty() || !self.sent.is_between_frames() {
            return;
        }
        let waiting = self.load.waiting.load(Relaxed);
        let has_changed =
            waiting.abs_diff(self.load.extra.load(Relaxed)) >= self.limit.div_ceil(STEP_DIVISOR);
        // The budget reports a shortage, during which the former value stays.
        if has_changed && self.reserve(waiting).is_ok() {
            self.load.extra.store(waiting, Relaxed);
            self.load.extra_peak.fetch_max(waiting, Relaxed);
            self.unsent = frames::announcement(self.limit + waiting);
            self.is_unacknowledged = true;
        }
    }

    /// Reserves memory for `extra` streams, or for those that a client has opened before it knew its limit, or despite it.
    fn reserve(&mut self, extra: usize) -> Result<(), Exhausted> {
        let unannounced = self.open.len().saturating_sub(2 * self.limit);
        self.memory.resize(extra.max(unannounced) * STREAM_BYTES)
    }
}
