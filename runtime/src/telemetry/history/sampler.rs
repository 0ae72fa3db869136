//! Counts calls exactly, and picks a sample of them without reading the clock.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::random::Random;

/// The calls of the current slot.
#[derive(Debug, Default)]
pub(super) struct Sampler {
    calls: AtomicU64,
    /// The count at which the next sample is due.
    next: AtomicU64,
    /// The count at the last sample.
    last: AtomicU64,
    /// The samples of all slots, which seed the gaps.
    draws: AtomicU64,
}

impl Sampler {
    /// Counts a call. If this returns `false`, the caller must [`draw`](Self::draw).
    #[inline]
    pub(super) fn skips(&self) -> bool {
        self.calls.fetch_add(1, Relaxed) < self.next.load(Relaxed)
    }

    /// Counts calls that cannot be sampled.
    pub(super) fn add(&self, calls: u64) {
        self.calls.fetch_add(calls, Relaxed);
    }

    /// Schedules the next sample, and returns the number of calls that this one stands for. The gaps are random,
    /// so that a periodic load is represented evenly. `mean_gap` returns their mean for the count so far.
    pub(super) fn draw(&self, mean_gap: fn(u64) -> u64) -> u64 {
        let calls = self.calls();
        let random = Random::seeded(self.draws.fetch_add(1, Relaxed)).next();
        let gap = random % (2 * mean_gap(calls) + 1);
        self.next.store(calls + gap, Relaxed);
        calls.saturating_sub(self.last.swap(calls, Relaxed)).max(1)
    }

    pub(super) fn calls(&self) -> u64 {
        self.calls.load(Relaxed)
    }

    /// Starts a new slot, and returns the calls of the last one.
    pub(super) fn restart(&self) -> u64 {
        let calls = self.calls.swap(0, Relaxed);
        self.next.store(0, Relaxed);
        self.last.store(0, Relaxed);
        calls
    }
}
