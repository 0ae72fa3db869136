//! The permits of `concurrency` on one instance. A run that waits for one leaves memory, and only its id stays here.
//!
//! The queues are not stored. After a crash or a move, the [sweep](crate::sweep) activates the waiting runs, which
//! then queue again.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, OnceLock},
    task::{Poll, Waker},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a permit is reserved for a run that has to be activated. Then it goes to the next one.
const RESERVATION_MAX: Duration = Duration::from_secs(10);

/// The name and the concurrency limit of a step.
pub(crate) type Pool = (String, usize);
/// The id of a run, and the number of its operation.
pub(crate) type Claimant = (String, usize);
/// Activates a run, and returns whether this instance owns it.
pub(crate) type Activate = Box<dyn Fn(&str) -> bool + Send + Sync>;

#[derive(Default)]
pub(crate) struct Permits {
    state: Mutex<State>,
    /// Unset in a replay test.
    pub(crate) activate: OnceLock<Activate>,
}

/// Returns to its pool when it is dropped.
pub(crate) struct Permit(Arc<Permits>, Pool);

#[derive(Default)]
struct State {
    /// Only the pools that are in use.
    queues: BTreeMap<Pool, Queue>,
    claims: BTreeMap<Claimant, Claim>,
    /// When each reserved permit was set aside.
    reserved: BTreeMap<Claimant, Instant>,
}

#[derive(Default)]
struct Queue {
    /// The permits that are held or reserved.
    used: usize,
    /// Oldest first. Some have withdrawn their claim.
    waiting: VecDeque<Claimant>,
}

struct Claim {
    pool: Pool,
    /// `None` while the run is not in memory.
    waker: Option<Waker>,
}

impl Permits {
    pub(crate) fn poll(self: &Arc<Self>, pool: &Pool, claimant: &Claimant, waker: &Waker) -> Poll<Permit> {
        if self.state.lock().claims.get(claimant).is_some_and(|claim| claim.pool != *pool) {
            self.withdraw(claimant);
        }
        let State { queues, claims, reserved } = &mut *self.state.lock();
        let queue = queues.entry(pool.clone()).or_default();
        if reserved.remove(claimant).is_some() {
            claims.remove(claimant);
        } else if queue.used < pool.1 {
            queue.used += 1;
        } else {
            let claim = Claim { pool: pool.clone(), waker: Some(waker.clone()) };
            if claims.insert(claimant.clone(), claim).is_none() {
                queue.waiting.push_back(claimant.clone());
            }
            return Poll::Pending;
        }
        Poll::Ready(Permit(Arc::clone(self), pool.clone()))
    }

    /// Keeps the place of a run that leaves memory.
    pub(crate) fn detach(&self, claimant: &Claimant) {
        if let Some(claim) = self.state.lock().claims.get_mut(claimant) {
            claim.waker = None;
        }
    }

    pub(crate) fn withdraw(&self, claimant: &Claimant) {
        let mut state = self.state.lock();
        let Some(Claim { pool, waker }) = state.claims.remove(claimant) else { return };
        let was_reserved = state.reserved.remove(claimant).is_some();
        drop(state);
        // An operation that still waits queues again.
        waker.into_iter().for_each(Waker::wake);
        if was_reserved {
            self.release(&pool);
        }
    }

    /// Withdraws all claims of a run.
    pub(crate) fn withdraw_run(&self, id: &str) {
        while let Some(claimant) = self.first_claim(id) {
            self.withdraw(&claimant);
        }
    }

    pub(crate) fn first_claim(&self, id: &str) -> Option<Claimant> {
        let state = self.state.lock();
        let (claimant, _) = state.claims.range((id.to_owned(), 0)..).next()?;
        (claimant.0 == id).then(|| claimant.clone())
    }

    /// Activates the runs that have not taken their reserved permit, or passes it on.
    pub(crate) fn check_reservations(&self) {
        let reserved = self.state.lock().reserved.clone();
        for (claimant, since) in reserved {
            if since.elapsed() >= RESERVATION_MAX || !self.activate(&claimant.0) {
                self.withdraw(&claimant);
            }
        }
    }

    /// Reserves the permit for the oldest claim.
    fn release(&self, pool: &Pool) {
        loop {
            let Some((claimant, waker)) = self.state.lock().reserve_next(pool) else { return };
            if let Some(waker) = waker {
                return waker.wake();
            }
            if self.activate(&claimant.0) {
                return;
            }
            // The run has moved to another instance.
            let state = &mut *self.state.lock();
            state.claims.remove(&claimant);
            if state.reserved.remove(&claimant).is_none() {
                return;
            }
        }
    }

    fn activate(&self, id: &str) -> bool {
        self.activate.get().is_some_and(|activate| activate(id))
    }
}

impl State {
    /// Frees a used permit if no claim is left.
    fn reserve_next(&mut self, pool: &Pool) -> Option<(Claimant, Option<Waker>)> {
        let queue = self.queues.get_mut(pool)?;
        while let Some(claimant) = queue.waiting.pop_front() {
            if let Some(claim) = self.claims.get(&claimant).filter(|claim| claim.pool == *pool)
                && !self.reserved.contains_key(&claimant)
            {
                self.reserved.insert(claimant.clone(), Instant::now());
                return Some((claimant, claim.waker.clone()));
            }
        }
        queue.used -= 1;
        if queue.used == 0 {
            self.queues.remove(pool);
        }
        None
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.release(&self.1);
    }
}
