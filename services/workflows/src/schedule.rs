//! Schedules that start runs. Each is an entity beside the runs of its workflow, and their parent.

use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use crate::{contract::Parent, ids, value};

/// Starts the keys of these entities.
pub(crate) const KEY_PREFIX: &str = "@schedule/";
/// Maximum length of a schedule's name, which starts the ids of its runs.
pub const SCHEDULE_NAME_BYTES_MAX: usize = 200;

/// What a [schedule](crate::WorkflowServer::schedule) does if its previous run has not ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Overlap {
    /// Starts no run for this time.
    Skip,
    /// Starts the run when the previous one has ended. Only the latest time waits.
    Wait,
    /// Cancels the previous run, and starts the new one once that is compensated.
    Cancel,
    /// Starts the run anyway.
    Allow,
}

/// A schedule as the program defines it.
pub(crate) struct Schedule {
    pub(crate) times: Box<dyn qmesh::durable::Schedule>,
    pub(crate) overlap: Overlap,
    pub(crate) input: Box<dyn Fn(SystemTime) -> Result<Value, String> + Send + Sync>,
}

/// The state of a schedule's entity. Times are Unix milliseconds.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ScheduleState {
    /// The name of the times from which `next` was computed.
    pub(crate) times: String,
    pub(crate) next: Option<u64>,
    /// A time that has come, and whose run has not started.
    pub(crate) due: Option<u64>,
    /// The time of the latest run.
    pub(crate) last: Option<u64>,
    /// How many times got no run, because of an overlap.
    pub(crate) skipped: u64,
}

impl ScheduleState {
    /// Makes the next time due if it has come. Several missed times count as one.
    pub(crate) fn advance(&mut self, schedule: &Schedule, now: u64) {
        let next = || schedule.times.next_after(value::system_time(now)).map(value::unix_ms);
        let times = schedule.times.name();
        if self.times != times {
            (self.times, self.next) = (times, next());
        } else if let Some(due) = self.next.filter(|due| *due <= now) {
            self.skipped += u64::from(self.due.replace(due).is_some());
            self.next = next();
        }
    }
}

pub(crate) fn key(name: &str) -> String {
    format!("{KEY_PREFIX}{name}")
}

/// The id of the run for a time, such as `nightly/2027-01-03T03:00:00Z`.
pub(crate) fn run_id(name: &str, time: u64) -> String {
    match jiff::Timestamp::try_from(value::system_time(time)) {
        Ok(time) => format!("{name}/{time}"),
        Err(_out_of_range) => format!("{name}/{time}"),
    }
}

/// The parent of that run. It is the same after a restore, and so are the ids of the run's steps.
pub(crate) fn parent(workflow: &str, name: &str, time: u64) -> Parent {
    let operation = ids::nonce(time, xxh3_64(name.as_bytes()));
    Parent { workflow: workflow.to_owned(), id: key(name), operation }
}
