//! Paces the restarts of a supervised program, and reports them to `qmesh tree` and `qmesh doctor`.

use std::{
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use qmesh::{Backoff, NodeRef, diagnostics::Warning, server::TaskGroup};
use tokio::time::timeout;

/// The delays before restarts. A program that has run for the longest of them is stable.
const RESTART: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
/// Failures without a stable run between them that count as a crash loop.
const CRASH_LOOP_MIN: u32 = 3;

/// The recent failures of one program.
pub(crate) struct Restarts {
    node: NodeRef,
    /// The program's name in the supervision tree.
    row: String,
    failures: Arc<Mutex<Failures>>,
}

/// The failures since the last stable run.
#[derive(Default)]
struct Failures {
    count: u32,
    last_cause: String,
}

impl Restarts {
    /// The finding about a crash loop is filed under `about`, and starts with `subject`.
    pub(crate) fn new(node: NodeRef, row: String, about: String, subject: String) -> Self {
        let failures = Arc::<Mutex<Failures>>::default();
        let checked = Arc::clone(&failures);
        node.diagnostics().add_check(move || {
            let failures = checked.lock().unwrap_or_else(PoisonError::into_inner);
            Vec::from_iter((failures.count >= CRASH_LOOP_MIN).then(|| Warning {
                about: about.clone(),
                what: format!("{subject} {}", failures.describe()),
                advice: "read its output in the node's log; it must stay in the foreground".to_owned(),
            }))
        });
        Self { node, row, failures }
    }

    /// The group in which to supervise the program.
    pub(crate) fn group(&self) -> TaskGroup {
        self.node.task_group(&self.row)
    }

    /// Awaits a run of the program, and forgets the earlier failures once the run is stable.
    pub(crate) async fn observe<T>(&self, run: impl Future<Output = T>) -> T {
        self.group().report_running();
        let mut run = pin!(run);
        if let Ok(ending) = timeout(RESTART.max(), &mut run).await {
            return ending;
        }
        self.reset();
        run.await
    }

    pub(crate) fn reset(&self) {
        *self.failures() = Failures::default();
    }

    /// Counts and logs a failure of `program`. Returns the delay before its next start.
    pub(crate) fn record_failure(&self, program: &str, cause: &str) -> Duration {
        let mut failures = self.failures();
        let delay = RESTART.delay(failures.count, self.node.random());
        *failures = Failures { count: failures.count.saturating_add(1), last_cause: cause.to_owned() };
        let what = failures.describe();
        drop(failures);
        self.group().report_down(cause);
        tracing::warn!(target: "qmesh::cli", "{program} {what}; restarting it in {delay:.1?}");
        delay
    }

    fn failures(&self) -> MutexGuard<'_, Failures> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

// === impl Failures ===

impl Failures {
    fn describe(&self) -> String {
        let Self { count, last_cause } = self;
        if *count < CRASH_LOOP_MIN {
            format!("has ended ({last_cause})")
        } else {
            format!("is in a crash loop: it has failed {count} times in a row ({last_cause})")
        }
    }
}
