//! The parts that all entities of a durable service share on one node.

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    admin::{pause::Pause, stuck::Suspects},
    commits::writer::Queue,
    format::record::Record,
    guard::{StoreGuard, StoreId},
    idempotency::{ScopeOf, read_ahead::ReadAhead},
    index::written::Written,
    store::{Action, Applied, StoreError, Table, Write},
    turns::{entity::Entity, waker::Waker},
};
use crate::{
    call::{Failure, Outcome, Reason},
    client::DeferredCalls,
    contract::{Code, Status},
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
    /// Whether a record has a state that this program can load.
    pub(super) is_readable: fn(&Self, &Record) -> bool,
    /// The terms of a record's values in this program's indexes.
    pub(super) terms_of: fn(&Self, &Record) -> Result<BTreeSet<String>, String>,
    /// The names of those indexes, sorted.
    pub(super) indexes: Vec<String>,
    pub(super) scope_of: Option<ScopeOf>,
    /// Whether the service is raw, so that its program may be in any language.
    pub(super) is_raw: bool,
    /// The names that have a reminder job.
    pub(super) reminders: Vec<String>,
    pub(super) status: Arc<StoreStatus>,
    pub(super) guard: StoreGuard,
    /// The open table. `None` while the service starts or restarts.
    pub(super) table: Mutex<Option<Arc<dyn Table>>>,
    pub(super) queue: Queue,
    pub(super) waker: OnceLock<Waker>,
    /// The keys with a queued wake-up.
    pub(super) waking: Arc<Mutex<BTreeSet<Arc<str>>>>,
    /// The keys that the program wants woken, until a wake-up reaches their entity.
    pub(super) requested: Mutex<BTreeSet<Arc<str>>>,
    /// Counts the changes by operators and backfills, so that an entity notices one that races with its load.
    pub(super) edits: AtomicU64,
    pub(super) written: Written,
    pub(super) read_ahead: Arc<ReadAhead>,
    pub(super) deliveries: DeferredCalls,
    /// The keys that this instance has lost to another. It waits before it claims them again, so that two
    /// instances which both consider themselves the owner make progress in turns.
    pub(super) fenced: Backoffs,
    /// The keys that the scanner skips.
    pub(super) unreadable: Backoffs,
    pub(super) active: Active,
    pub(super) pause: Pause,
    pub(super) suspects: Suspects,
}

/// The latest activation of each loaded entity.
#[derive(Default)]
pub(super) struct Active(Mutex<BTreeMap<Arc<str>, Weak<Entity>>>);

/// The only queued wake-up of an entity.
pub(super) struct Wake {
    key: Arc<str>,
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

    /// Reads whether the service is paused, and stops its entities if so.
    pub(super) async fn follow_pause(&self, table: &dyn Table) -> Result<(), StoreError> {
        self.pause.read(table).await?;
        self.status.update(|report| report.is_paused = self.pause.is_on());
        self.status
            .health
            .set_awaits_import(self.pause.awaits_import().then(|| StoreId(table.id()).to_string()));
        if self.pause.is_on() {
            self.active.stop_all(&self.pause.failure(&self.name).with_outcome(Outcome::Unknown));
        }
        Ok(())
    }

    pub(super) fn owns(&self, key: &str) -> bool {
        self.node.key_owners(&self.node.snapshot(), &self.name).of(key) == Some(self.node.id())
    }

    /// Whether this instance activates entities.
    pub(super) fn is_serving(&self) -> bool {
        !self.node.is_draining() && !self.pause.is_on()
    }

    /// Changes a stored record for an operator, and fences the entity's activation.
    pub(super) async fn edit(
        &self,
        key: &str,
        change: impl FnOnce(Option<Bytes>) -> Result<Write, Status>,
    ) -> Result<(), Status> {
        let key = Arc::from(key);
        let busy = || Status::new(Code::Aborted, "the entity was activated during the change; try again");
        let Applied::Claimed(token, record) =
            self.queue.run(&key, Action::Claim).await.map_err(unavailable)?
        else {
            return Err(busy());
        };
        self.edits.fetch_add(1, Relaxed);
        let written = change(record).map(|write| self.queue.run(&key, Action::Write(token, write)));
        drop(self.queue.run(&key, Action::Release(token)));
        if let Some(entity) = self.active.get(&key) {
            entity.stop(Failure::unknown(Reason::Unavailable, "an operator has changed the entity"));
        }
        (written?.await.map_err(unavailable)? == Applied::Done).then_some(()).ok_or_else(busy)
    }

    /// Queues a wake-up. Returns `false` if the entity already has one.
    pub(super) fn wake(&self, key: &str) -> bool {
        let key = Arc::<str>::from(key);
        let is_new = self.waking.lock().insert(Arc::clone(&key));
        let wake = is_new.then(|| Wake { key: Arc::clone(&key), waking: Arc::clone(&self.waking) });
        if let Some((waker, wake)) = self.waker.get().zip(wake) {
            waker.push(&key, wake);
        }
        is_new
    }
}

/// The write that replaces an entity's record, and keeps its rows and replies.
pub(super) fn rewrite(record: &Record) -> Result<Write, Status> {
    Ok(Write { record: record.encode().map_err(unavailable)?, due: record.due(), ..Write::default() })
}

/// The status for an operator whose request the store has failed.
pub(super) fn unavailable(why: impl std::fmt::Display) -> Status {
    Status::new(Code::Unavailable, why.to_string())
}

impl Active {
    pub(super) fn insert(&self, entity: &Arc<Entity>) {
        self.0.lock().insert(Arc::clone(&entity.key), Arc::downgrade(entity));
    }

    pub(super) fn get(&self, key: &str) -> Option<Arc<Entity>> {
        self.0.lock().get(key)?.upgrade()
    }

    /// Runs `work` before the entity can become active.
    pub(super) fn unless_active<T>(&self, key: &str, work: impl FnOnce() -> T) -> Option<T> {
        let entities = self.0.lock();
        (!entities.contains_key(key)).then(work)
    }

    pub(super) fn forget_if_ended(&self, key: &str) {
        let mut entities = self.0.lock();
        if entities.get(key).is_some_and(|entity| entity.strong_count() == 0) {
            entities.remove(key);
        }
    }

    pub(super) fn stop_all(&self, failure: &Failure) {
        let entities = Vec::from_iter(self.0.lock().values().filter_map(Weak::upgrade));
        entities.into_iter().for_each(|entity| entity.stop(failure.clone()));
    }
}

impl Wake {
    /// Ends a wake-up that has reached its entity.
    pub(super) fn arrive(self, service: &Service) {
        service.requested.lock().remove(&self.key);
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
