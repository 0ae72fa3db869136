//! Paces a session's streams, so that they do not fill the network queues and delay calls.
//!
//! A stream written as fast as flow control allows keeps a whole window of bytes in the peer's socket, and
//! each call waits behind them for milliseconds. Priorities do not help, because they only order unsent data.
//! So while calls are frequent, a stream writes a small amount, sends a ping on the control channel, and
//! waits for the pong. Without calls, streams are not paced.

mod window;

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;
use qmesh_transport::{ChannelWriter, WriteError};
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use self::window::{StreamWindow, WriteAllowance};
use crate::wire::{control, messages::control::Kind, outbox::Outbox};

/// Writes of at most this many bytes never wait: they delay a call no more than another call does.
const FREE_BYTES_MAX: usize = 4096;
/// Bytes that an unpaced stream writes before it checks again for calls.
const CHECK_BYTES: usize = 128 * 1024;
/// Maximum later calls that attachments can excuse.
const EXCUSED_CALLS_MAX: u64 = 64;

/// The pacer for all streams that this node sends on one session.
#[derive(Debug)]
pub(crate) struct StreamPace {
    /// The outbox of the session's control channel.
    control: Arc<Outbox>,
    /// Incremented whenever calls or replies arrive.
    call_arrivals: AtomicU64,
    /// The number of next arrivals that do not count.
    excused_calls: AtomicU64,
    window: Mutex<StreamWindow>,
    /// Notified when the peer has answered a ping.
    answered: Notify,
    /// FIFO queue for streams that are waiting for capacity, so that a busy stream cannot starve the others.
    queue: tokio::sync::Mutex<()>,
}

/// The part of `bytes` that is being written. Dropping it removes the written prefix from `bytes`.
pub(super) struct Slice<'a> {
    bytes: &'a mut Bytes,
    length: usize,
    pub(super) unwritten: Bytes,
}

impl StreamPace {
    pub(crate) fn new(control: Arc<Outbox>) -> Self {
        Self {
            control,
            call_arrivals: AtomicU64::new(0),
            excused_calls: AtomicU64::new(0),
            window: Mutex::default(),
            answered: Notify::new(),
            queue: tokio::sync::Mutex::new(()),
        }
    }

    /// Records that calls or replies have arrived.
    #[inline]
    pub(crate) fn record_call_arrival(&self) {
        if self.excused_calls.try_update(Relaxed, Relaxed, |calls| calls.checked_sub(1)).is_err() {
            self.call_arrivals.fetch_add(1, Relaxed);
        }
    }

    /// Records that a call has brought a stream, so that pacing would only have delayed it. That shows only after its
    /// arrival, so the next arrival is left out in its place.
    pub(crate) fn record_attachment(&self) {
        let more = |calls| (calls < EXCUSED_CALLS_MAX).then_some(calls + 1);
        let _at_maximum = self.excused_calls.try_update(Relaxed, Relaxed, more);
    }

    /// Handles the peer's pong.
    pub(crate) fn handle_pong(&self, number: u64) {
        self.window.lock().answered(number, Instant::now());
        self.answered.notify_waiters();
    }

    /// Writes bytes of a stream, leaving the unwritten remainder in `bytes`.
    ///
    /// # Errors
    /// Same as [`ChannelWriter::write`].
    ///
    /// # Cancel safety
    /// Same as [`ChannelWriter::write`].
    pub(crate) async fn write(
        &self,
        writer: &mut ChannelWriter,
        bytes: &mut Bytes,
    ) -> Result<(), WriteError> {
        if bytes.len() <= FREE_BYTES_MAX {
            return writer.write(bytes).await;
        }
        while !bytes.is_empty() {
            let allowance = self.wait_for_allowance().await;
            let length = allowance.unwrap_or(CHECK_BYTES).min(bytes.len());
            let mut slice = Slice::new(bytes, length);
            writer.write(&mut slice.unwritten).await?;
            if allowance.is_some() {
                let mut window = self.window.lock();
                self.ping(window.wrote(length as u64, Instant::now()));
            }
        }
        Ok(())
    }

    /// How many bytes may be written. `None` if streams are not paced.
    async fn wait_for_allowance(&self) -> Option<usize> {
        let _first_in_queue = self.queue.lock().await;
        loop {
            // Register before checking, so that a pong in between is not missed.
            let answered = pin!(self.answered.notified());
            let until = {
                let (mut window, now) = (self.window.lock(), Instant::now());
                match window.allowance(self.call_arrivals.load(Relaxed), now) {
                    WriteAllowance::Unpaced => return None,
                    WriteAllowance::Bytes(bytes) => {
                        return Some(usize::try_from(bytes).unwrap_or(usize::MAX));
                    }
                    WriteAllowance::WaitUntil(until) => {
                        self.ping(window.ping_if_none(now));
                        until
                    }
                }
            };
            let _either_way = timeout_at(until, answered).await;
        }
    }

    /// Sends a ping with this number, if any. The caller holds the window's lock, so that pings leave in the
    /// order of their numbers.
    fn ping(&self, number: Option<u64>) {
        if let Some(number) = number {
            control::send(&self.control, Kind::Ping(number));
        }
    }
}

impl<'a> Slice<'a> {
    pub(super) fn new(bytes: &'a mut Bytes, length: usize) -> Self {
        Self { unwritten: bytes.slice(..length), length, bytes }
    }
}

impl Drop for Slice<'_> {
    fn drop(&mut self) {
        self.bytes.advance(self.length - self.unwritten.len());
    }
}
