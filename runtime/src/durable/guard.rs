//! Checks that a store is the right one, for any service that has one.
//!
//! The node records the id of its store, which reveals a lost or replaced store. The store records its owner,
//! which reveals another mesh. Both record a generation, which reveals an older copy; the store itself reports one that
//! lacks only writes since the last generation. A registry may record the store of each service, which reveals one on
//! another node.

mod owner;
mod ownership;
mod record;
mod registry;
pub(super) mod store_change;

use std::{
    fmt::Display,
    future::pending,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use qmesh_transport::Backoff;
use tokio::time::sleep;

pub use self::record::{StoreId, StoreRecord};
use self::registry::Registered;
use super::store::{StoreError, Table};
use crate::{
    client::node_of,
    node::NodeInner,
    service::{Context, StoreHealth},
    task::offload,
};

/// The delay between attempts to register an accepted store.
const REGISTRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));
/// What to do about a store while the service has another one.
const OTHER_STORE_ADVICE: &str = "run the service only where its store is, give all nodes the same \
                                  --state-store, or give up the other store's state";

/// The problem of a node that serves a store whose replacement the registry refuses.
const DISPUTED: &str =
    "the first host has not accepted this node's store; this node's log says how to do that";

/// Guards the store of one service, across restarts of that service. Not a stable API.
pub struct StoreGuard {
    node: Arc<NodeInner>,
    service: Arc<str>,
    health: Arc<StoreHealth>,
    /// The name of the record's file in the node's folder.
    file: String,
    /// The latest record, also for a node without a folder.
    record: Mutex<Option<StoreRecord>>,
    /// Held while the record changes.
    recording: tokio::sync::Mutex<()>,
    /// Whether the store has been this mesh's. A running node does not take it back from another mesh.
    was_owned: AtomicBool,
    /// The count of writes when the generation was last advanced.
    recorded_writes: AtomicU64,
    /// When the store last reported a rollback, in Unix milliseconds.
    rollback_at: AtomicU64,
    /// When the node found that the store is an older copy, in Unix milliseconds, until that report ends.
    older_since: Mutex<Option<u64>>,
    /// Whether the registry has yet to learn of an accepted store.
    owes_replacement: AtomicBool,
    refusal: OnceLock<StoreError>,
}

/// An open store of either kind. Not a stable API.
pub trait Owned: Sync {
    /// See [`Table::swap_owner`].
    fn swap<'a>(
        &'a self,
        expected: &'a str,
        new: &'a str,
    ) -> BoxFuture<'a, Result<Option<String>, StoreError>>;

    /// See [`Table::has_rollback`].
    fn has_rollback(&self) -> BoxFuture<'_, bool>;

    /// See [`Table::clear_rollback`].
    fn clear_rollback(&self, is_accepted: bool) -> BoxFuture<'_, ()>;
}

// === impl StoreGuard ===

#[expect(clippy::missing_errors_doc, reason = "an error is a refusal, or comes from the store or the record")]
impl StoreGuard {
    /// The guard for the store of the service that `cx` belongs to.
    #[must_use]
    pub fn of(cx: &Context, file: &str) -> Self {
        Self::new(node_of(cx.host()), Arc::clone(&cx.core().name), Arc::default(), file.to_owned())
    }

    pub(super) fn new(
        node: Arc<NodeInner>,
        service: Arc<str>,
        health: Arc<StoreHealth>,
        file: String,
    ) -> Self {
        Self {
            node,
            service,
            health,
            file,
            record: Mutex::default(),
            recording: tokio::sync::Mutex::default(),
            was_owned: AtomicBool::new(false),
            recorded_writes: AtomicU64::new(0),
            rollback_at: AtomicU64::new(0),
            older_since: Mutex::default(),
            owes_replacement: AtomicBool::new(false),
            refusal: OnceLock::new(),
        }
    }

    /// Call it before each opening. A refused store stays closed, since the operator may be restoring it.
    pub fn may_open(&self) -> Result<(), StoreError> {
        self.node.depend_on_store(&self.service, &self.health);
        self.refusal.get().cloned().map_or(Ok(()), Err)
    }

    /// Returns the record of the store that the service had last. Warns if that was in another location.
    pub async fn earlier(&self, current: &StoreRecord) -> Result<Option<StoreRecord>, StoreError> {
        let earlier = self.load_record().await?;
        if let Some(other) =
            earlier.as_ref().filter(|it| it.location != current.location && it.id != current.id)
        {
            self.warn_of_move(&other.location);
        }
        Ok(earlier)
    }

