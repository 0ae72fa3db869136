//! The workers that keep the node running.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};
use tokio_util::sync::CancellationToken;

use crate::worker::Worker;

/// How long a new node waits for its first worker, which may have died meanwhile.
const FIRST_WORKER_WAIT: Duration = Duration::from_secs(10);

pub(crate) struct Members {
    state: Mutex<State>,
    left: Notify,
    /// Cancelled when the node takes no further workers.
    pub(crate) closing: CancellationToken,
}

struct State {
    /// The workers that have not left.
    staying: Vec<Arc<Worker>>,
    /// Until when the node waits for another worker. `None` before the first one.
    lingers_until: Option<Instant>,
}

impl Members {
    pub(crate) fn new() -> Self {
        let state = Mutex::new(State { staying: Vec::new(), lingers_until: None });
        Self { state, left: Notify::new(), closing: CancellationToken::new() }
    }

    /// Returns `false` if the node is shutting down.
    pub(crate) fn join(&self, worker: &Arc<Worker>) -> bool {
        let mut state = self.state.lock();
        let is_welcome = !self.closing.is_cancelled();
        state.staying.extend(is_welcome.then(|| Arc::clone(worker)));
        state.lingers_until.get_or_insert_with(Instant::now);
        is_welcome
    }

    /// Returns whether the node ends with this worker, which must then serve its drain.
    pub(crate) fn leave(&self, worker: &Arc<Worker>) -> bool {
        let (mut state, now) = (self.state.lock(), Instant::now());
        let Some(index) = state.staying.iter().position(|other| Arc::ptr_eq(other, worker)) else {
            return false;
        };
        state.staying.swap_remove(index);
        state.lingers_until = state.lingers_until.max(Some(now + worker.linger));
        if state.staying.is_empty() && state.lingers_until <= Some(now) {
            self.closing.cancel();
        }
        self.left.notify_one();
        state.staying.is_empty() && self.closing.is_cancelled()
    }

    /// Waits until the node has had no worker for long enough, and then takes no further ones.
    pub(crate) async fn close_when_deserted(&self) {
        let first_until = Instant::now() + FIRST_WORKER_WAIT;
        loop {
            let until = {
                let state = self.state.lock();
                let until = state.staying.is_empty().then(|| state.lingers_until.unwrap_or(first_until));
                if until.is_some_and(|until| until <= Instant::now()) {
                    return self.closing.cancel();
                }
                until
            };
            match until {
                Some(until) => drop(timeout_at(until, self.left.notified()).await),
                None => self.left.notified().await,
            }
        }
    }
}
