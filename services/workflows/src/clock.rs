//! Skips time for the runs of a test whose node has a real clock.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use parking_lot::Mutex;
use qmesh::{HumanDuration, NodeRef};
use tokio::time::{Instant, sleep};

use crate::value;

/// How often a skip looks whether all runs wait.
const SETTLE_POLL: Duration = Duration::from_millis(2);
/// They must do so for this long, because a cancellation may be on its way through an outbox.
const SETTLE_TIME: Duration = Duration::from_millis(10);
/// A skip fails if a run does not come to wait within this time.
const SETTLE_MAX: Duration = Duration::from_secs(30);

/// The time of the runs on one node. It only affects their sleeps, timeouts of signals, and backoffs.
#[derive(Default)]
pub struct TestClock {
    skipped_ms: AtomicU64,
    /// The runs that have not ended and are not blocked, by workflow and id.
    runs: Mutex<BTreeMap<(String, String), Watched>>,
    skipping: tokio::sync::Mutex<()>,
}

/// A run as of its latest turn.
pub(crate) struct Watched {
    pub(crate) is_working: bool,
    pub(crate) next_at: Option<u64>,
    /// Makes it look at the time, and take a turn.
    pub(crate) wake: Arc<dyn Fn() + Send + Sync>,
}

impl TestClock {
    /// Goes from timer to timer, and at each waits until all runs wait again.
    ///
    /// # Errors
    /// A run keeps working.
    pub async fn skip(&self, node: &NodeRef, time: Duration) -> Result<(), String> {
        let _alone = self.skipping.lock().await;
        let now = || value::unix_ms(node.now()).saturating_add(self.skipped_ms());
        self.settle(now()).await?;
        let end = value::later(now(), time);
        loop {
            let next = self.runs.lock().values().filter_map(|run| run.next_at).fold(end, u64::min);
            self.skipped_ms.fetch_add(next.saturating_sub(now()), SeqCst);
            // At the end, the other runs have to move their reminders.
            let is_woken = |run: &&Watched| run.next_at.is_some_and(|at| at <= next || next == end);
            let woken =
                Vec::from_iter(self.runs.lock().values().filter(is_woken).map(|it| Arc::clone(&it.wake)));
            woken.iter().for_each(|wake| wake());
            self.settle(next).await?;
            if next == end {
                return Ok(());
            }
        }
    }

    /// Waits until no run works, or has a timer up to `now`.
    async fn settle(&self, now: u64) -> Result<(), String> {
        let is_busy = |run: &Watched| run.is_working || run.next_at.is_some_and(|at| at <= now);
        let (began, mut busy_at) = (Instant::now(), Instant::now());
        while busy_at.elapsed() < SETTLE_TIME {
            sleep(SETTLE_POLL).await;
            if let Some(((workflow, id), _)) = self.runs.lock().iter().find(|(_, run)| is_busy(run)) {
                busy_at = Instant::now();
                if began.elapsed() > SETTLE_MAX {
                    return Err(format!(
                        "the run {id:?} of {workflow} has been working for {}; let its steps and calls end",
                        HumanDuration(SETTLE_MAX)
                    ));
                }
            }
        }
        Ok(())
    }

    pub(crate) fn skipped_ms(&self) -> u64 {
        self.skipped_ms.load(SeqCst)
    }

    /// `None` stops watching the run.
    pub(crate) fn watch(&self, workflow: &str, id: &str, run: Option<Watched>) {
        let (mut runs, key) = (self.runs.lock(), (workflow.to_owned(), id.to_owned()));
        match run {
            Some(run) => runs.insert(key, run),
            None => runs.remove(&key),
        };
    }

    /// Counts a run as working until its next turn, because a message is on its way to it.
    pub(crate) fn expect_turn(&self, workflow: &str, id: &str) {
        if let Some(run) = self.runs.lock().get_mut(&(workflow.to_owned(), id.to_owned())) {
            run.is_working = true;
        }
    }
}

impl fmt::Debug for TestClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestClock").field("skipped_ms", &self.skipped_ms).finish_non_exhaustive()
    }
}
