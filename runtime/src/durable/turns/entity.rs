//! One activation of a durable entity: its claim, its record, and its commits.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use qmesh_transport::Backoff;
use tokio::time::{Instant, sleep};
use tokio_util::sync::DropGuard;

use super::{held::HeldReply, outbox};
use crate::{
    call::{Failure, Outcome, Reason, output_gate::OutputGate},
    durable::{
        commits::{
            burst::Burst,
            confirmation::{Confirmation, Sent},
            writer::{Completion, Source},
        },
        definition::Mistake,
        format::{
            record::{Delivery, Record, Reminder},
            row_ids::RowIds,
        },
        idempotency::{Keeping, read_ahead::EntityReads},
        service::Service,
        store::{Action, Applied, StoreError, StoredReply, Write},
    },
    service::{Context, ServiceCore},
    task::{self, Owned},
};

/// Maximum replies that wait for an entity's next commit. Further calls wait in its queue.
const HELD_MAX: usize = 1024;
/// Maximum bytes of those replies, together with the rows of that commit.
const HELD_BYTES_MAX: usize = 4 << 20;
/// The time for which an instance leaves a key alone after it was fenced.
const FENCED_BACKOFF: Backoff = Backoff::constant(Duration::from_millis(400));
/// An entity is activated this long before a reminder is due, and then waits with a timer of its own.
pub(in crate::durable) const LOOKAHEAD_MS: u64 = 2000;

/// What an activation has loaded: the entity, or the reason that it cannot run.
pub(in crate::durable) type Loaded = Result<Arc<Entity>, Failure>;

pub(in crate::durable) struct Entity {
    pub(in crate::durable) service: Arc<Service>,
    pub(in crate::durable) key: Arc<str>,
    /// The fencing token.
    token: u64,
    pub(in crate::durable) gate: Arc<OutputGate>,
    pub(in crate::durable) core: Weak<ServiceCore>,
    pub(in crate::durable) inner: Mutex<Inner>,
    pub(in crate::durable) reads: EntityReads,
}

#[derive(Default)]
pub(in crate::durable) struct Inner {
    /// The record as of the last finished turn.
    pub(in crate::durable) record: Record,
    /// The encoding of the state in memory, as of the last finished turn.
    pub(in crate::durable) baseline: Bytes,
    /// The effects of the running turn, if there is one.
    pub(in crate::durable) effects: Option<Effects>,
    /// The deferred replies that wait for the end of that turn, each with what is stored for its key.
    pub(in crate::durable) deferred: Vec<(HeldReply, Vec<StoredReply>)>,
    pub(in crate::durable) next: NextCommit,
    /// The number of commits that are queued or in flight.
    commits: u8,
    pub(in crate::durable) confirmation: Confirmation,
    pub(in crate::durable) burst: Burst,
    /// The replies that the store does not have yet, by id.
    pub(in crate::durable) unstored: BTreeMap<String, Bytes>,
    /// The timer of the next reminder, and its due time.
    pub(in crate::durable) timer: Option<(u64, Owned)>,
    /// The running deliveries by id. Dropping a guard cancels its delivery.
    pub(in crate::durable) deliveries: BTreeMap<String, DropGuard>,
    /// When their failed attempts were last stored.
    pub(in crate::durable) attempts_stored_at: Option<Instant>,
    /// The ids of all rows, once the activation has read them.
    pub(in crate::durable) row_ids: Option<RowIds>,
    /// The name of the reminder whose job is running. Dropping the guard cancels the job.
    pub(in crate::durable) job: Option<(String, DropGuard)>,
}

/// The requests of a handler that take effect with its state.
#[derive(Default)]
pub(in crate::durable) struct Effects {
    /// The reminder that is being handled.
    pub(in crate::durable) reminder: Option<String>,
    /// The new due times. `None` cancels a reminder.
    pub(in crate::durable) reminders: BTreeMap<String, Option<Reminder>>,
    pub(in crate::durable) deliveries: Vec<Delivery>,
    /// The new rows. `None` deletes a row.
    pub(in crate::durable) rows: BTreeMap<String, Option<Bytes>>,
    pub(in crate::durable) deletes: bool,
    pub(in crate::durable) response: Keeping,
    /// Set if a raw handler has failed, and its changes were undone.
    pub(in crate::durable) is_rolled_back: bool,
    /// The first invalid request, which fails the turn.
    pub(in crate::durable) mistake: Option<Mistake>,
}