    /// Returns the [earlier](Self::earlier) store if it may have data in another location, and the operator has not
    /// said that the change is deliberate.
    #[must_use]
    pub fn left_behind(&self, current: &StoreRecord) -> Option<StoreRecord> {
        let is_deliberate = self.is_accepted(current.id) || self.node.state_store().awaits_restore;
        let earlier = self.record.lock().clone().filter(|it| !it.is_empty && !is_deliberate);
        earlier.filter(|it| {
            it.id != current.id && (it.location != current.location || it.has_other_address_than(current))
        })
    }

    /// Warns that the service's store was `before`, or in the data directory if that is empty.
    pub fn warn_of_move(&self, before: &str) {
        let before = if before.is_empty() { "the node's data directory" } else { before };
        tracing::warn!(
            target: "qmesh::store", service = &*self.service, before,
            "the node has a different store than before; the data stays in the earlier one, unless an export and \
             an import move it"
        );
    }

    /// Records the store for the next start.
    pub async fn remember(&self, record: StoreRecord) -> Result<(), StoreError> {
        self.change_record(|| Some(StoreRecord { generation: self.generation_of(record.id), ..record })).await
    }

    /// Keeps the node from being ready while there is a problem.
    pub fn set_problem(&self, problem: Option<&'static str>) {
        self.health.set_problem(problem);
    }

    /// See [`Table::has_asynchronous_standbys`].
    pub fn set_asynchronous_standbys(&self, has_any: bool) {
        self.health.set_asynchronous_standbys(has_any);
    }

    /// Counts a write. The node is not ready while writes keep failing.
    pub fn end_write(&self, error: Option<impl Display>) {
        self.health.end_write(error);
    }

    /// Refuses a table that is another mesh's, or that replaces the service's earlier one. Returns the record to
    /// [remember](Self::remember) once the service uses the table.
    pub(super) async fn admit(&self, table: &Arc<dyn Table>) -> Result<Option<StoreRecord>, StoreError> {
        let (id, location) = (StoreId(table.id()), table.location());
        let current = StoreRecord::in_folder(id, &location, self.node.folder());
        if !self.check_owner(&current, table).await? {
            return Ok(None);
        }
        let replaced =
            self.earlier(&current).await?.filter(|it| it.location == current.location && it.id != id);
        // A new, empty database awaits an import instead.
        if let Some(replaced) = replaced
            && !(replaced.has_other_address_than(&current) && table.list("", 1).await?.is_empty())
        {
            let mut why = format!("the store that this node had is missing or was replaced ({location})");
            let mut advice = "stop the node and put that store back, or accept the loss and import a backup";
            if self.is_registered_file(&current) {
                why.push_str(", or another node has the service's store");
                advice = OTHER_STORE_ADVICE;
            }
            if !self.is_accepted(id) {
                return Err(self.refuse(id, &why, advice));
            }
            self.warn_of_acceptance(id, &why);
        }
        Ok(Some(current))
    }

    /// With the setting `store_registry`, refuses a store unless it is the service's first, or replaces that one at
    /// the operator's request. Only a new file depends on an answer from the registry.
    pub(super) async fn register(&self, current: &StoreRecord, table: &dyn Table) -> Result<(), StoreError> {
        let Some(registry) = self.node.state_store().registry.as_deref() else { return Ok(()) };
        let id = current.id;
        let is_known = self.record.lock().as_ref().is_some_and(|earlier| earlier.id == id);
        let is_accepted = self.is_accepted(id);
        self.owes_replacement.store(is_accepted, Relaxed);
        if is_known && self.node.snapshot().endpoints(registry).is_empty() {
            return Ok(());
        }
        match self.try_to_register(registry, id).await {
            Ok(Registered { id: registered, .. }) if registered == id => Ok(()),
            // The start is repeated, since the first host may yet agree.
            Ok(Registered { objection: Some(objection), .. }) => Err(StoreError::new(objection)),
            Ok(Registered { id: registered, node: other, .. }) => {
                self.yield_to(registered, table).await?;
                let why = format!("{other} has served it from another store, {registered}");
                Err(self.refuse(id, &why, OTHER_STORE_ADVICE))
            }
            Err(_logged) if is_known || is_accepted || !self.is_registered_file(current) => Ok(()),
            Err(why) => Err(StoreError::new(format!(
                "a new file must be registered; run `qmesh up` on the first host, with rules that allow \
                 `{registry}/register`, or give a service without state `--accept-store {id}` ({why})"
            ))),
        }
    }

    /// Repeats the registration of an accepted store until the registry has it. Otherwise the next start, without
    /// the flag, would refuse the store that has the data.
    pub(super) async fn finish_replacement(&self, id: StoreId) -> ! {
        let mut backoff = REGISTRY_BACKOFF;
        while self.owes_replacement.load(Relaxed)
            && let Some(registry) = self.node.state_store().registry.as_deref()
        {
            sleep(backoff.next_delay(self.node.random().next())).await;
            if !self.node.snapshot().endpoints(registry).is_empty() {
                // After an objection the store keeps serving, and so keeps the earlier one out.
                let _logged = self.try_to_register(registry, id).await;
            }
        }
        pending().await
    }

