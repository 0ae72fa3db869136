//! Keeps publishers from running away from the slowest subscriber, which core NATS does not do.

use std::cell::RefCell;

use anyhow::Result;
use tokio::sync::Semaphore;

use super::Load;

/// The most messages on their way to a subscriber.
const MESSAGES_MAX: usize = 32 << 10;
/// The most bytes on their way to the subscribers of one process, if each gets a copy.
const BYTES_MAX: usize = 32 << 20;
/// Subscribers report this often for each window.
const STEPS: usize = 8;

/// The room for messages that some subscriber does not have yet.
pub(super) struct Window {
    room: Semaphore,
    step: usize,
    progress: RefCell<Progress>,
}

/// How many steps each of several readers has done.
pub(super) struct Progress(Vec<usize>);

/// After how many messages a subscriber reports.
pub(super) fn step(load: Load) -> usize {
    (BYTES_MAX / load.bytes / load.subscribers_each).min(MESSAGES_MAX) / STEPS
}

/// How many messages may be on their way.
pub(super) fn size(load: Load) -> usize {
    step(load) * STEPS
}

// === impl Window, Progress ===

impl Window {
    pub(super) fn new(load: Load) -> Self {
        Self {
            room: Semaphore::new(size(load)),
            step: step(load),
            progress: Progress::new(load.processes).into(),
        }
    }

    /// Waits for room for one message.
    pub(super) async fn take(&self) -> Result<()> {
        self.room.acquire().await?.forget();
        Ok(())
    }

    /// Notes that all subscribers of a process have done further steps.
    pub(super) fn advance(&self, process: usize, steps: usize) {
        self.room.add_permits(self.progress.borrow_mut().advance(process, steps) * self.step);
    }
}

impl Progress {
    pub(super) fn new(readers: usize) -> Self {
        Self(vec![0; readers])
    }

    /// Adds steps of a reader. Returns by how many steps the slowest reader is further than before.
    pub(super) fn advance(&mut self, reader: usize, steps: usize) -> usize {
        let before = self.slowest();
        self.0[reader] += steps;
        self.slowest() - before
    }

    fn slowest(&self) -> usize {
        self.0.iter().copied().min().unwrap_or(0)
    }
}
