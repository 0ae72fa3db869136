//! A thread that keeps I/O tasks running while an application task blocks a worker.
//!
//! A blocked worker stalls more than its own task. Other workers cannot steal the task that it woke last or
//! the tasks that yielded on it. If they are all asleep, none of them polls for I/O or timers either.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Weak},
    task::Wake as _,
    thread,
    time::Duration,
};

use tokio::{runtime::RuntimeMetrics, sync::oneshot};

use super::{Scheduler, task::Task};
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

/// Starts the watchdog of the current runtime unless it is running, and returns the message of the panic that ends it.
/// Dropping the future leaves the thread to the runtime's other I/O tasks.
///
/// # Errors
/// The thread cannot start, or the runtime has a single thread.
pub async fn run_watchdog() -> io::Result<String> {
    let scheduler = Scheduler::current().ok_or(io::ErrorKind::Unsupported)?;
    let (supervisor, panicked) = oneshot::channel();
    {
        let mut queue = scheduler.queue.lock();
        queue.supervisors.retain(|earlier| !earlier.is_closed());
        queue.supervisors.push(supervisor);
    }
    start(&scheduler)?;
    panicked.await.map_err(io::Error::other)
}

/// Starts the thread unless it is running. It exits after the scheduler's last task.
pub(super) fn start(scheduler: &Arc<Scheduler>) -> io::Result<()> {
    let mut queue = scheduler.queue.lock();
    if !queue.is_watched {
        let scheduler = Arc::downgrade(scheduler);
        thread::Builder::new()
            .name("qmesh-watchdog".to_owned())
            .spawn(move || watch_or_report(&scheduler))?;
        queue.is_watched = true;
    }
    Ok(())
}

fn watch_or_report(scheduler: &Weak<Scheduler>) {
    let Err(payload) = catch_unwind(AssertUnwindSafe(|| watch(scheduler))) else { return };
    let Some(scheduler) = scheduler.upgrade() else { return };
    let mut queue = scheduler.queue.lock();
    queue.is_watched = false;
    let supervisors = std::mem::take(&mut queue.supervisors);
    drop(queue);
    for supervisor in supervisors {
        // Its node may have stopped.
        drop(supervisor.send(panic_message(&*payload).to_owned()));
    }
}

fn watch(scheduler: &Weak<Scheduler>) {
    let (mut before, mut polled_before) = (Vec::new(), Vec::<Arc<Task>>::new());
    let mut parked_checks = 0_u32;
    loop {
        let was_idle = parked_checks >= IDLE_AFTER_CHECKS;
        thread::sleep(if was_idle { IDLE_CHECK_EVERY } else { CHECK_EVERY });
        let Some(scheduler) = scheduler.upgrade() else { return };
        let now = Progress::of_workers(&scheduler.runtime.metrics());
        let mut queue = scheduler.queue.lock();
        #[cfg(test)]
        assert!(!std::mem::take(&mut queue.breaks_watchdog), "injected by a test");
        let (polled, is_stuck) = (std::mem::take(&mut queue.polled), queue.has_work() && !queue.is_served());
        drop(queue);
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
