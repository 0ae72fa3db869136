//! The time that a document's updates take. Their size does not predict it: concurrent insertions at one position
//! take quadratic time.

use std::time::Duration;

use tokio::time::Instant;

/// A log is compacted when it takes this long to replay, plus [`REPLAY_PER_SNAPSHOT`] times its snapshot's time.
const REPLAY_MAX: Duration = Duration::from_millis(500);
/// Bounds the share of time that such compactions take.
const REPLAY_PER_SNAPSHOT: u32 = 4;
/// The time per update that does not count, so that the log of ordinary typing is compacted by its weight alone.
const UPDATE_ALLOWANCE: Duration = Duration::from_millis(2);
/// After an update that took longer, the next one is applied on a blocking thread.
const INLINE_TIME_MAX: Duration = Duration::from_millis(5);

pub(super) struct Cost {
    /// The time to load the snapshot, or to make it.
    pub(super) snapshot: Duration,
    /// The time of all updates since then, less their allowance.
    pub(super) log: Duration,
    pub(super) last_update: Duration,
}

impl Cost {
    pub(super) fn log_last_update(&mut self) {
        self.log = (self.log + self.last_update).saturating_sub(UPDATE_ALLOWANCE);
    }

    pub(super) fn is_log_slow(&self) -> bool {
        self.log > REPLAY_MAX + self.snapshot * REPLAY_PER_SNAPSHOT
    }

    pub(super) fn was_update_slow(&self) -> bool {
        self.last_update > INLINE_TIME_MAX
    }
}

/// Uses tokio's clock, so that simulations stay deterministic.
pub(super) fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let started = Instant::now();
    (work(), started.elapsed())
}
