//! Flow control that keeps publishers from outrunning the slowest subscriber. Core NATS has none.

use std::cell::RefCell;

use anyhow::Result;
use tokio::sync::Semaphore;

use super::Load;

/// Maximum number of messages in flight to a subscriber.
const MESSAGES_MAX: usize = 32 << 10;
/// Maximum bytes in flight to the subscribers of one process, assuming that each gets a copy.
const BYTES_MAX: usize = 32 << 20;
/// Number of steps in a window. Subscribers report their progress after each step.
const STEPS: usize = 8;

/// Limits the number of messages that have not yet reached every subscriber.
pub(super) struct Window {
    permits: Semaphore,
    /// The number of messages in a step.
    step: usize,
    progress: RefCell<Progress>,
}

/// The number of steps that each reader has completed.
pub(super) struct Progress(Vec<usize>);

/// Returns the number of messages between a subscriber's reports.
pub(super) fn step(load: Load) -> usize {
    (BYTES_MAX / load.bytes / load.subscribers_each).min(MESSAGES_MAX) / STEPS
}

/// Returns the maximum number of messages in flight.
pub(super) fn size(load: Load) -> usize {
    step(load) * STEPS
}

// === impl Window, Progress ===

impl Window {
    pub(super) fn new(load: Load) -> Self {
        Self {
            permits: Semaphore::new(size(load)),
            step: step(load),
            progress: Progress::new(load.processes).into(),
        }
    }

    /// Waits for capacity for one message.
    pub(super) async fn take(&self) -> Result<()> {
        self.permits.acquire().await?.forget();
        Ok(())
    }

    /// Records that all subscribers of a process have completed more steps.
    pub(super) fn advance(&self, process: usize, steps: usize) {
        self.permits.add_permits(self.progress.borrow_mut().advance(process, steps) * self.step);
    }
}

impl Progress {
    pub(super) fn new(readers: usize) -> Self {
        Self(vec![0; readers])
    }

    /// Adds steps to a reader. Returns the number of steps by which the slowest reader advanced.
    pub(super) fn advance(&mut self, reader: usize, steps: usize) -> usize {
        let before = self.slowest();
        self.0[reader] += steps;
        self.slowest() - before
    }

    fn slowest(&self) -> usize {
        self.0.iter().copied().min().unwrap_or(0)
    }
}
