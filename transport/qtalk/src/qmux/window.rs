//! Flow control: how much the peer may send, and how much this side may send.

use std::{ops::RangeInclusive, time::Duration};

use super::Violation;
use crate::Config;

/// The packet sizes that a peer may advertise.
pub(super) const PACKET_SIZES: RangeInclusive<u32> = 9..=1 << 31;
/// Maximum DATA size in either direction, regardless of what is advertised. Longer writes are split.
const PACKET_BYTES_MAX: u32 = 16 << 20;
/// The window that each channel has in addition to its share of the pool.
const PER_CHANNEL_WINDOW_BYTES: u32 = 8 << 10;
/// How long a write waits for a window large enough for all of it. The write is then split, unless the peer's
/// initial window was [`JS_WINDOW_BYTES`].
const WHOLE_WAIT_MAX: Duration = Duration::from_secs(1);
/// The initial window of qtalk-js, which cannot read an RPC frame that is split across DATA messages.
const JS_WINDOW_BYTES: u32 = 1 << 30;

/// The bytes that the receive windows of a session share.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Pool {
    total: u32,
    free: u32,
    /// The window that each channel has without borrowing from the pool.
    per_channel: u32,
    window_max: u32,
    packet_max: u32,
}

/// The receive window of one channel. `size` is the sum of `available`, `unread`, and the bytes that were
/// read but not yet credited to the peer.
#[derive(Debug)]
pub(super) struct ReceiveWindow {
    size: u32,
    packet_max: u32,
    /// Bytes that the peer may still send.
    available: u32,
    /// Bytes that DATA headers have announced and the application has not read, whether they have arrived or
    /// not.
    unread: u32,
    /// Whether the peer may have split a write. qtalk-js then waits for WINDOW_ADJUST, even if it has window
    /// left.
    peer_may_be_waiting: bool,
}

/// The send window of one channel.
#[derive(Debug, Default)]
pub(super) struct SendWindow {
    /// The window size that the peer advertised in OPEN or OPEN_CONFIRMATION.
    initial: u32,
    packet_max: u32,
    available: u32,
    /// Set once a write has been blocked too long. Later writes are split instead of waiting.
    always_splits: bool,
}

// === impl Pool ===

impl Pool {
    pub(super) fn new(config: &Config) -> Self {
        let window_max = config.window_bytes_max.max(2 * PACKET_SIZES.start());
        Self {
            total: config.shared_window_bytes,
            free: config.shared_window_bytes,
            per_channel: PER_CHANNEL_WINDOW_BYTES.min(window_max),
            window_max,
            packet_max: config.packet_bytes_max.clamp(*PACKET_SIZES.start(), PACKET_BYTES_MAX),
        }
    }

    pub(super) const fn packet_max(&self) -> u32 {
        self.packet_max
    }

    /// Allocates the window of a new channel. `others` is the number of existing channels. A granted window
    /// cannot be revoked, so the nth channel gets only 1/n of the first channel's share. Idle channels
    /// therefore never exhaust the pool.
    pub(super) fn allocate(&mut self, others: usize) -> ReceiveWindow {
        let rank = u32::try_from(others + 1).unwrap_or(u32::MAX);
        let wanted = (self.total / 16 / rank).clamp(self.per_channel, self.window_max);
        let size = self.per_channel + self.take(wanted - self.per_channel);
        // Limit packets to half the window. This side sends WINDOW_ADJUST at the latest when half the window
        // has been read, so a peer that waits until a full packet fits cannot deadlock.
        let packet_max = self.packet_max.min(size / 2);
        ReceiveWindow { size, packet_max, available: size, unread: 0, peer_may_be_waiting: false }
    }

    pub(super) const fn reclaim(&mut self, window: &ReceiveWindow) {
        self.free += window.size - self.per_channel;
    }

    fn take(&mut self, wanted: u32) -> u32 {
        let taken = wanted.min(self.free);
        self.free -= taken;
        taken
    }
}

