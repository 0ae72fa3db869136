//! Decides how many bytes of streams may be under way while calls use the same session.
//!
//! A ping behind the bytes of streams waits in the same queues as a call does. So the window grows while
//! pings come back nearly as fast as the fastest one, and shrinks otherwise.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// Streams are paced while calls follow each other within this time. Rarer calls would cost the streams
/// more than they gain.
const CALL_GAP_MAX: Duration = Duration::from_millis(10);
/// The smallest window, in bytes.
pub(super) const WINDOW_BYTES_MIN: u64 = 16 * 1024;
/// The largest window, in bytes. The window of a channel stops a stream long before.
const WINDOW_BYTES_MAX: u64 = 64 << 20;
/// After this many pings the window begins at its smallest size again, to measure the round trip without
/// streams.
const CYCLE_PINGS: u32 = 256;
/// The window keeps its smallest size for this many pings of a cycle.
const PROBE_PINGS: u32 = 8;
/// Streams are not paced on a longer path. There a full window adds about one round trip to a call, and
/// each cycle would cost the streams many round trips.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(2);
/// After a path was found long, pacing pauses for this many of its round trips.
const PAUSE_ROUND_TRIPS: u32 = 500;

/// The bytes that the streams of one session have written, and what the peer has confirmed.
#[derive(Debug, Default)]
pub(super) struct StreamWindow {
    /// How often calls had been seen at the last look.
    call_rounds: u64,
    /// When calls were last seen.
    called_at: Option<Instant>,
    /// Until when streams are paced.
    paced_until: Option<Instant>,
    /// Before this time, streams are not paced.
    paused_until: Option<Instant>,
    /// Positions in the bytes that were written while paced.
    written: u64,
    pinged: u64,
    confirmed: u64,
    /// The pings without an answer: their positions, and when they left.
    pings: VecDeque<(u64, Instant)>,
    cycle: Cycle,
}

#[derive(Clone, Copy, Debug)]
struct Cycle {
    window: u64,
    pings: u32,
    fastest: Duration,
}

/// What a stream may do now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Room {
    /// Write as it likes, without counting the bytes.
    Unpaced,
    /// Write this many bytes.
    Bytes(u64),
    /// Wait for an answer to a ping, until this time at most.
    NoneUntil(Instant),
}

impl StreamWindow {
    /// What a stream may do now. `call_rounds` grows whenever calls or their replies arrive.
    pub(super) fn room(&mut self, call_rounds: u64, now: Instant) -> Room {
        if std::mem::replace(&mut self.call_rounds, call_rounds) != call_rounds
            && self.called_at.replace(now).is_some_and(|before| now <= before + CALL_GAP_MAX)
        {
            self.paced_until = Some(now + CALL_GAP_MAX);
        }
        let is_paused = self.paused_until.is_some_and(|until| now < until);
        let Some(until) = self.paced_until.filter(|until| now < *until && !is_paused) else {
            return Room::Unpaced;
        };
        // Half a window at a time, so that the peer works on one half while the other one travels.
        let half = self.cycle.window / 2;
        if self.written - self.confirmed > half { Room::NoneUntil(until) } else { Room::Bytes(half) }
    }

    /// Counts bytes that were written while paced. Returns the number of a ping, if one is due.
    pub(super) fn wrote(&mut self, bytes: u64, now: Instant) -> Option<u64> {
        self.written += bytes;
        (self.written - self.pinged >= self.cycle.window / 2).then(|| self.ping(now))
    }

    /// Returns the number of a ping if a stream waits for bytes that no ping follows.
    pub(super) fn ping_if_none(&mut self, now: Instant) -> Option<u64> {
        self.pings.is_empty().then(|| self.ping(now))
    }

    fn ping(&mut self, now: Instant) -> u64 {
        self.pinged = self.written;
        self.pings.push_back((self.pinged, now));
        self.pinged
    }

    /// Takes the answer to a ping. Answers to other pings than the oldest one are ignored.
    pub(super) fn answered(&mut self, number: u64, now: Instant) {
        let Some((position, sent_at)) = self.pings.pop_front_if(|(position, _)| *position == number) else {
            return;
        };
        self.confirmed = position;
        self.cycle.add(now.saturating_duration_since(sent_at));
        let Cycle { pings, fastest, .. } = self.cycle;
        let is_long = pings == PROBE_PINGS && fastest > ROUND_TRIP_MAX;
        if is_long {
            self.paused_until = Some(now + fastest.saturating_mul(PAUSE_ROUND_TRIPS));
        }
        if is_long || pings == CYCLE_PINGS {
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