#[derive(Default)]
pub(in crate::durable) struct NextCommit {
    is_queued: bool,
    /// Whether the record has changed. Otherwise, and without replies to store, the commit only checks the token.
    pub(in crate::durable) is_changed: bool,
    pub(in crate::durable) replies: Vec<StoredReply>,
    pub(in crate::durable) rows: BTreeMap<String, Option<Bytes>>,
    pub(in crate::durable) clears_rows: bool,
    held: Vec<HeldReply>,
    /// The bytes of `held` and `rows`.
    pub(in crate::durable) held_bytes: usize,
}

/// A commit that the store is applying. Dropping it fails the commit.
struct InFlight {
    entity: Arc<Entity>,
    /// The last turn that it includes.
    turn: u64,
    sent: Sent,
    replies: Vec<StoredReply>,
    held: Vec<HeldReply>,
    result: Result<(), Failure>,
}

impl Entity {
    pub(in crate::durable) fn new(service: Arc<Service>, cx: &Context, token: u64) -> Self {
        let (key, core) = (cx.key().into(), Arc::downgrade(cx.core()));
        let reads = service.read_ahead.activate(&key);
        Self { service, key, token, gate: Arc::default(), core, inner: Mutex::default(), reads }
    }

    /// The entity that runs a handler or job. `None` if its service is not durable.
    pub(in crate::durable) fn of(cx: &Context) -> Option<&Loaded> {
        cx.core().attachment()?.get()?.downcast_ref()
    }

    /// Makes the next call activate the entity again.
    pub(in crate::durable) fn discard(&self) {
        self.core.upgrade().inspect(|core| core.discard());
    }

    /// Ends the activation at once. It makes no further commit or call.
    pub(in crate::durable) fn stop(&self, failure: Failure) {
        self.core.upgrade().inspect(|core| core.discard_now());
        self.gate.fail_store(failure);
        let inner = &mut *self.inner.lock();
        (inner.deliveries, inner.job) = Default::default();
    }

    /// Whether the activation will take no further call.
    pub(in crate::durable) fn is_discarded(&self) -> bool {
        self.core.upgrade().is_none_or(|core| core.is_discarded())
    }

    /// Waits until the next commit can take another reply.
    pub(in crate::durable) async fn wait_for_room(&self) {
        self.gate.changed(|| !self.inner.lock().next.is_full()).await;
    }

    /// Checks the token after the queued commit, if any.
    pub(in crate::durable) async fn check_token(&self) -> Result<(), Failure> {
        let checked = self.outcome(self.service.queue.run(&self.key, Action::Check(self.token)).await);
        checked.inspect_err(|_| self.discard()).map_err(|failure| failure.with_outcome(Outcome::NotExecuted))
    }

    /// Whether no commit is queued or in flight.
    pub(in crate::durable) fn is_settled(&self) -> bool {
        self.inner.lock().commits == 0
    }

    /// Queues the next commit, which releases `reply`.
    pub(in crate::durable) fn commit(
        self: &Arc<Self>,
        mut inner: MutexGuard<'_, Inner>,
        reply: Option<HeldReply>,
    ) {
        if let Some(reply) = reply {
            inner.next.hold(reply);
        }
        let is_queued = std::mem::replace(&mut inner.next.is_queued, true);
        inner.commits += u8::from(!is_queued);
        drop(inner);
        if !is_queued {
            self.service.queue.push(Arc::<Self>::clone(self));
        }
    }

    /// Starts a timer for the next reminder, if that is due before the scanner would notice it.
    pub(in crate::durable) fn set_timer(&self, inner: &mut Inner) {
        let Some((_, due)) = inner.record.next_reminder() else { return inner.timer = None };
        let delay = due.saturating_sub(self.service.now());
        if delay <= LOOKAHEAD_MS && inner.timer.as_ref().is_none_or(|(at, _)| *at != due) {
            let (service, key) = (Arc::clone(&self.service), Arc::clone(&self.key));
            let timer = task::spawn(async move {
                sleep(Duration::from_millis(delay)).await;
                service.wake(&key);
            });
            inner.timer = Some((due, timer));
        }
    }

