//! The in-memory state of all mailboxes of one instance, and the next batch of changes for the store. Pure,
//! except for the channels that wake callers.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use qmesh::{durable::StoreRecord, server::ClockReading};
use tokio::sync::oneshot;

use crate::mailbox::{
    Applied, Batch, Change, Limits, MailboxError, Row, RowKey, Seq, Settings, Standing, StoreError,
    entry::seal,
    forward_step::ForwardStep,
    mailbox_state::{Counts, IDS_PER_MESSAGE, MailboxState, NewMessage, SETTINGS, StepContext},
    members::{Location, Members, StoredMembers, rank},
    partial::Marks,
};

/// The reserved mailbox that stores the member list and the [`Marks`] of partially held mailboxes. No message
/// can have this recipient.
pub(super) const MEMBERS: &str = "";
/// Maximum bytes waiting to be written to the store. Further sends are rejected with [`MailboxError::Full`].
const UNSTORED_BYTES_MAX: u64 = 256 << 20;
/// When a batch has this many changes, timers wait for the next batch. This limits the disk space that a batch needs.
const TIMED_CHANGES: usize = 16_384;

/// An import recognizes this error by its text.
pub(super) const AWAITS_IMPORT: &str =
    "the node had another store before, so its file awaits an import; see `qmesh doctor`";
/// The problem of a [detached](crate::mailbox::Store::is_detached) store. Callers see it, so it has no path.
const DETACHED: &str =
    "the mailbox file was deleted or replaced; run `qmesh mailbox export` before its node stops";

/// The state of one instance.
#[derive(Debug)]
pub(super) struct InstanceState {
    pub(super) name: String,
    pub(super) limits: Limits,
    /// Whether all instances use the same store.
    pub(super) is_shared: bool,
    pub(super) phase: InstancePhase,
    pub(super) members: Members,
    /// Records which mailboxes this instance holds only in part, such as during a handover.
    pub(super) marks: Marks,
    pub(super) store: Option<StoreRecord>,
    /// Whether the shared store differs from the store that the node used before.
    pub(super) has_lost_database: bool,
    /// Whether the node has a file after another store, as it would after losing its setting.
    pub(super) awaits_import: bool,
    /// Whether the store was [detached](crate::mailbox::Store::is_detached) after the last batch.
    pub(super) is_detached: bool,
    /// The mailboxes being loaded from a shared store, and whether the instance still owns each.
    pub(super) loading: BTreeMap<String, bool>,
    pub(super) mailboxes: BTreeMap<Arc<str>, MailboxState>,
    /// Timer deadlines. Each mailbox with a timer has one entry, no later than its next timer.
    timers: BTreeSet<(u64, Arc<str>)>,
    /// Each mailbox's deadline in `timers`.
    scheduled: BTreeMap<Arc<str>, u64>,
    /// The sum of the clock steps that the mailboxes have followed.
    stepped_ms: i64,
    pub(super) forward_step: ForwardStep,
    is_step_unsaved: bool,
    /// The total [weight](MailboxState::weight) of all mailboxes.
    weight: usize,
    /// The highest [`Seq::at`] assigned or loaded so far.
    last_at: u64,
    /// Changes whenever a mailbox may get rows that precede its last one. It starts at a random number.
    pub(super) order_epoch: u64,
    pub(super) counts: Counts,
    /// The free disk space that the store last reported.
    pub(super) free_bytes: Option<u64>,
    /// The bytes of the bodies that the store has not confirmed.
    unstored_bytes: u64,
    pending: Work,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum InstancePhase {
    /// The instance does not know the other instances yet.
    Starting,
    Serving,
    /// The node is draining.
    Stopping,
    /// The store is closed or has failed.
    Ended(MailboxError),
}

/// A batch and the callers waiting for it.
#[derive(Debug, Default)]
pub(super) struct Work {
    pub(super) batch: Batch,
    waiters: Vec<Waiter>,
    /// The part of `unstored_bytes` that belongs to this batch.
    bytes: u64,
}

#[derive(Debug)]
struct Waiter {
    mailbox: Arc<str>,
    /// The positions of this caller's rows among the batch's reads.
    reads: Range<usize>,
    /// Whether the caller takes success as proof that its changes last.
    is_confirmation: bool,
    done: oneshot::Sender<Result<Vec<Option<Row>>, MailboxError>>,
}

/// Resolves to the requested rows once all earlier changes are in the store.
#[derive(Debug)]
#[must_use]
pub(super) struct Commit(oneshot::Receiver<Result<Vec<Option<Row>>, MailboxError>>);

impl InstanceState {
    pub(super) fn new(name: &str, limits: Limits, is_shared: bool) -> Self {
        Self {
            name: name.to_owned(),
            limits,
            is_shared,
            phase: InstancePhase::Starting,
            members: Members::new(name, None, StoredMembers::default()),
            marks: Marks::default(),
            store: None,
            has_lost_database: false,
            awaits_import: false,
            is_detached: false,
            loading: BTreeMap::new(),
            mailboxes: BTreeMap::new(),
            timers: BTreeSet::new(),
            scheduled: BTreeMap::new(),
            stepped_ms: 0,
            forward_step: ForwardStep::default(),
            is_step_unsaved: false,
            weight: 0,
            last_at: 0,
            order_epoch: rand::random(),
            counts: Counts::default(),
            free_bytes: None,
            unstored_bytes: 0,
            pending: Work::default(),
        }
    }

