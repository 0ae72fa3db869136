//! Holds back an instance's commits for a moment, so that the snapshots of several services show the same instant.

use std::time::Duration;

use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

/// Commits continue this long after the last request to hold them, so a stalled backup blocks no caller.
const HOLD_LEASE: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Barrier(watch::Sender<Commits>);

#[derive(Clone, Copy, Default)]
struct Commits {
    started: u64,
    finished: u64,
    held_until: Option<Instant>,
}

/// A commit in flight.
pub(super) struct Pass<'a>(&'a Barrier);

impl Barrier {
    /// Waits until a commit may start. Cancel safe.
    pub(super) async fn pass(&self) -> Pass<'_> {
        loop {
            let mut held_until = None;
            self.0.send_if_modified(|commits| {
                commits.held_until.take_if(|until| *until <= Instant::now());
                held_until = commits.held_until;
                commits.started += u64::from(held_until.is_none());
                false
            });
            let Some(until) = held_until else { return Pass(self) };
            let _has_expired = timeout_at(until, self.wait_for(|commits| commits.held_until.is_none())).await;
        }
    }

    /// Starts, renews or ends a hold. Returns the number of commits so far, once they have finished. Two equal
    /// numbers prove that the instance has stored nothing between them.
    pub(super) async fn hold(&self, is_held: bool) -> u64 {
        let mut started = 0;
        self.0.send_modify(|commits| {
            (started, commits.held_until) = (commits.started, is_held.then(|| Instant::now() + HOLD_LEASE));
        });
        self.wait_for(|commits| commits.finished >= started).await;
        started
    }

    /// Waits for the commit in flight.
    pub(super) async fn settled(&self) {
        let started = self.0.borrow().started;
        self.wait_for(|commits| commits.finished >= started).await;
    }

    async fn wait_for(&self, is_met: impl FnMut(&Commits) -> bool) {
        // The sender outlives this borrow, so the wait cannot fail.
        drop(self.0.subscribe().wait_for(is_met).await);
    }
}

impl Drop for Pass<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|commits| commits.finished += 1);
    }
}
