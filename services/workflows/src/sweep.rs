//! Activates the entities of an instance that no reminder would: runs that wait for a permit, and new schedules.

use std::{sync::Arc, time::Duration};

use qmesh::{NodeRef, Status, durable::Catalog};
use tokio::time::{Instant, sleep};

use crate::{entity::RunState, instances, schedule, settings::Settings};

/// The index of the runs that wait for a [permit](crate::permits). Its only value is `true`.
pub(crate) const QUEUED_INDEX: &str = "queued";
/// How often the placement and the reserved permits are checked.
const TICK: Duration = Duration::from_secs(1);
/// After a change of the placement, the time between two sweeps doubles up to this.
const SWEEP_INTERVAL_MAX: Duration = Duration::from_mins(1);
/// The runs that a sweep lists at once.
const SWEPT_PAGE: usize = 256;
/// The pause after a page of which it has activated runs.
const SWEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(crate) struct Sweeper {
    pub(crate) workflow: Arc<str>,
    pub(crate) catalog: Arc<Catalog<RunState>>,
    pub(crate) settings: Arc<Settings>,
}

impl Sweeper {
    pub(crate) async fn run(self, node: NodeRef) {
        let reservations = async {
            loop {
                sleep(TICK).await;
                self.settings.permits.check_reservations();
            }
        };
        futures_util::future::join(reservations, self.sweep_after_changes(&node)).await;
    }

    async fn sweep_after_changes(&self, node: &NodeRef) {
        let (mut known, mut interval, mut due) = (None, TICK, Instant::now());
        loop {
            let placement = Some(instances::placement(node, &self.workflow));
            if placement != known {
                (known, interval, due) = (placement, TICK, Instant::now());
            }
            if due <= Instant::now() {
                // The runtime reports a failing store and an incomplete index, and the next sweep tries again.
                drop(self.sweep().await);
                (due, interval) = (Instant::now() + interval, SWEEP_INTERVAL_MAX.min(2 * interval));
            }
            sleep(TICK).await;
        }
    }

    async fn sweep(&self) -> Result<(), Status> {
        for name in self.settings.schedules.keys() {
            self.catalog.wake(&schedule::key(name));
        }
        let mut after = String::new();
        loop {
            let mut ids = self.catalog.find(QUEUED_INDEX, "true", &after, SWEPT_PAGE).await?;
            let unknown = ids.iter().filter(|id| self.settings.permits.first_claim(id).is_none());
            if unknown.filter(|id| self.catalog.wake(id)).count() > 0 {
                sleep(SWEPT_PAUSE).await;
            }
            let Some(last) = ids.pop() else { return Ok(()) };
            after = last;
        }
    }
}
