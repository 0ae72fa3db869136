//! Keeps sessions running during a *stall*: a time in which the program's runtime starts no new task, because all
//! its workers are blocked.
//!
//! The node runtime then polls the session tasks, whose sockets and timers [follow](super::place) them. The tasks of
//! channels wait, since they call the program's code.

use std::{
    mem,
    sync::{Arc, Weak},
    task::Wake as _,
    thread,
    time::Duration,
};

use tokio::{
    task::yield_now,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{Scheduler, task::Kind};

/// A stall begins when a new task has waited this long.
const PATIENCE: Duration = Duration::from_millis(50);
/// How often [`Stall::block_until_end`] checks for the end.
const END_CHECK_EVERY: Duration = Duration::from_millis(10);

/// A time in which the program's runtime starts no new task.
#[derive(Clone, Debug)]
pub struct Stall {
    since: Instant,
    ended: CancellationToken,
}

/// Makes the node runtime poll the session tasks, until it is dropped.
struct Rescue<'a>(&'a Arc<Scheduler>);

impl Stall {
    /// When the stall began.
    #[must_use]
    pub const fn since(&self) -> Instant {
        self.since
    }

    /// Waits for the end of the stall for at most `time`. Returns whether it still lasts.
    pub async fn outlasts(&self, time: Duration) -> bool {
        timeout(time, self.ended.cancelled()).await.is_err()
    }

    /// Blocks this thread until the stall ends, or the program's runtime shuts down.
    pub fn block_until_end(&self) {
        while !self.ended.is_cancelled() {
            thread::sleep(END_CHECK_EVERY);
        }
    }
}

/// Returns when the program's runtime has run a new task. Polls the session tasks if that takes long.
pub(super) async fn wait_for_worker(scheduler: &Arc<Scheduler>) {
    let stall = Stall { since: Instant::now(), ended: scheduler.closed.child_token() };
    let ends_stall = stall.ended.clone().drop_guard();
    drop(scheduler.runtime.spawn(async move { drop(ends_stall) }));
    if stall.outlasts(PATIENCE).await {
        let rescue = Rescue::begin(scheduler);
        scheduler.latest_stall.send_replace(Some(stall.clone()));
        stall.ended.run_until_cancelled(rescue.poll_tasks()).await;
    }
}

pub(super) async fn current_or_next(scheduler: &Scheduler) -> Stall {
    let mut stalls = scheduler.latest_stall.subscribe();
    loop {
        let latest = stalls.borrow_and_update().clone();
        if let Some(stall) = latest.filter(|stall| !stall.ended.is_cancelled()) {
            return stall;
        }
        stalls.changed().await.expect("the scheduler has the sender");
    }
}

// === impl Rescue ===

impl<'a> Rescue<'a> {
    fn begin(scheduler: &'a Arc<Scheduler>) -> Self {
        let mut queue = scheduler.queue.lock();
        let (rescued, channels) =
            mem::take(&mut queue.ready).into_iter().partition(|task| task.kind == Kind::Session);
        (queue.rescued, queue.ready) = (Some(rescued), channels);
        let sessions: Vec<_> = queue.sessions.iter().filter_map(Weak::upgrade).collect();
        drop(queue);
        // A poll on the node runtime moves a task's sockets and timers there.
        sessions.iter().for_each(|task| task.wake_by_ref());
        Self(scheduler)
    }

    async fn poll_tasks(&self) {
        loop {
            let next = self.0.queue.lock().rescued.as_mut().and_then(|rescued| rescued.pop_front());
            let Some(task) = next else {
                self.0.rescued_task.notified().await;
                continue;
            };
            if let Some(woken) = task.poll() {
                Arc::clone(self.0).push(woken);
            }
            yield_now().await;
        }
    }
}

impl Drop for Rescue<'_> {
    /// The other session tasks return to the program's runtime when they are next woken.
    fn drop(&mut self) {
        let rescued = self.0.queue.lock().rescued.take();
        rescued.into_iter().flatten().for_each(|task| Arc::clone(self.0).push(task));
    }
}
