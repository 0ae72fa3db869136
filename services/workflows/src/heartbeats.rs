//! The heartbeats of a long attempt, and the checkpoint that they leave for the next one.

use std::{future::pending, panic::AssertUnwindSafe, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until},
};

use crate::operation::Operation;

/// Maximum size of a checkpoint.
pub(crate) const CHECKPOINT_BYTES_MAX: usize = 16 << 10;
/// The minimum time between two commits of a step's checkpoint.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// An attempt that still makes progress after this time did not cause the earlier crashes.
const STABLE_AFTER: Duration = Duration::from_mins(1);

#[derive(Debug)]
pub(crate) struct Heartbeats {
    /// The time of the latest one, and the latest checkpoint. Each update is one assignment.
    latest: AssertUnwindSafe<Mutex<(Instant, Option<Bytes>)>>,
    changed: Notify,
}

impl Heartbeats {
    pub(crate) fn new(checkpoint: Option<Bytes>) -> Self {
        Self { latest: AssertUnwindSafe(Mutex::new((Instant::now(), checkpoint))), changed: Notify::new() }
    }

    pub(crate) fn beat(&self, checkpoint: Bytes) {
        *self.latest.lock() = (Instant::now(), Some(checkpoint));
        self.changed.notify_one();
    }

    pub(crate) fn checkpoint(&self) -> Option<Bytes> {
        self.latest.lock().1.clone()
    }

    /// Resolves with the limit once there has been no heartbeat for that long.
    pub(crate) async fn missed(&self, limit: Option<Duration>) -> Duration {
        loop {
            let latest = self.latest.lock().0;
            match limit.and_then(|limit| Some((limit, latest.checked_add(limit)?))) {
                Some((limit, due)) if due <= Instant::now() => return limit,
                Some((_, due)) => sleep_until(due).await,
                None => pending().await,
            }
        }
    }
}

impl Operation<'_> {
    pub(crate) async fn store_checkpoints(self, heartbeats: &Heartbeats) -> ! {
        let began = Instant::now();
        loop {
            heartbeats.changed.notified().await;
            if self.store_checkpoint(heartbeats) && began.elapsed() >= STABLE_AFTER {
                self.update(|entry| (entry.crashes, entry.isolated_crashes) = (0, 0));
            }
            sleep(CHECKPOINT_INTERVAL).await;
        }
    }

    /// Returns whether the checkpoint has changed.
    pub(crate) fn store_checkpoint(self, heartbeats: &Heartbeats) -> bool {
        let checkpoint = heartbeats.checkpoint();
        let is_new = self.read(|entry| entry.checkpoint != checkpoint);
        if is_new {
            self.update(|entry| entry.checkpoint = checkpoint);
        }
        is_new
    }
}
