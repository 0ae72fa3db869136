//! Holds back an instance's commits for a moment, so that the snapshots of several services show the same instant.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::task::Changes;

/// Commits continue this long after the last request to hold them, so a stalled backup blocks no caller.
const HOLD_LEASE: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(in crate::durable) struct Barrier {
    commits: Mutex<Commits>,
    changes: Changes,
}

#[derive(Default)]
struct Commits {
    started: u64,
    /// The numbers of the commits in flight, ascending. Each shard has at most one.
    running: Vec<u64>,
    held_until: Option<Instant>,
}

/// A commit in flight.
pub(in crate::durable) struct Pass<'a> {
    barrier: &'a Barrier,
    number: u64,
}

impl Barrier {
    /// Waits until a commit may start. Cancel safe.
    pub(in crate::durable) async fn pass(&self) -> Pass<'_> {
        loop {
            match self.start_commit() {
                Ok(number) => return Pass { barrier: self, number },
                Err(until) => {
                    let released = self.changes.until(|| self.commits.lock().held_until.is_none());
                    let _has_expired = timeout_at(until, released).await;
                }
            }
        }
    }

    /// Returns the number of a new commit, or the end of the hold.
    fn start_commit(&self) -> Result<u64, Instant> {
        let Commits { started, running, held_until } = &mut *self.commits.lock();
        held_until.filter(|until| *until > Instant::now()).map_or(Ok(()), Err)?;
        *started += 1;
        running.push(*started);
        Ok(*started)
    }

    pub(in crate::durable) fn is_held(&self) -> bool {
        self.commits.lock().held_until.is_some_and(|until| until > Instant::now())
    }

    /// Starts, renews or ends a hold. Returns the number of commits so far, once they have finished. Two equal
    /// numbers prove that the instance has stored nothing between them.
    pub(in crate::durable) async fn hold(&self, is_held: bool) -> u64 {
        let started = {
            let mut commits = self.commits.lock();
            commits.held_until = is_held.then(|| Instant::now() + HOLD_LEASE);
            commits.started
        };
        self.changes.bump();
        self.settled().await;
        started
    }

    /// Waits for the commits in flight.
    pub(in crate::durable) async fn settled(&self) {
        let started = self.commits.lock().started;
        self.changes.until(|| self.commits.lock().running.first().is_none_or(|first| *first > started)).await;
    }
}

impl Drop for Pass<'_> {
    fn drop(&mut self) {
        self.barrier.commits.lock().running.retain(|number| *number != self.number);
        self.barrier.changes.bump();
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_hold_waits_for_the_commit_in_flight_and_its_expiry_shows() {
        let (barrier, moment) = (Barrier::default(), HOLD_LEASE / 2);
        let pass = barrier.pass().await;
        assert!(timeout(moment, barrier.hold(true)).await.is_err());
        drop(pass);
        assert_eq!(barrier.hold(true).await, 1);
        assert!(timeout(moment, barrier.pass()).await.is_err());
        assert_eq!(barrier.hold(true).await, 1);
        drop(barrier.pass().await);
        assert_eq!(barrier.hold(false).await, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_later_commit_of_another_shard_does_not_stand_in_for_a_slow_one() {
        let barrier = Barrier::default();
        let slow = barrier.pass().await;
        let mut settled = std::pin::pin!(barrier.settled());
        assert!(timeout(HOLD_LEASE, &mut settled).await.is_err());
        drop(barrier.pass().await);
        assert!(timeout(HOLD_LEASE, &mut settled).await.is_err());
        drop(slow);
        settled.await;
    }
}
