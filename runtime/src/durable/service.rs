//! The parts that all entities of a durable service share on one node.

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock, atomic::AtomicU64},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    store::{StoreError, Table},
    waker::Waker,
    writer::Queue,
};
use crate::{
    call::{Failure, Reason},
    client::DeferredCalls,
    node::NodeInner,
    service::StoreStatus,
};

/// Maximum keys in a [`Backoffs`]. Further keys do not back off.
const BACKOFFS_MAX: usize = 4096;

pub(super) struct Service {
    pub(super) name: Arc<str>,
    pub(super) node: Arc<NodeInner>,
    /// The version of the state that this program writes.
    pub(super) version: u32,
    /// The `Definition` for the service's type of state.
    pub(super) definition: Arc<dyn Any + Send + Sync>,
    /// The names that have a reminder job.
    pub(super) reminders: Vec<String>,
    pub(super) status: Arc<StoreStatus>,
    /// The open table. `None` while the service starts or restarts.
    pub(super) table: Mutex<Option<Arc<dyn Table>>>,
    pub(super) queue: Queue,
    pub(super) waker: OnceLock<Waker>,
    /// The keys with a queued wake-up.
    pub(super) waking: Arc<Mutex<BTreeSet<Arc<str>>>>,
    /// How often `qmesh state` has fenced entities through this instance.
    pub(super) edits: AtomicU64,
    pub(super) deliveries: DeferredCalls,
    /// The keys that this instance has lost to another. It waits before it claims them again, so that two
    /// instances which both consider themselves the owner make progress in turns.
    pub(super) fenced: Backoffs,
    /// The keys that the scanner skips.
    pub(super) unreadable: Backoffs,
}

/// The only queued wake-up of an entity.
pub(super) struct Wake {
    pub(super) key: Arc<str>,
    waking: Arc<Mutex<BTreeSet<Arc<str>>>>,
}

/// The times until which keys back off.
#[derive(Default)]
pub(super) struct Backoffs(Mutex<BTreeMap<Arc<str>, Instant>>);

impl Service {
    /// The node's clock, in Unix milliseconds.
    pub(super) fn now(&self) -> u64 {
        self.node.clock().now_ms()
    }

    pub(super) fn table(&self) -> Result<Arc<dyn Table>, Failure> {
        let closed =
            || Failure::not_executed(Reason::Unavailable, format!("{} has no open store", self.name));
        self.table.lock().clone().ok_or_else(closed)
    }

    /// Records a failed read for operators, and returns the caller's failure.
    pub(super) fn read_failed(&self, error: &StoreError) -> Failure {
        self.status.fail(error);
        let detail = format!("the store is unavailable: {}", StoreError::withheld());
        Failure::not_executed(Reason::Unavailable, detail)
    }

    pub(super) fn wake(&self, key: &str) {
        let key = Arc::<str>::from(key);
        let is_new = self.waking.lock().insert(Arc::clone(&key));
        let wake = is_new.then(|| Wake { key, waking: Arc::clone(&self.waking) });
        if let Some((waker, wake)) = self.waker.get().zip(wake) {
            waker.wake(wake);
        }
    }
}

impl Drop for Wake {
    fn drop(&mut self) {
        self.waking.lock().remove(&self.key);
    }
}

impl Backoffs {
    pub(super) fn add(&self, key: &Arc<str>, time: Duration) {
        let mut keys = self.0.lock();
        if keys.len() < BACKOFFS_MAX {
            keys.insert(Arc::clone(key), Instant::now() + time);
        }
    }

    pub(super) fn until(&self, key: &str) -> Option<Instant> {
        self.0.lock().get(key).copied()
    }

    pub(super) fn forget_elapsed(&self) {
        let now = Instant::now();
        self.0.lock().retain(|_, until| *until > now);
    }
}
