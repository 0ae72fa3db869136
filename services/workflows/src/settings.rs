//! What all runs of a workflow share on one instance.

use std::{
    any::{Any, TypeId},
    collections::BTreeMap,
    sync::Arc,
    time::Duration,
};

use tokio_util::task::TaskTracker;

use crate::{clock::TestClock, permits::Permits, schedule::Schedule};

/// How long an ended run stays by default.
const RETENTION: Duration = Duration::from_hours(7 * 24);
/// The default limit for the operations in a journal.
const ENTRIES_MAX: usize = 10_000;
/// The default limit for their names, arguments and results.
pub const JOURNAL_BYTES_MAX: usize = 16 << 20;

pub(crate) struct Settings {
    pub(crate) version: u32,
    pub(crate) retention: Duration,
    pub(crate) entries_max: usize,
    pub(crate) bytes_max: usize,
    pub(crate) dependencies: BTreeMap<TypeId, Arc<dyn Any + Send + Sync>>,
    pub(crate) permits: Arc<Permits>,
    pub(crate) schedules: BTreeMap<String, Schedule>,
    /// Whether the function runs in [another process](crate::remote).
    pub(crate) is_remote: bool,
    pub(crate) clock: Option<Arc<TestClock>>,
    /// Has a task while the node serves the workflow.
    pub(crate) serving: TaskTracker,
}

impl Settings {
    /// How far the time of runs is ahead of the node's.
    pub(crate) fn skipped_ms(&self) -> u64 {
        self.clock.as_deref().map_or(0, TestClock::skipped_ms)
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            version: 1,
            retention: RETENTION,
            entries_max: ENTRIES_MAX,
            bytes_max: JOURNAL_BYTES_MAX,
            dependencies: BTreeMap::new(),
            permits: Arc::default(),
            schedules: BTreeMap::new(),
            is_remote: false,
            clock: None,
            serving: TaskTracker::new(),
        }
    }
}
