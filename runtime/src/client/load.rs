//! How busy an endpoint on another node is, as far as this node knows.

use std::{
    sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use tokio::time::Instant;

/// After this many picks of other endpoints, the remembered queue time of this endpoint is halved.
const PASSED_OVER_MAX: u32 = 8;
/// A call that is answered within this time is *quick*.
pub(super) const QUICK_CALL_MAX: Duration = Duration::from_millis(1);

/// The load of an endpoint: this node's unanswered calls, times how long calls wait in the
/// endpoint's queue.
#[derive(Debug, Default)]
pub(crate) struct Load {
    pub(super) in_flight: AtomicU32,
    /// How long the last answered call waited in the queue: log2 of microseconds.
    queue_age: AtomicU32,
    /// How often another endpoint was picked.
    passed_over: AtomicU32,
    /// The methods whose last calls were quick: a bit for each of the first 64.
    quick_methods: AtomicU64,
}

/// Which methods were answered quickly in one read, and which were not. Each has a bit.
#[derive(Debug)]
pub(super) struct ReplyTimes {
    /// A call that was sent after this time is quick.
    quick_since: Option<Instant>,
    quick: u64,
    slow: u64,
}

/// The bit of a method, or 0 for a method after the first 64.
#[inline]
fn bit(method: usize) -> u64 {
    u32::try_from(method).ok().and_then(|method| 1_u64.checked_shl(method)).unwrap_or(0)
}

impl ReplyTimes {
    /// For replies that arrive `now`.
    pub(super) fn at(now: Instant) -> Self {
        Self { quick_since: now.checked_sub(QUICK_CALL_MAX), quick: 0, slow: 0 }
    }

    #[inline]
    pub(super) fn add(&mut self, method: usize, sent_at: Instant) {
        let is_quick = self.quick_since.is_none_or(|since| sent_at > since);
        *if is_quick { &mut self.quick } else { &mut self.slow } |= bit(method);
    }
}

impl Load {
    /// Notes how long calls have taken. One slow call outweighs the quick calls of its method.
    pub(super) fn add_times(&self, times: &ReplyTimes) {
        // An endpoint has one channel that takes calls, and so one task that writes this.
        self.quick_methods.store((self.quick_methods.load(Relaxed) | times.quick) & !times.slow, Relaxed);
    }

    /// Notes that calls got no answer in time. No method is quick until it is answered again.
    pub(super) fn forget_times(&self) {
        self.quick_methods.store(0, Relaxed);
    }

    /// Whether the last calls of this method were quick.
    #[inline]
    pub(super) fn is_quick(&self, method: usize) -> bool {
        self.quick_methods.load(Relaxed) & bit(method) != 0
    }

    pub(super) fn replied(&self, age: u8) {
        self.queue_age.store(age.into(), Relaxed);
    }

    /// Notes that another endpoint was picked. An endpoint that is never picked sends no replies,
    /// so its last queue time has to fade: one slow moment would exclude the endpoint for ever.
    pub(crate) fn passed_over(&self) {
        if self.passed_over.fetch_add(1, Relaxed) % PASSED_OVER_MAX == PASSED_OVER_MAX - 1 {
            // A reply at the same moment is newer, and may overwrite this.
            self.queue_age.store(self.queue_age.load(Relaxed).saturating_sub(1), Relaxed);
        }
    }

    /// The lowest score is the best.
    #[inline]
    pub(crate) fn score(&self) -> u64 {
        let age = self.queue_age.load(Relaxed).min(40);
        u64::from(self.in_flight.load(Relaxed) + 1) << age
    }
}