    /// Returns where a mailbox is, or the step needed before this instance can serve it.
    pub(super) fn locate(&self, mailbox: &str) -> Result<Location, MailboxError> {
        match &self.phase {
            // Report `Moving` regardless of why the instance stopped, because the call has changed nothing.
            InstancePhase::Ended(_) => Err(MailboxError::Moving),
            InstancePhase::Starting => Ok(Location::Wait),
            _ if self.awaits_import => Ok(Location::Away(self.name.clone())),
            InstancePhase::Serving | InstancePhase::Stopping if !self.is_shared => {
                Ok(self.locate_among_members(mailbox))
            }
            phase => Ok(match self.members.live_owner(mailbox, *phase == InstancePhase::Stopping) {
                Some(owner) if owner != self.name => Location::Elsewhere(owner.to_owned()),
                _ if self.has_lost_database => Location::Away(self.name.clone()),
                _ if self.loading.contains_key(mailbox) => Location::Wait,
                _ if self.mailboxes.contains_key(mailbox) => Location::Here,
                _ => Location::Load,
            }),
        }
    }

    /// Whether the instance runs without the store that has its mailboxes.
    pub(super) fn has_lost_store(&self) -> bool {
        self.has_lost_database || self.awaits_import || self.members.has_lost_store(&self.name)
    }

    /// Why the node is not ready, if its store is the reason.
    pub(super) fn store_problem(&self) -> Option<&'static str> {
        let lost = if self.awaits_import {
            AWAITS_IMPORT
        } else {
            "the store that this node had is missing or was replaced; see `qmesh doctor`"
        };
        self.is_detached.then_some(DETACHED).or_else(|| self.has_lost_store().then_some(lost))
    }

    /// Checks that changes would outlast the node.
    pub(super) fn check_attached(&self) -> Result<(), MailboxError> {
        if self.is_detached { Err(MailboxError::Full(DETACHED.to_owned())) } else { Ok(()) }
    }

    pub(super) fn settings(&self, mailbox: &str) -> &Settings {
        static NONE: Settings = Settings { receivers: Vec::new(), senders: Vec::new(), topics: Vec::new() };
        self.mailboxes.get(mailbox).map_or(&NONE, |queues| &queues.settings)
    }