    /// Calls the registry once, and reports a failure or an objection.
    async fn try_to_register(&self, registry: &str, id: StoreId) -> Result<Registered, String> {
        let (service, replaces) = (&*self.service, self.owes_replacement.load(Relaxed));
        let answer = registry::register(&self.node, registry, service, id, replaces).await;
        if let Ok(Registered { objection, .. }) = &answer {
            self.set_problem(objection.as_ref().map(|_| DISPUTED));
        }
        match &answer {
            Err(why) | Ok(Registered { objection: Some(why), .. }) => {
                tracing::warn!(target: "qmesh::store", service, why, "the store was not registered");
            }
            Ok(registered) if replaces && registered.id == id => {
                self.owes_replacement.store(false, Relaxed);
                tracing::info!(target: "qmesh::store", service, %id, "the accepted store is registered");
            }
            Ok(_) => {}
        }
        answer
    }

    /// Records the registered store, so that [`admit`](Self::admit) refuses `table` from now on. Otherwise this
    /// node could restart while the registry is down, and its file would take over.
    async fn yield_to(&self, registered: StoreId, table: &dyn Table) -> Result<(), StoreError> {
        let record = StoreRecord::in_folder(registered, &table.location(), self.node.folder());
        if self.is_registered_file(&record) { self.remember(record).await } else { Ok(()) }
    }

    fn is_registered_file(&self, record: &StoreRecord) -> bool {
        !record.is_database() && self.node.state_store().registry.is_some()
    }

    async fn load_record(&self) -> Result<Option<StoreRecord>, StoreError> {
        let mut record = self.record.lock().clone();
        if let Some(folder) = self.node.folder().filter(|_| record.is_none()) {
            let path = folder.join(&self.file);
            record = blocking(move || StoreRecord::read(&path)).await?;
            self.record.lock().clone_from(&record);
            if let Some(StoreRecord { id, .. }) = record.as_ref().filter(|it| it.has_seen_host_crash()) {
                tracing::warn!(
                    target: "qmesh::store", service = &*self.service, %id,
                    "the host may have crashed while the node wrote to a store; if you have put a copy of the store \
                     back, check that it has the last 2 s of writes"
                );
            }
        }
        Ok(record)
    }

    /// Stores the record that `change` returns, if any.
    async fn change_record(&self, change: impl FnOnce() -> Option<StoreRecord>) -> Result<(), StoreError> {
        let _one_at_a_time = self.recording.lock().await;
        let Some(record) = change() else { return Ok(()) };
        if self.node.folder().is_some() && self.record.lock().as_ref() != Some(&record) {
            let (node, file) = (Arc::clone(&self.node), self.file.clone());
            let text = serde_json::to_string(&record).map_err(StoreError::new)?;
            blocking(move || node.write_durably(&file, &text).map_err(StoreError::new)).await?;
        }
        *self.record.lock() = Some(record);
        Ok(())
    }

    fn generation_of(&self, id: StoreId) -> Option<u64> {
        self.record.lock().as_ref().filter(|it| it.id == id)?.generation
    }

    pub(super) fn is_accepted(&self, id: StoreId) -> bool {
        self.node.state_store().accepted.contains(&id.0)
    }

    fn warn_of_acceptance(&self, id: StoreId, why: &str) {
        let service = &*self.service;
        tracing::warn!(target: "qmesh::store", service, %id, "the node accepts a store, although {why}");
    }

    /// Keeps the store closed until the node stops.
    fn refuse(&self, id: StoreId, why: &str, advice: &str) -> StoreError {
        let refusal = StoreError::new(format!("{why}; {advice}: restart with `--accept-store {id}`"));
        tracing::error!(target: "qmesh::store", service = &*self.service, "the node refuses a store: {refusal}");
        self.health.refuse(id.to_string(), why);
        self.refusal.get_or_init(|| refusal).clone()
    }
}

impl_debug!(StoreGuard, it => it.service);

impl Owned for Arc<dyn Table> {
    fn swap<'a>(
        &'a self,
        expected: &'a str,
        new: &'a str,
    ) -> BoxFuture<'a, Result<Option<String>, StoreError>> {
        self.swap_owner(expected, new)
    }

    fn has_rollback(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { Table::has_rollback(&**self) })
    }

    fn clear_rollback(&self, is_accepted: bool) -> BoxFuture<'_, ()> {
        Box::pin(async move { Table::clear_rollback(&**self, is_accepted) })
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    offload(work).await.ok_or_else(|| StoreError::new("the node has stopped"))?
}
