//! Measures how long the machine paused this process. A test with a real-time limit subtracts these pauses,
//! so that it fails only on delays caused by the mesh.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use crate::{millis, spawn};

/// How long the task sleeps each time.
const SAMPLE_INTERVAL: Duration = millis(10);
/// The tolerated timer inaccuracy. Any longer delay counts as a pause.
const TOLERANCE: Duration = millis(5);

/// A task that repeatedly sleeps briefly and records how late it wakes.
#[derive(Debug)]
pub struct Stalls {
    /// The sum of all pauses, in microseconds.
    pauses: Arc<AtomicU64>,
    task: JoinHandle<()>,
}

impl Stalls {
    /// Measures until the value is dropped.
    #[must_use]
    pub fn watch() -> Self {
        let pauses = Arc::<AtomicU64>::default();
        let task_pauses = Arc::clone(&pauses);
        let task = spawn(async move {
            loop {
                let start = Instant::now();
                sleep(SAMPLE_INTERVAL).await;
                let late = start.elapsed().saturating_sub(SAMPLE_INTERVAL);
                if late > TOLERANCE {
                    let micros = u64::try_from(late.as_micros()).unwrap_or(u64::MAX);
                    task_pauses.fetch_add(micros, Relaxed);
                }
            }
        });
        Self { pauses, task }
    }

    /// The sum of all pauses so far.
    #[must_use]
    pub fn total(&self) -> Duration {
        Duration::from_micros(self.pauses.load(Relaxed))
    }
}

impl Drop for Stalls {
    fn drop(&mut self) {
        self.task.abort();
    }
}