    fn outcome(&self, applied: Result<Applied, StoreError>) -> Result<(), Failure> {
        let Service { fenced, status, node, .. } = &*self.service;
        let why = match applied {
            Ok(Applied::Done) => return Ok(()),
            Ok(Applied::Fenced | Applied::Claimed(..)) => {
                fenced.add(&self.key, FENCED_BACKOFF.delay(0, node.random().next()));
                status.update(|report| report.fenced += 1);
                format!("the store has fenced this activation of `{}`", self.key)
            }
            Err(error) => format!("the store did not confirm the commit: {error}"),
        };
        Err(Failure::unknown(Reason::Unavailable, why))
    }
}

/// Returns the entity that runs a handler, once it can take another turn.
pub(in crate::durable) async fn ready_entity(cx: &Context) -> Result<&Arc<Entity>, Failure> {
    let loaded = Entity::of(cx).expect("an entity is loaded before its first call");
    // Load unreadable state again for the next call, since an operator may have repaired it.
    let entity = loaded.as_ref().map_err(Failure::clone).inspect_err(|_| cx.discard_entity())?;
    entity.wait_for_room().await;
    // The entity may have been stopped meanwhile. The handler has not run, so the call can be retried.
    if cx.core().is_discarded()
        && let Some(failure) = entity.gate.store_failure()
    {
        return Err(failure.with_outcome(Outcome::NotExecuted));
    }
    Ok(entity)
}

impl NextCommit {
    pub(super) fn hold(&mut self, reply: HeldReply) {
        self.held_bytes += reply.bytes();
        self.held.push(reply);
    }

    const fn is_full(&self) -> bool {
        self.held.len() >= HELD_MAX || self.replies.len() >= HELD_MAX || self.held_bytes >= HELD_BYTES_MAX
    }
}

impl Source for Entity {
    fn key(&self) -> &Arc<str> {
        &self.key
    }

    fn is_growing(&self) -> bool {
        self.inner.lock().burst.delays_commit()
    }

    fn take(self: Arc<Self>) -> Option<(Action, Completion)> {
        let mut inner = self.inner.lock();
        let NextCommit { is_changed, replies, rows, clears_rows, held, .. } = std::mem::take(&mut inner.next);
        let sent_replies = replies.clone();
        let action = if is_changed || !replies.is_empty() {
            let due = inner.record.due();
            let write = |record| Write { record, due, replies, rows, clears_rows };
            inner.record.encode().map(|record| Action::Write(self.token, write(record)))
        } else {
            Ok(Action::Check(self.token))
        };
        let turn = self.gate.ended();
        drop(inner);
        // After a failed commit, the record includes turns whose replies may not be stored.
        let failure = self.gate.store_failure();
        let stopped = || Failure::unknown(Reason::Unavailable, "the service stopped during the commit");
        let may_write = failure.is_none();
        let sent = Sent { at: Instant::now(), unix_ms: self.service.now() };
        let mut commit = InFlight {
            entity: self,
            turn,
            sent,
            replies: sent_replies,
            held,
            result: Err(failure.unwrap_or_else(stopped)),
        };
        let action = action.map_err(|why| commit.result = commit.entity.outcome(Err(StoreError::new(why))));
        let action = action.ok().filter(|_| may_write)?;
        let finish = move |applied| {
            if is_changed {
                commit.entity.service.written.add(&commit.entity.key);
            }
            commit.finish(applied);
        };
        Some((action, Box::new(finish)))
    }
}

impl InFlight {
    fn finish(mut self, applied: Result<Applied, StoreError>) {
        self.result = self.entity.outcome(applied);
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let Self { entity, turn, sent, replies, held, result } = self;
        if result.is_err() {
            entity.discard();
        }
        if !held.is_empty() {
            entity.inner.lock().burst.released = held.len();
        }
        held.drain(..).for_each(|reply| reply.release(result.clone()));
        let mut inner = entity.inner.lock();
        inner.commits -= 1;
        match result {
            Ok(()) => {
                inner.confirmation.renew(*sent);
                entity.gate.store(*turn);
                for StoredReply { id, bytes, .. } in &*replies {
                    // A later turn may have replaced the reply, even with equal bytes.
                    if inner.unstored.get(id).is_some_and(|latest| latest.as_ptr() == bytes.as_ptr()) {
                        inner.unstored.remove(id);
                    }
                }
                outbox::start_deliveries(entity, &mut inner);
            }
            Err(failure) => {
                entity.gate.fail_store(failure.clone());
                inner.deliveries = BTreeMap::new();
            }
        }
    }
}

impl Drop for Entity {
    fn drop(&mut self) {
        self.service.active.forget_if_ended(&self.key);
        drop(self.service.queue.run(&self.key, Action::Release(self.token)));
    }
}