    /// Checks that the mailbox exists here, or that there is capacity to create it.
    pub(super) fn check_mailbox(&self, mailbox: &str) -> Result<(), MailboxError> {
        if self.mailboxes.len() >= self.limits.mailboxes && !self.mailboxes.contains_key(mailbox) {
            return Err(MailboxError::Full(format!("{} has {} mailboxes", self.name, self.mailboxes.len())));
        }
        Ok(())
    }

    /// Runs a state transition on a mailbox, creating it if needed, and wakes its receivers if a message is
    /// ready.
    pub(super) fn step<T>(
        &mut self,
        mailbox: &str,
        now: ClockReading,
        step: impl FnOnce(&mut MailboxState, &mut StepContext<'_>) -> T,
    ) -> T {
        self.step_quietly(mailbox, now, |queues, ctx| {
            let result = step(queues, ctx);
            queues.wake_if_ready();
            result
        })
    }

    /// Like [`step`](Self::step), but wakes receivers only if a row changed. Otherwise receivers that find no
    /// message would wake each other forever.
    pub(super) fn step_quietly<T>(
        &mut self,
        mailbox: &str,
        now: ClockReading,
        step: impl FnOnce(&mut MailboxState, &mut StepContext<'_>) -> T,
    ) -> T {
        self.follow_clock(now);
        if !self.mailboxes.contains_key(mailbox) {
            let name = Arc::<str>::from(mailbox);
            self.mailboxes.insert(Arc::clone(&name), MailboxState::new(name));
        }
        let queues = self.mailboxes.get_mut(mailbox).expect("the mailbox was just inserted");
        let (weight, changes) = (queues.weight(), self.pending.batch.changes.len());
        let mut ctx = StepContext {
            now: now.unix_ms,
            forward_step: self.forward_step,
            limits: &self.limits,
            changes: &mut self.pending.batch.changes,
            counts: &mut self.counts,
        };
        let result = step(queues, &mut ctx);
        self.weight = self.weight + queues.weight() - weight;
        if let Some(at) = queues.next_timer()
            && self.scheduled.get(mailbox).is_none_or(|scheduled_at| at < *scheduled_at)
        {
            let name = Arc::clone(&queues.name);
            if let Some(scheduled_at) = self.scheduled.insert(Arc::clone(&name), at) {
                self.timers.remove(&(scheduled_at, Arc::clone(&name)));
            }
            self.timers.insert((at, name));
        }
        if self.pending.batch.changes.len() > changes {
            queues.wake_if_ready();
        }
        result
    }

    /// Stores messages, skipping duplicates. Returns whether each message was a duplicate. The errors about
    /// the limits of the node pass through `disclose`.
    pub(super) fn accept(
        &mut self,
        mailbox: &str,
        messages: Vec<NewMessage>,
        in_window: Result<(), MailboxError>,
        disclose: &dyn Fn(MailboxError) -> MailboxError,
        now: ClockReading,
    ) -> Vec<Result<bool, MailboxError>> {
        let (count, bytes) = (messages.len(), messages.iter().map(|message| message.entry.bytes).sum());
        let first = (self.last_at + 1).max(now.unix_ms * 1000);
        self.last_at = first + count as u64 - 1;
        let [origin @ .., _, _, _, _] = rank("", &self.name).to_be_bytes();
        let seqs = (first..).map(|at| Seq { at, origin: u32::from_be_bytes(origin) });
        let mut capacity = self.check_mailbox(mailbox).and_then(|()| self.check_capacity(bytes));
        // As in a full mailbox, a late retry with a known id still gets its receipt.
        capacity = capacity.map_err(disclose).and(in_window);
        let mut rows_left = self.limits.rows.saturating_sub(self.weight);
        let row_limit_error = (rows_left < count).then(|| disclose(self.row_limit_error()));
        let results = match &capacity {
            Err(full) if !self.mailboxes.contains_key(mailbox) => vec![Err(full.clone()); count],
            _ => self.step(mailbox, now, |queues, ctx| {
                let accept = |(seq, message)| {
                    if let Some(full) = row_limit_error.as_ref().filter(|_| rows_left == 0) {
                        capacity = Err(full.clone());
                    }
                    let result = queues.accept(seq, message, &capacity, ctx);
                    rows_left -= usize::from(result == Ok(false));
                    result
                };
                seqs.zip(messages).map(accept).collect()
            }),
        };
        self.counts.refused += results.iter().filter(|result| result.is_err()).count() as u64;
        if results.contains(&Ok(false)) {
            // Count the bytes of all bodies, even rejected ones, because they share one buffer.
            self.count_unstored_bytes(bytes);
        }
        results
    }

    /// Checks that the instance and its disk have capacity for a message of this size.
    pub(super) fn check_capacity(&self, bytes: u64) -> Result<(), MailboxError> {
        if self.weight >= self.limits.rows { Err(self.row_limit_error()) } else { self.check_disk(bytes) }
    }

    /// Whether the row limit is reached, and the ids of deleted messages take more than half of it.
    pub(super) fn is_full_of_ids(&self) -> bool {
        self.weight >= self.limits.rows
            && self
                .mailboxes
                .values()
                .map(|queues| queues.tombstones.div_ceil(IDS_PER_MESSAGE))
                .sum::<usize>()
                > self.weight / 2
    }

    fn row_limit_error(&self) -> MailboxError {
        MailboxError::Full(format!(
            "{} has {} messages and recent ids, where {IDS_PER_MESSAGE} ids count as one",
            self.name,
            self.weight.max(self.limits.rows)
        ))
    }

    pub(super) fn check_disk(&self, bytes: u64) -> Result<(), MailboxError> {
        self.check_attached()?;
        if self.unstored_bytes >= UNSTORED_BYTES_MAX {
            return Err(MailboxError::Full(format!("the store of {} cannot keep up", self.name)));
        }
        // Reserve twice the size, because the store's pages may be half empty.
        let needed = self.limits.disk_reserve.saturating_add(2 * (self.unstored_bytes + bytes));
        match self.free_bytes.filter(|free| *free < needed) {
            Some(free) => Err(MailboxError::Full(format!(
                "the disk of {} has only {} MiB free for new messages",
                self.name,
                free >> 20
            ))),
            None => Ok(()),
        }
    }

    const fn count_unstored_bytes(&mut self, bytes: u64) {
        self.unstored_bytes += bytes;
        self.pending.bytes += bytes;
    }

    /// Loads a page of a mailbox from the store. The last page is empty.
    pub(super) fn restore(&mut self, mailbox: &str, rows: &[Row], now: ClockReading) {
        self.order_after(rows);
        self.step(mailbox, now, |queues, ctx| {
            rows.iter().for_each(|row| queues.restore(row, ctx));
            if rows.is_empty() {
                queues.end_restore(ctx);
            }
        });
    }

    /// Imports rows of a mailbox from another instance.
    pub(super) fn import(
        &mut self,
        mailbox: &str,
        rows: Vec<Row>,
        now: ClockReading,
    ) -> Result<(), MailboxError> {
        let bytes = rows.iter().map(|row| row.body.len() as u64).sum();
        self.check_disk(bytes)?;
        self.count_unstored_bytes(bytes);
        self.order_after(&rows);
        self.order_epoch = self.order_epoch.wrapping_add(1);
        self.step(mailbox, now, |queues, ctx| rows.into_iter().for_each(|row| queues.import(row, ctx)));
        Ok(())
    }

    /// Orders later messages after these rows, regardless of clock skew.
    fn order_after(&mut self, rows: &[Row]) {
        // Cap far beyond any real timestamp, so that a peer cannot exhaust the sequence numbers.
        self.last_at = rows.iter().map(|row| row.seq.at.min(1 << 62)).fold(self.last_at, u64::max);
    }

    /// Drops a mailbox from memory.
    pub(super) fn unload(&mut self, mailbox: &str) {
        self.weight -= self.mailboxes.remove(mailbox).map_or(0, |queues| queues.weight());
        if let Some(is_owned) = self.loading.get_mut(mailbox) {
            *is_owned = false;
        }
    }

    /// Updates the members, stores them if they changed, and wakes all receivers to recheck their mailbox's
    /// owner.
    pub(super) fn change_members<T>(&mut self, change: impl FnOnce(&mut Members) -> T) -> T {
        let before = self.members.stored.clone();
        let result = change(&mut self.members);
        if self.members.stored != before {
            let change = Change::Set { entry: seal(&self.members.stored), body: None };
            self.write_instance_row(SETTINGS, change);
            self.pending.batch.is_synced = true;
        }
        // A member's `standing` is its membership status.
        let had_left = before.members.get(&self.name).is_some_and(|own| own.standing == Standing::Left);
        if !had_left && self.members.own_standing() == Some(Standing::Left) {
            self.mark_all_as_stale();
        }
        if self.members.stored.members != before.members {
            self.wake_receivers();
        }
        result
    }

    /// Writes an instance-level row (the member list or a mark) under [`MEMBERS`].
    pub(super) fn write_instance_row(&mut self, seq: Seq, change: Change) {
        self.pending.batch.changes.push((RowKey { mailbox: MEMBERS.into(), seq }, change));
    }

    pub(super) fn wake_receivers(&self) {
        self.mailboxes.values().for_each(|queues| queues.changed.notify_waiters());
    }

    /// The mailboxes that have rows or an unfinished handover.
    pub(super) fn held_mailboxes(&self) -> impl Iterator<Item = &str> {
        let with_rows =
            self.mailboxes.values().filter(|queues| queues.rows() > 0).map(|queues| &*queues.name);
        with_rows.chain(self.marks.mailboxes().filter(|mailbox| !self.has_rows(mailbox)))
    }

    pub(super) fn next_timer(&self) -> Option<u64> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Adjusts the timers of all mailboxes if the clock has stepped.
    pub(super) fn follow_clock(&mut self, now: ClockReading) {
        let by_ms = now.stepped_ms - self.stepped_ms;
        if by_ms == 0 {
            return;
        }
        self.stepped_ms = now.stepped_ms;
        self.forward_step.record(by_ms, now.unix_ms, &self.limits);
        self.is_step_unsaved = true;
        for mailbox in Vec::from_iter(self.mailboxes.keys().cloned()) {
            self.step(&mailbox, now, |queues, ctx| queues.follow_clock_step(by_ms, ctx));
        }
    }

    pub(super) fn take_unsaved_step(&mut self) -> Option<ForwardStep> {
        std::mem::take(&mut self.is_step_unsaved).then_some(self.forward_step)
    }

    /// Runs the timers of one mailbox that is due.
    pub(super) fn run_timer(&mut self, now: ClockReading) {
        if self.next_timer().is_some_and(|at| at <= now.unix_ms)
            && self.pending.batch.changes.len() < TIMED_CHANGES
            && let Some((_, mailbox)) = self.timers.pop_first()
        {
            self.scheduled.remove(&mailbox);
            if self.mailboxes.contains_key(&mailbox) {
                self.step(&mailbox, now, MailboxState::run_timers);
            }
        }
    }

    /// Updates the send and acknowledgement rates of each mailbox, and drops empty mailboxes from memory.
    pub(super) fn tick(&mut self) {
        self.mailboxes.retain(|_, queues| queues.tick());
        for (name, at) in self.scheduled.extract_if(.., |name, _| !self.mailboxes.contains_key(name)) {
            self.timers.remove(&(at, name));
        }
    }

    /// Returns a [`Commit`] that resolves once all earlier changes are stored, with the given rows as of that
    /// point.
    pub(super) fn commit(
        &mut self,
        mailbox: &str,
        reads: impl IntoIterator<Item = Seq>,
        is_synced: bool,
    ) -> Commit {
        let (done, waiting) = oneshot::channel();
        if let InstancePhase::Ended(why) = &self.phase {
            drop(done.send(Err(why.clone())));
            return Commit(waiting);
        }
        let mailbox =
            self.mailboxes.get(mailbox).map_or_else(|| mailbox.into(), |queues| Arc::clone(&queues.name));
        let Work { batch, waiters, .. } = &mut self.pending;
        let first = batch.reads.len();
        batch.reads.extend(reads.into_iter().map(|seq| RowKey { mailbox: Arc::clone(&mailbox), seq }));
        // A shared store must confirm that this instance still owns the mailbox, even if nothing changed.
        if self.is_shared
            && batch.reads.len() == first
            && batch.changes.last().is_none_or(|(key, _)| key.mailbox != mailbox)
        {
            batch.reads.push(RowKey { mailbox: Arc::clone(&mailbox), seq: SETTINGS });
            waiters.push(Waiter { mailbox, reads: first..first, is_confirmation: false, done });
        } else {
            waiters.push(Waiter { mailbox, reads: first..batch.reads.len(), is_confirmation: false, done });
        }
        batch.is_synced |= is_synced;
        Commit(waiting)
    }

    /// Like [`commit`](Self::commit), for changes that are confirmed to a caller. It fails on a detached store,
    /// from which exports and handovers can still read.
    pub(super) fn confirm(&mut self, mailbox: &str, is_synced: bool) -> Commit {
        let commit = self.commit(mailbox, [], is_synced);
        if let Some(waiter) = self.pending.waiters.last_mut() {
            waiter.is_confirmation = true;
        }
        commit
    }

    pub(super) fn has_work(&self) -> bool {
        !self.pending.waiters.is_empty() || !self.pending.batch.changes.is_empty()
    }

    pub(super) fn take_work(&mut self) -> Work {
        std::mem::take(&mut self.pending)
    }

    /// Completes the callers waiting for a batch. An error stops the instance.
    pub(super) fn finish_work(&mut self, work: Work, applied: &mut Result<Applied, StoreError>) {
        self.unstored_bytes -= work.bytes;
        let Applied { rows, lost, free_bytes } = match applied {
            Ok(applied) => applied,
            Err(why) => return self.stop(&MailboxError::Store(why.to_string()), work.waiters),
        };
        self.free_bytes = *free_bytes;
        lost.iter().for_each(|mailbox| self.unload(mailbox));
        for Waiter { mailbox, reads, is_confirmation, done } in work.waiters {
            if is_confirmation && self.is_detached {
                drop(done.send(Err(MailboxError::Store(DETACHED.to_owned()))));
                continue;
            }
            let read = || rows.get_mut(reads).unwrap_or_default().iter_mut().map(Option::take).collect();
            // Ignore a failure: the caller may have been cancelled.
            drop(done.send((!lost.contains(&mailbox)).then(read).ok_or(MailboxError::Moving)));
        }
    }

    /// Stops the instance. No further changes are stored.
    pub(super) fn close(&mut self) {
        self.stop(&MailboxError::Moving, Vec::new());
    }

    /// Stops the instance after a store failure.
    pub(super) fn fail(&mut self, why: &StoreError) {
        self.stop(&MailboxError::Store(why.to_string()), Vec::new());
    }

    fn stop(&mut self, why: &MailboxError, waiters: Vec<Waiter>) {
        self.phase = InstancePhase::Ended(why.clone());
        for waiter in waiters.into_iter().chain(self.take_work().waiters) {
            drop(waiter.done.send(Err(why.clone())));
        }
        self.wake_receivers();
    }
}

impl Commit {
    pub(super) async fn wait(self) -> Result<Vec<Option<Row>>, MailboxError> {
        self.0.await.unwrap_or_else(|_dropped| Err(MailboxError::Store("the service has stopped".to_owned())))
    }
}
