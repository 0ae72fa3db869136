//! A running instance: its in-memory mailboxes, its store, and the loop that persists changes.
//!
//! The loop uses group commit: it writes all pending changes as one batch, so many senders share one sync.

use std::{
    pin::pin,
    sync::{Arc, Once},
    time::{Duration, UNIX_EPOCH},
};

use parking_lot::Mutex;
use qmesh::{
    NodeRef, ServiceClient as _,
    durable::{StoreGuard, StoreId},
    server::{ClockReading, ClockWatch},
};
use tokio::{
    sync::Notify,
    task::yield_now,
    time::{Instant, sleep, sleep_until, timeout_at},
};

use crate::{
    mailbox::{
        Applied, Batch, Limits, MailboxClient, MailboxError, Store, StoreError,
        access::Instances,
        forward_step::ForwardStep,
        instance_state::{InstancePhase, InstanceState, MEMBERS},
        limits::millis,
        members::Location,
    },
    rate::RATE_PERIOD,
};

/// Time that a call waits for a mailbox that is being handed over. The client then retries.
const ARRIVAL_MAX: Duration = Duration::from_secs(5);
/// The delay before a request to another instance is retried.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A handle to the store. The handle is shared across restarts of the service; the name does not mean that
/// several instances share the store.
pub(super) type SharedStore = Arc<tokio::sync::Mutex<Box<dyn Store>>>;

/// One run of an instance.
pub(super) struct Instance {
    pub(super) node: NodeRef,
    pub(super) client: MailboxClient,
    /// The nodes that the operator allows to host mailboxes.
    pub(super) instances: Instances,
    state: Mutex<InstanceState>,
    pub(super) store: SharedStore,
    pub(super) guard: Arc<StoreGuard>,
    store_busy_since: Mutex<Option<Instant>>,
    clock: Mutex<ClockWatch>,
    /// Wakes the write loop.
    work_pending: Notify,
    /// Notified when the phase, the members or the directory have changed, or a mailbox has arrived.
    pub(super) changed: Notify,
    /// Ensures that a peer with a different kind of store is logged only once.
    pub(super) store_mismatch_warning: Once,
}

impl Instance {
    /// Opens the store. If the store is not shared, loads all mailboxes.
    pub(super) async fn open(
        node: NodeRef,
        shared: SharedStore,
        limits: Limits,
        instances: Instances,
        guard: Arc<StoreGuard>,
    ) -> Result<Self, StoreError> {
        guard.may_open().map_err(StoreError::new)?;
        let mut store = shared.lock().await;
        store.open(node.folder()).await?;
        if let Some(connections) = store.task_group() {
            node.adopt_group("mailboxes/store", &connections);
        }
        let instance = Self {
            client: node.client(),
            instances,
            state: Mutex::new(InstanceState::new(node.name(), limits, store.is_shared())),
            store: Arc::clone(&shared),
            store_busy_since: Mutex::default(),
            clock: Mutex::new(node.watch_clock()),
            work_pending: Notify::new(),
            changed: Notify::new(),
            store_mismatch_warning: Once::new(),
            node,
            guard,
        };
        drop(store);
        instance.load_forward_step().await;
        Box::pin(instance.recover()).await?;
        Ok(instance)
    }

    async fn load_forward_step(&self) {
        let Some(folder) = self.node.folder() else { return };
        match ForwardStep::load(folder, unix_ms(&self.node)).await {
            Ok(step) => self.state.lock().forward_step = step,
            Err(error) => {
                tracing::warn!(target: "qmesh::mailbox", %error, "cannot read the last step of the clock, so it counts as downtime")
            }
        }
    }

    /// Saves the step if it has changed.
    async fn save_forward_step(&self) {
        let step = self.state.lock().take_unsaved_step();
        if let Some((step, folder)) = step.zip(self.node.folder())
            && let Err(error) = step.save(folder).await
        {
            tracing::warn!(target: "qmesh::mailbox", %error, "cannot save a step of the clock, so a restart would count it as downtime");
        }
    }

    /// Reads the clock. Call it while the state is locked, so that the state gets the readings in order.
    pub(super) fn now(&self) -> ClockReading {
        self.clock.lock().read()
    }

    /// Runs `work` on the state, and wakes the write loop if there is new work for it.
    pub(super) fn with<T>(&self, work: impl FnOnce(&mut InstanceState) -> T) -> T {
        let mut state = self.state.lock();
        let timer = state.next_timer();
        let result = work(&mut state);
        if state.has_work() || state.next_timer() != timer {
            self.work_pending.notify_one();
        }
        result
    }

    /// Writes batches and runs timers until the store is closed or fails.
    pub(super) async fn write(&self) -> Result<(), StoreError> {
        let mut tick_at = Instant::now() + RATE_PERIOD;
        loop {
            let is_tick = Instant::now() >= tick_at;
            let (has_work, timer) = {
                let mut state = self.state.lock();
                match &state.phase {
                    InstancePhase::Ended(MailboxError::Store(why)) => return Err(StoreError::new(why)),
                    InstancePhase::Ended(_) => return Ok(()),
                    _ if is_tick => state.tick(),
                    _ => {}
                }
                let now = self.now();
                state.follow_clock(now);
                (0..64).for_each(|_| state.run_timer(now));
                (state.has_work(), state.next_timer())
            };
            if is_tick {
                tick_at = Instant::now() + RATE_PERIOD;
            }
            if has_work || is_tick {
                self.flush(&mut **self.store.lock().await, is_tick).await?;
                continue;
            }
            let wait =
                timer.map_or(RATE_PERIOD, |at| Duration::from_millis(at.saturating_sub(self.now().unix_ms)));
            tokio::select! {
                biased;
                () = self.work_pending.notified() => yield_now().await,
                () = sleep_until(tick_at.min(Instant::now() + wait.min(RATE_PERIOD))) => {}
            }
        }
    }