// === impl ReceiveWindow ===

impl ReceiveWindow {
    pub(super) const fn size(&self) -> u32 {
        self.size
    }

    pub(super) const fn packet_max(&self) -> u32 {
        self.packet_max
    }

    /// Checks the length in a DATA header and charges it to the window, before any of the payload is stored.
    pub(super) const fn charge(&mut self, length: u32) -> Result<(), Violation> {
        if length > self.packet_max {
            return Err(Violation::PacketExceeded { length, packet_max: self.packet_max });
        }
        if length > self.available {
            return Err(Violation::WindowExceeded { length, window: self.available });
        }
        self.available -= length;
        self.unread += length;
        self.peer_may_be_waiting |= length == self.packet_max || self.available == 0;
        Ok(())
    }

    pub(super) fn consume(&mut self, bytes: usize) {
        self.unread -= u32::try_from(bytes).expect("only announced bytes are read");
    }

    /// Returns the bytes that were read but not yet credited to the peer.
    pub(super) const fn uncredited(&self) -> u32 {
        self.size - self.available - self.unread
    }

    /// Whether WINDOW_ADJUST should be sent now, because the peer may be waiting for the uncredited bytes.
    pub(super) const fn needs_adjust(&self) -> bool {
        self.uncredited() >= self.size / 2
            || (self.peer_may_be_waiting && self.unread == 0 && self.uncredited() > 0)
    }

    /// Returns the increment for WINDOW_ADJUST, and grows the window if it was limiting the peer.
    pub(super) fn refill(&mut self, pool: &mut Pool) -> u32 {
        if self.needs_adjust() {
            let wanted = (pool.free / 8).min(pool.window_max);
            self.size += pool.take(wanted.saturating_sub(self.size));
        }
        let bytes = self.uncredited();
        self.available += bytes;
        self.peer_may_be_waiting &= self.unread > 0;
        bytes
    }
}

// === impl SendWindow ===

impl SendWindow {
    /// Applies the sizes from the peer's OPEN or OPEN_CONFIRMATION.
    pub(super) fn init(&mut self, window: u32, packet_max: u32) -> Result<(), Violation> {
        self.initial = window;
        self.packet_max = packet_max.min(PACKET_BYTES_MAX);
        self.add(window)
    }

    pub(super) fn add(&mut self, bytes: u32) -> Result<(), Violation> {
        self.available = self.available.checked_add(bytes).ok_or(Violation::WindowOverflow)?;
        Ok(())
    }

    /// Whether a write should wait until it fits in one DATA message.
    pub(super) fn should_send_unsplit(&self, bytes: usize) -> bool {
        !self.always_splits && bytes <= self.packet_max.min(self.initial) as usize
    }

    /// Returns the length of the next DATA message for `bytes` of unsent data, or 0 if it must wait.
    pub(super) fn next_data_length(&self, bytes: usize, must_not_split: bool) -> u32 {
        let length = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.packet_max);
        if must_not_split && !self.always_splits && length > self.available {
            0
        } else {
            length.min(self.available)
        }
    }

    /// Returns the length of the next DATA message for a writer that buffers the rest itself. Such a write
    /// waits for a window that fits all of it only if the peer is qtalk-js.
    pub(super) fn next_data_length_unbuffered(&self, bytes: usize) -> usize {
        self.next_data_length(bytes, self.initial >= JS_WINDOW_BYTES && self.should_send_unsplit(bytes))
            as usize
    }

    pub(super) const fn spend(&mut self, length: u32) {
        self.available -= length;
    }

    /// Records how long a write has been blocked. A peer may withhold credit until its window is exhausted,
    /// so the write is eventually split. Writes to qtalk-js are exempt, because the window of qtalk-js is
    /// large enough for 64 packets of the maximum size.
    pub(super) fn record_wait(&mut self, time: Duration) {
        self.always_splits |= time >= WHOLE_WAIT_MAX && self.available > 0 && self.initial < JS_WINDOW_BYTES;
    }
}
