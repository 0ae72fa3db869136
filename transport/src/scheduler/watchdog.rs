//! A task on the node runtime that keeps I/O tasks running while an application task blocks a worker.
//!
//! A blocked worker stalls more than its own task. Other workers cannot steal the task that it woke last or
//! the tasks that yielded on it. If they are all asleep, none of them polls for I/O or timers either.

use std::{panic::AssertUnwindSafe, sync::Arc, task::Wake as _, time::Duration};

use futures_util::FutureExt as _;
use tokio::{runtime::RuntimeMetrics, sync::oneshot, time::sleep};

use super::{Scheduler, stall, task::Task};
use crate::panic_message;

/// How often the watchdog checks for a blocked worker. Sessions continue after at most twice this time.
pub(super) const CHECK_EVERY: Duration = Duration::from_millis(50);
/// A runtime is idle after this many checks in a row have found all its workers parked.
pub(super) const IDLE_AFTER_CHECKS: u32 = 20;
/// How often an idle runtime is checked. At the usual rate, the checks would cause half of its wake-ups. Sessions
/// continue after at most this time, because the first running worker already counts as blocked.
const IDLE_CHECK_EVERY: Duration = Duration::from_millis(200);

/// A worker's counters. They change when it parks or unparks, and after every few dozen tasks.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Progress {
    is_parked: bool,
    parks: u64,
    busy: Duration,
}

/// Starts the watchdog unless it is running, and returns the message of the panic that ends it.
pub(super) async fn supervise(scheduler: &Arc<Scheduler>) -> String {
    let (supervisor, panicked) = oneshot::channel();
    {
        let mut queue = scheduler.queue.lock();
        queue.supervisors.retain(|earlier| !earlier.is_closed());
        queue.supervisors.push(supervisor);
    }
    start(scheduler);
    panicked.await.expect("the scheduler keeps the sender until it has a message")
}

/// Starts the watchdog unless it is running.
pub(super) fn start(scheduler: &Arc<Scheduler>) {
    if !std::mem::replace(&mut scheduler.queue.lock().is_watched, true) {
        drop(scheduler.node_runtime.spawn(watch_or_report(Arc::clone(scheduler))));
    }
}

async fn watch_or_report(scheduler: Arc<Scheduler>) {
    let Err(payload) = AssertUnwindSafe(watch(&scheduler)).catch_unwind().await;
    let mut queue = scheduler.queue.lock();
    queue.is_watched = false;
    let supervisors = std::mem::take(&mut queue.supervisors);
    drop(queue);
    for supervisor in supervisors {
        // Its node may have stopped.
        drop(supervisor.send(panic_message(&*payload).to_owned()));
    }
}

async fn watch(scheduler: &Arc<Scheduler>) -> ! {
    let (mut before, mut polled_before) = (Vec::new(), Vec::<Arc<Task>>::new());
    let mut parked_checks = 0_u32;
    loop {
        let was_idle = parked_checks >= IDLE_AFTER_CHECKS;
        sleep(if was_idle { IDLE_CHECK_EVERY } else { CHECK_EVERY }).await;
        let now = Progress::of_workers(&scheduler.runtime.metrics());
        let (polled, is_stuck) = {
            let mut queue = scheduler.queue.lock();
            #[cfg(test)]
            assert!(!std::mem::take(&mut queue.breaks_watchdog), "injected by a test");
            (std::mem::take(&mut queue.polled), queue.has_work() && !queue.is_served())
        };
        polled.iter().for_each(|task| task.forget_polled());
        let is_running = now.iter().any(|worker| !worker.is_parked);
        parked_checks = if is_running { 0 } else { parked_checks.saturating_add(1) };
        let is_blocked = (was_idle && is_running)
            || now.iter().zip(&before).any(|(now, before)| !now.is_parked && now == before);
        if is_blocked {
            // A task that yielded on the blocked worker was polled shortly before the worker blocked.
            (if was_idle { &polled } else { &polled_before }).iter().for_each(Task::wake_by_ref);
        }
        if is_blocked || is_stuck {
            // Spawning from this thread wakes a worker, which then takes over polling for I/O.
            scheduler.add_runner();
            stall::wait_for_worker(scheduler).await;
        }
        (before, polled_before) = (now, polled);
    }
}

impl Progress {
    fn of_workers(metrics: &RuntimeMetrics) -> Vec<Self> {
        (0..metrics.num_workers()).map(|worker| Self::of(metrics, worker)).collect()
    }

    #[cfg(target_has_atomic = "64")]
    fn of(metrics: &RuntimeMetrics, worker: usize) -> Self {
        let parks = metrics.worker_park_unpark_count(worker);
        Self { is_parked: parks % 2 == 1, parks, busy: metrics.worker_total_busy_duration(worker) }
    }

    /// tokio has no counters on this target, so every worker counts as blocked.
    #[cfg(not(target_has_atomic = "64"))]
    fn of(_: &RuntimeMetrics, _: usize) -> Self {
        Self { is_parked: false, parks: 0, busy: Duration::ZERO }
    }
}
