//! Decides how many stream bytes may be in flight while calls use the same session.
//!
//! A ping sent after stream bytes waits in the same queues as a call. The window grows while the pings'
//! round-trip times stay close to the minimum, and shrinks otherwise.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// Streams are paced while calls are at most this far apart. For rarer calls, pacing would slow the streams
/// more than it helps the calls.
const CALL_GAP_MAX: Duration = Duration::from_millis(10);
/// The smallest window, in bytes.
pub(super) const WINDOW_BYTES_MIN: u64 = 16 * 1024;
/// Maximum window in bytes. A channel's own window limits a stream well before this.
const WINDOW_BYTES_MAX: u64 = 64 << 20;
/// Length of a measurement cycle. After this many pings, the window resets to its minimum to measure the
/// round-trip time without stream traffic.
const CYCLE_PINGS: u32 = 256;
/// The window stays at its minimum for this many pings at the start of a cycle.
const PROBE_PINGS: u32 = 8;
/// Streams are not paced on paths with a longer round-trip time. There, a full window adds only about one
/// round trip to a call, and each cycle would delay the streams by many round trips.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(2);
/// After a path exceeds [`ROUND_TRIP_MAX`], pacing is suspended for this many round trips.
const PAUSE_ROUND_TRIPS: u32 = 500;

/// The bytes that a session's streams have written, and the bytes that the peer has confirmed.
#[derive(Debug, Default)]
pub(super) struct StreamWindow {
    /// The session's count of call arrivals at the last check.
    call_arrivals: u64,
    /// When calls or replies were last seen to arrive.
    last_call_at: Option<Instant>,
    /// Streams are paced until this time, unless further calls extend it.
    paced_until: Option<Instant>,
    /// Pacing is suspended until this time, because the path's round-trip time is too long.
    suspended_until: Option<Instant>,
    /// Offsets in the paced bytes: written so far, covered by a ping, and confirmed by a pong.
    written: u64,
    pinged: u64,
    confirmed: u64,
    /// The unanswered pings, each with its number and send time. A ping's number is the value of `written`
    /// when the ping was sent.
    pings: VecDeque<(u64, Instant)>,
    cycle: Cycle,
}

/// The state of the current measurement cycle.
#[derive(Clone, Copy, Debug)]
struct Cycle {
    /// The current window in bytes.
    window: u64,
    /// The number of pings answered in this cycle.
    pings: u32,
    /// The shortest round-trip time in this cycle.
    fastest: Duration,
}

/// A stream's current write allowance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteAllowance {
    /// Write freely, without counting the bytes.
    Unpaced,
    /// Write this many bytes.
    Bytes(u64),
    /// Wait for a pong, but no longer than until this time.
    WaitUntil(Instant),
}

impl StreamWindow {
    /// Returns a stream's current allowance. `call_arrivals` increases whenever calls or replies arrive.
    pub(super) fn allowance(&mut self, call_arrivals: u64, now: Instant) -> WriteAllowance {
        if std::mem::replace(&mut self.call_arrivals, call_arrivals) != call_arrivals
            && self.last_call_at.replace(now).is_some_and(|before| now <= before + CALL_GAP_MAX)
        {
            self.paced_until = Some(now + CALL_GAP_MAX);
        }
        let is_suspended = self.suspended_until.is_some_and(|until| now < until);
        let Some(until) = self.paced_until.filter(|until| now < *until && !is_suspended) else {
            return WriteAllowance::Unpaced;
        };
        // Grant half a window at a time, so that the peer processes one half while the other is in transit.
        let half = self.cycle.window / 2;
        if self.written - self.confirmed > half {
            WriteAllowance::WaitUntil(until)
        } else {
            WriteAllowance::Bytes(half)
        }
    }

    /// Counts bytes that were written while paced. Returns the number of a ping, if one is due.
    pub(super) fn wrote(&mut self, bytes: u64, now: Instant) -> Option<u64> {
        self.written += bytes;
        (self.written - self.pinged >= self.cycle.window / 2).then(|| self.ping(now))
    }

    /// If no ping is outstanding, records a new ping and returns its number. Called when a stream has to
    /// wait, so that a pong will wake it.
    pub(super) fn ping_if_none(&mut self, now: Instant) -> Option<u64> {
        self.pings.is_empty().then(|| self.ping(now))
    }

    fn ping(&mut self, now: Instant) -> u64 {
        self.pinged = self.written;
        self.pings.push_back((self.pinged, now));
        self.pinged
    }

    /// Handles a pong. Only the pong for the oldest ping counts.
    pub(super) fn answered(&mut self, number: u64, now: Instant) {
        let Some((position, sent_at)) = self.pings.pop_front_if(|(position, _)| *position == number) else {
            return;
        };
        self.confirmed = position;
        self.cycle.add(now.saturating_duration_since(sent_at));
        let Cycle { pings, fastest, .. } = self.cycle;
        let is_high_latency = pings == PROBE_PINGS && fastest > ROUND_TRIP_MAX;
        if is_high_latency {
            self.suspended_until = Some(now + fastest.saturating_mul(PAUSE_ROUND_TRIPS));
        }
        if is_high_latency || pings == CYCLE_PINGS {
            self.cycle = Cycle::default();
        }
    }
}

// === impl Cycle ===

impl Cycle {
    fn add(&mut self, round_trip: Duration) {
        self.pings += 1;
        self.fastest = self.fastest.min(round_trip);
        if self.pings <= PROBE_PINGS {
            return;
        }
        let step = self.window / 8;
        let is_quick = round_trip <= self.fastest + self.fastest / 2;
        let window = if is_quick { self.window + step } else { self.window - step };
        self.window = window.clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
    }
}

impl Default for Cycle {
    fn default() -> Self {
        Self { window: WINDOW_BYTES_MIN, pings: 0, fastest: Duration::MAX }
    }
}

#[cfg(test)]
mod tests;