    /// Writes all pending changes to the store.
    pub(super) async fn flush(&self, store: &mut dyn Store, is_synced: bool) -> Result<(), StoreError> {
        self.save_forward_step().await;
        let mut work = {
            let mut state = self.state.lock();
            if matches!(state.phase, InstancePhase::Ended(_)) {
                return Ok(());
            }
            state.take_work()
        };
        work.batch.is_synced |= is_synced;
        let has_changes = !work.batch.changes.is_empty();
        let mut applied = self.timed(self.apply(store, std::mem::take(&mut work.batch))).await;
        if has_changes {
            self.guard.end_write(applied.as_ref().err());
        }
        let mut state = self.state.lock();
        state.is_detached = store.is_detached();
        self.guard.set_problem(state.store_problem());
        state.finish_work(work, &mut applied);
        applied.map(drop)
    }

    async fn apply(&self, store: &mut dyn Store, batch: Batch) -> Result<Applied, StoreError> {
        let changes_mailbox = batch.changes.iter().any(|(row, _)| &*row.mailbox != MEMBERS);
        let Some(id) = store.id().filter(|_| changes_mailbox).map(StoreId) else {
            return store.apply(batch).await;
        };
        self.guard.record_write_to_older_copy(id, store.has_rollback()).await.map_err(StoreError::new)?;
        let applied = store.apply(batch).await;
        self.guard.record_write_to_older_copy(id, store.has_rollback()).await.map_err(StoreError::new)?;
        applied
    }

    /// Releases all leases, and closes the store.
    pub(super) async fn close(&self) -> Result<(), StoreError> {
        let mut store = self.store.lock().await;
        self.with(|state| {
            for mailbox in state.mailboxes.keys().cloned().collect::<Vec<_>>() {
                state.step(&mailbox, self.now(), |queues, ctx| queues.release_all(ctx));
            }
        });
        self.flush(&mut **store, true).await?;
        self.with(InstanceState::close);
        store.close().await
    }

    /// The names of all mailboxes in the store.
    pub(super) async fn stored_mailboxes(&self) -> Result<Vec<String>, StoreError> {
        self.timed(self.store.lock().await.mailboxes()).await
    }

    /// Stops the instance after a store failure.
    pub(super) fn fail(&self, why: &StoreError) {
        self.with(|state| state.fail(why));
        self.work_pending.notify_one();
    }

    /// Awaits a store operation, tracking its duration for reports.
    pub(super) async fn timed<T>(&self, operation: impl Future<Output = T>) -> T {
        *self.store_busy_since.lock() = Some(Instant::now());
        let result = operation.await;
        *self.store_busy_since.lock() = None;
        result
    }

    /// How long the current store operation has been running.
    pub(super) fn store_wait(&self) -> Duration {
        self.store_busy_since.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Runs an operation on a mailbox, once this instance holds all of its rows.
    pub(super) async fn with_mailbox<T>(
        self: &Arc<Self>,
        mailbox: &str,
        work: impl FnOnce(&mut InstanceState) -> Result<T, MailboxError>,
    ) -> Result<T, MailboxError> {
        let (mut work, mut deadline) = (Some(work), None);
        loop {
            // Create the notification future before checking the state, so that a change in between is not
            // missed.
            let changed = pin!(self.changed.notified());
            let mut result = None;
            let location = self.with(|state| {
                let location = state.locate(mailbox)?;
                result = work.take_if(|_| location == Location::Here).map(|work| work(state));
                Ok::<_, MailboxError>(location)
            })?;
            if let Some(result) = result {
                return result;
            }
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + ARRIVAL_MAX);
            let becomes_local = Box::pin(async {
                match location {
                    Location::Elsewhere(node) => return Err(MailboxError::Elsewhere(node)),
                    Location::Away(node) => return Err(MailboxError::Away(node)),
                    Location::Load => self.load(mailbox).await?,
                    Location::Claim(holder) => self.claim(&holder, mailbox).await,
                    Location::Here | Location::Wait => changed.await,
                }
                Ok(())
            });
            timeout_at(deadline, becomes_local).await.map_err(|_late| MailboxError::Moving)??;
        }
    }

    /// Asks another instance to hand a mailbox over.
    async fn claim(&self, holder: &str, mailbox: &str) {
        let claimed = async {
            // Sync the member list first: an entry's version must be on disk before other instances see it.
            let (list, commit) = self.with(|state| (state.members.list(), state.commit(MEMBERS, [], true)));
            commit.wait().await?;
            self.client.at(holder).claim(list.clone(), mailbox).fail_fast().await?;
            Ok::<_, MailboxError>(list)
        };
        match claimed.await {
            Ok(list) => self.with(|state| {
                state.members.record_has_rows(holder, &list, mailbox, false);
                state.finish_transfer_in(mailbox, holder, false);
            }),
            Err(error) => {
                tracing::debug!(target: "qmesh::mailbox", mailbox, holder, %error, "the mailbox was not handed over");
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// The node's wall-clock time in Unix milliseconds.
pub(super) fn unix_ms(node: &NodeRef) -> u64 {
    millis(node.now().duration_since(UNIX_EPOCH).unwrap_or_default())
}
