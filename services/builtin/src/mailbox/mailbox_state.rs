//! The state machine of one mailbox: message transitions and the row changes that they cause. Pure.
//!
//! The in-memory state runs ahead of the store. A reply is sent only after the changes it depends on are
//! stored.

mod backup;
mod damage;
mod moving;
mod queue;
mod receiving;
mod recent;
mod settings;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use qmesh_store::mailbox::SMALL_BODY_BYTES;
use tokio::sync::Notify;

pub(super) use self::receiving::ReceiveParams;
use self::{
    queue::{Phase, Queue, Usage},
    receiving::ReceiverState,
    recent::RecentIds,
    settings::Origin,
};
use crate::{
    mailbox::{
        Change, Dead, DeadReason, Limits, MailboxError, MailboxRow, PAYLOAD_BYTES_MAX, RowKey, Seq, Settings,
        entry::{Entry, MessageState, seal},
        forward_step::ForwardStep,
        names::Side,
    },
    rate::Rate,
};

/// The row that has the settings of a mailbox.
pub(super) const SETTINGS: Seq = Seq { at: 0, origin: 0 };
/// How many ids of deleted messages count as one message against [`Limits::rows`]. An id takes 46 bytes of
/// memory, and a message several hundred.
pub(super) const IDS_PER_MESSAGE: usize = 20;
/// The longest reason of a dead letter in bytes.
const DETAIL_BYTES_MAX: usize = 1024;
/// Maximum timers of a mailbox handled in one step.
const TIMERS_PER_STEP: usize = 4096;

/// A mailbox with its dead letters.
#[derive(Debug)]
pub(super) struct MailboxState {
    pub(super) name: Arc<str>,
    pub(super) settings: Settings,
    /// When and how the settings were set.
    origin: Origin,
    live: Queue,
    dead: Queue,
    /// The stuck messages: undeliverable, but still in the live queue because the dead-letter queue is full.
    stuck: BTreeSet<Seq>,
    /// The number and size of each sender's live messages.
    senders: BTreeMap<Arc<str>, Usage>,
    /// The ids of recently accepted messages, for deduplication.
    recent: RecentIds,
    /// The number of rows of deleted messages that are kept only for deduplication.
    pub(super) tombstones: usize,
    /// How many dead letters are damaged messages.
    damaged: u64,
    /// Why the mailbox last rejected a message as full. Cleared when a message leaves.
    full_reason: Option<String>,
    receivers: BTreeMap<u64, ReceiverState>,
    /// The rate at which messages are accepted.
    sent: Rate,
    /// The rate at which messages are acknowledged.
    acked: Rate,
    /// Wakes the receivers.
    pub(super) changed: Arc<Notify>,
    /// Held while the mailbox is handed to another instance.
    pub(super) handover_lock: Arc<tokio::sync::Mutex<()>>,
}

/// A new message, and the change that stores it.
pub(super) struct NewMessage {
    pub(super) entry: Entry,
    pub(super) change: Change,
}

/// The context of a mailbox state transition.
pub(super) struct StepContext<'a> {
    /// The wall-clock time in Unix milliseconds.
    pub(super) now: u64,
    pub(super) forward_step: ForwardStep,
    pub(super) limits: &'a Limits,
    pub(super) changes: &'a mut Vec<(RowKey, Change)>,
    pub(super) counts: &'a mut Counts,
}

/// Counters of an instance's message events.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) accepted: u64,
    pub(super) refused: u64,
    pub(super) delivered: u64,
    pub(super) acked: u64,
    pub(super) failed: u64,
    pub(super) dead: u64,
}

impl MailboxState {
    pub(super) fn new(name: Arc<str>) -> Self {
        Self {
            name,
            settings: Settings::default(),
            origin: Origin::default(),
            live: Queue::default(),
            dead: Queue::default(),
            stuck: BTreeSet::new(),
            senders: BTreeMap::new(),
            recent: RecentIds::default(),
            tombstones: 0,
            damaged: 0,
            full_reason: None,
            receivers: BTreeMap::new(),
            sent: Rate::default(),
            acked: Rate::default(),
            changed: Arc::default(),
            handover_lock: Arc::default(),
        }
    }

    /// How many rows the mailbox has in the store.
    pub(super) fn rows(&self) -> usize {
        self.live.items.len()
            + self.dead.items.len()
            + self.tombstones
            + usize::from(self.settings != Settings::default())
    }

    /// What the rows count against [`Limits::rows`].
    pub(super) fn weight(&self) -> usize {
        self.rows() - self.tombstones + self.tombstones.div_ceil(IDS_PER_MESSAGE)
    }

    /// Wakes the receivers if a message is ready for delivery.
    pub(super) fn wake_if_ready(&self) {
        if self.live.first_ready().or_else(|| self.dead.first_ready()).is_some() {
            self.changed.notify_waiters();
        }
    }

    /// Stores a new message, unless it is a duplicate or the instance's `capacity` check has failed. Returns
    /// whether it was a duplicate.
    pub(super) fn accept(
        &mut self,
        seq: Seq,
        NewMessage { entry, change }: NewMessage,
        capacity: &Result<(), MailboxError>,
        ctx: &mut StepContext<'_>,
    ) -> Result<bool, MailboxError> {
        let id = self.recent.id_of(&entry, ctx.limits);
        if self.recent.has_id(id, ctx.now) {
            return Ok(true);
        }
        capacity.clone()?;
        if let Err(full) = self.check_capacity(&entry, ctx.limits) {
            // A single oversized message does not mean that the mailbox is full.
            if let (MailboxError::Full(why), false) = (&full, self.live.items.is_empty()) {
                self.full_reason = Some(why.clone());
            }
            return Err(full);
        }
        self.write(seq, change, ctx);
        self.recent.insert(seq, id, ctx.now, ctx.limits);
        self.add_live(seq, entry, ctx);
        self.sent.total += 1;
        ctx.counts.accepted += 1;
        Ok(false)
    }

    fn check_capacity(&self, entry: &Entry, limits: &Limits) -> Result<(), MailboxError> {
        let (name, all) = (&self.name, self.live.usage);
        if !all.fits(entry.bytes, limits.messages, limits.bytes) {
            return Err(MailboxError::Full(format!(
                "the mailbox {name} has {} messages of {} bytes",
                all.messages, all.bytes
            )));
        }
        let sender_usage = self.senders.get(&entry.sender).copied().unwrap_or_default();
        if !sender_usage.fits(entry.bytes, limits.sender_messages, limits.sender_bytes) {
            let Usage { messages, bytes } = sender_usage;
            let why =
                format!("the mailbox {name} has {messages} messages of {bytes} bytes from {}", entry.sender);
            return Err(MailboxError::Full(why));
        }
        Ok(())
    }

    /// Returns the first messages of one queue after `after`, up to a count and a total size.
    pub(super) fn first(&self, side: Side, after: Seq, count: usize, mut bytes: u64) -> Vec<Seq> {
        let mut fits = |item: &queue::Item| {
            let has_room = bytes > 0;
            // Assume the maximum size if the entry was unreadable.
            let is_unknown = item.entry.damaged && item.entry.bytes == 0;
            bytes =
                bytes.saturating_sub(if is_unknown { PAYLOAD_BYTES_MAX as u64 } else { item.entry.bytes });
            has_room
        };
        let later = self.queue(side).items.after(after);
        later.take(count).take_while(|(_, item)| fits(item)).map(|(seq, _)| seq).collect()
    }

    pub(super) fn dead_letters(&self, after: Seq) -> impl Iterator<Item = (Seq, &Entry)> {
        self.dead.items.after(after).map(|(seq, item)| (seq, &item.entry))
    }

    pub(super) fn dead_letter_at(&self, seq: Seq) -> Option<&Entry> {
        self.dead.items.get(seq).map(|item| &item.entry)
    }

    pub(super) fn last(&self, side: Side) -> Option<Seq> {
        self.queue(side).items.last_key()
    }

    /// Deletes a message without a delivery.
    pub(super) fn purge(&mut self, side: Side, seq: Seq, ctx: &mut StepContext<'_>) {
        self.delete_message(side, seq, ctx);
        self.dead_letter_stuck(ctx);
    }

    /// Requeues a dead letter, resetting its attempts and time to live. Skips it if it is damaged, or if `id`
    /// is given and does not match. Returns whether it was requeued.
    pub(super) fn retry(
        &mut self,
        seq: Seq,
        id: Option<&str>,
        ctx: &mut StepContext<'_>,
    ) -> Result<bool, MailboxError> {
        let entry = &self.dead.items[seq].entry;
        if entry.damaged || id.is_some_and(|id| *entry.id != *id) {
            return Ok(false);
        }
        // If a message is stuck, skip the capacity check: that message will move into the freed dead-letter
        // slot and so free a live slot. Checking would deadlock when both queues are full.
        if self.stuck.is_empty() {
            self.check_capacity(entry, ctx.limits)?;
        }
        let Some(entry) = self.remove(Side::Dead, seq) else { return Ok(false) };
        // In an entry, `ends` is the expiry time and `fate` is the state.
        let ends = ctx.now.saturating_add(entry.ttl);
        let entry = Entry { fate: MessageState::Live, attempts: 0, due: 0, ends, unchecked: false, ..entry };
        self.write(seq, Change::Set { entry: seal(&entry), body: None }, ctx);
        self.add_live(seq, entry, ctx);
        self.dead_letter_stuck(ctx);
        Ok(true)
    }

    /// An upper limit on the dead-letter bytes that a store keeps inline with their entries.
    pub(super) fn small_dead_bytes(&self) -> u64 {
        self.dead.usage.bytes.min(self.dead.usage.messages * SMALL_BODY_BYTES as u64)
    }

    /// The time at which [`run_timers`](Self::run_timers) next has work to do.
    pub(super) fn next_timer(&self) -> Option<u64> {
        [self.live.next_timer(), self.dead.next_timer(), self.recent.next_timer()].into_iter().flatten().min()
    }

    /// Handles expired delays, backoffs, leases and times to live.
    pub(super) fn run_timers(&mut self, ctx: &mut StepContext<'_>) {
        for side in [Side::Live, Side::Dead] {
            for _ in 0..TIMERS_PER_STEP {
                let Some(seq) = self.queue(side).first_due(ctx.now) else { break };
                self.on_timer(side, seq, ctx);
            }
        }
        for _ in 0..TIMERS_PER_STEP {
            let Some(seq) = self.recent.first_due(ctx.now) else { break };
            self.recent.remove(seq);
            if self.side_of(seq).is_none() {
                self.tombstones -= 1;
                self.write(seq, Change::Delete, ctx);
            }
        }
    }

    /// Leases and deduplication windows give a client time to act, so they keep their remaining time across a
    /// step of the clock. A backoff does not grow. Delays and times to live end at their dates.
    pub(super) fn follow_clock_step(&mut self, by_ms: i64, ctx: &mut StepContext<'_>) {
        self.recent.shift(by_ms);
        for seq in self.receivers.values().flat_map(|receiver| &receiver.leased) {
            self.live.shift_timer(*seq, by_ms);
            self.dead.shift_timer(*seq, by_ms);
        }
        if by_ms > 0 {
            return;
        }
        for side in [Side::Live, Side::Dead] {
            for seq in Vec::from_iter(self.queue(side).backing_off()) {
                self.change(side, seq, ctx, |entry| entry.due = entry.due.saturating_add_signed(by_ms));
                self.schedule(side, seq, ctx);
            }
        }
    }

    fn on_timer(&mut self, side: Side, seq: Seq, ctx: &mut StepContext<'_>) {
        match self.queue(side).items[seq].phase {
            Phase::Leased(holder) => self.expire_lease(side, seq, holder, ctx),
            Phase::Parked | Phase::Waiting | Phase::BackingOff => self.schedule(side, seq, ctx),
        }
    }

    fn add_live(&mut self, seq: Seq, mut entry: Entry, ctx: &mut StepContext<'_>) {
        if let Some((known, _)) = self.senders.get_key_value(&entry.sender) {
            entry.sender = Arc::clone(known);
        }
        self.senders.entry(Arc::clone(&entry.sender)).or_default().add(entry.bytes);
        if entry.attempts > 0 {
            // Setting the clock back must not extend the backoff.
            entry.due = entry.due.min(ctx.now.saturating_add(ctx.limits.longest_backoff_ms(entry.attempts)));
        }
        let is_stuck = matches!(entry.fate, MessageState::Stuck(_));
        self.live.insert(seq, entry);
        if is_stuck {
            self.stuck.insert(seq);
        } else {
            self.schedule(Side::Live, seq, ctx);
        }
    }

    /// Moves an unleased message to the phase implied by its entry and the current time.
    fn schedule(&mut self, side: Side, seq: Seq, ctx: &mut StepContext<'_>) {
        self.unlease(side, seq);
        let Entry { due, ends, attempts, .. } = self.queue(side).items[seq].entry;
        // `ends` is the expiry time. Dead letters do not expire.
        let ends = (side == Side::Live).then_some(ends);
        if side == Side::Live && attempts >= ctx.limits.attempts {
            return self.dead_letter(
                seq,
                DeadReason::Attempts,
                "its node ended during the last attempt",
                ctx,
            );
        }
        if ends.is_some_and(|ends| ends <= ctx.now) {
            return self.dead_letter(seq, DeadReason::Expired, "", ctx);
        }
        if due <= ctx.now {
            return self.queue_mut(side).set_phase(seq, Phase::Waiting, ends);
        }
        let phase = if attempts > 0 { Phase::BackingOff } else { Phase::Parked };
        self.queue_mut(side).set_phase(seq, phase, Some(ends.map_or(due, |ends| ends.min(due))));
    }

    /// Makes a live message a dead letter. If the dead-letter queue is full, the message stays but is not
    /// delivered.
    fn dead_letter(&mut self, seq: Seq, reason: DeadReason, detail: &str, ctx: &mut StepContext<'_>) {
        self.unlease(Side::Live, seq);
        let dead = Dead { reason, detail: detail[..detail.floor_char_boundary(DETAIL_BYTES_MAX)].to_owned() };
        self.live.set_phase(seq, Phase::Parked, None);
        self.change(Side::Live, seq, ctx, |entry| entry.fate = MessageState::Stuck(Box::new(dead)));
        self.stuck.insert(seq);
        self.dead_letter_stuck(ctx);
    }

    /// Moves stuck messages to the dead-letter queue until it is full.
    fn dead_letter_stuck(&mut self, ctx: &mut StepContext<'_>) {
        let Limits { dead_messages, dead_bytes, .. } = *ctx.limits;
        while let Some(seq) = self.stuck.first().copied()
            && self.dead.usage.fits(self.live.items[seq].entry.bytes, dead_messages, dead_bytes)
            && let Some(mut entry) = self.remove(Side::Live, seq)
        {
            if let MessageState::Stuck(dead) = entry.fate {
                (entry.fate, entry.due, entry.alone) = (MessageState::Dead(dead), 0, false);
            }
            self.write(seq, Change::Set { entry: seal(&entry), body: None }, ctx);
            self.dead.insert(seq, entry);
            self.dead.set_phase(seq, Phase::Waiting, None);
            ctx.counts.dead += 1;
        }
    }

    /// Deletes a message. Its row is kept for the deduplication window.
    fn delete_message(&mut self, side: Side, seq: Seq, ctx: &mut StepContext<'_>) {
        let Some(entry) = self.remove(side, seq) else { return };
        if !self.recent.has_row(seq) {
            return self.write(seq, Change::Delete, ctx);
        }
        self.tombstones += 1;
        // Only the sender, the id and the time still matter, and zeros take less space.
        let entry = Entry { key: None, ttl: 0, ends: 0, attempts: 0, unchecked: false, sum: 0, ..entry };
        let entry = seal(&Entry { fate: MessageState::Done, ..entry });
        self.write(seq, Change::Set { entry, body: Some(Bytes::new()) }, ctx);
    }

    /// Takes a message out of memory.
    fn remove(&mut self, side: Side, seq: Seq) -> Option<Entry> {
        self.unlease(side, seq);
        let entry = self.queue_mut(side).remove(seq)?;
        self.damaged -= u64::from(entry.damaged);
        if side == Side::Live
            && let Some(usage) = self.senders.get_mut(&entry.sender)
        {
            self.stuck.remove(&seq);
            self.full_reason = None;
            usage.remove(entry.bytes);
            if usage.messages == 0 {
                self.senders.remove(&entry.sender);
            }
        }
        Some(entry)
    }

    /// Changes the entry of a message, in memory and in the store.
    fn change(&mut self, side: Side, seq: Seq, ctx: &mut StepContext<'_>, change: impl FnOnce(&mut Entry)) {
        let Some(item) = self.queue_mut(side).items.get_mut(seq) else { return };
        change(&mut item.entry);
        let entry = seal(&item.entry);
        self.write(seq, Change::Set { entry, body: None }, ctx);
    }

    fn write(&self, seq: Seq, change: Change, ctx: &mut StepContext<'_>) {
        ctx.changes.push((RowKey { mailbox: Arc::clone(&self.name), seq }, change));
    }

    fn side_of(&self, seq: Seq) -> Option<Side> {
        [Side::Live, Side::Dead].into_iter().find(|side| self.queue(*side).items.contains(seq))
    }

    const fn queue(&self, side: Side) -> &Queue {
        match side {
            Side::Live => &self.live,
            Side::Dead => &self.dead,
        }
    }

    const fn queue_mut(&mut self, side: Side) -> &mut Queue {
        match side {
            Side::Live => &mut self.live,
            Side::Dead => &mut self.dead,
        }
    }

    /// Updates the send and acknowledgement rates. Returns whether the mailbox has to stay in memory.
    pub(super) fn tick(&mut self) -> bool {
        self.sent.tick();
        self.acked.tick();
        self.rows() > 0 || !self.receivers.is_empty() || Arc::strong_count(&self.handover_lock) > 1
    }

    /// The number of messages that are neither delayed nor dead letters.
    pub(super) const fn due(&self) -> u64 {
        self.live.usage.messages.saturating_sub(self.live.delayed)
    }

    pub(super) fn report_row(&self, now: u64) -> MailboxRow {
        let leased = self.receivers.values().filter_map(|receiving| receiving.leased.first().copied());
        let due = leased
            .chain(self.stuck.first().copied())
            .chain(self.live.first_ready())
            .chain(self.live.backing_off().next());
        // The time to live started when the message first became due, or was requeued.
        let due_at = |item: &queue::Item| item.entry.at.max(item.entry.ends.saturating_sub(item.entry.ttl));
        let oldest_ms = due
            .filter_map(|seq| self.live.items.get(seq))
            .map(due_at)
            .min()
            .map_or(0, |at| now.saturating_sub(at));
        MailboxRow {
            name: self.name.to_string(),
            messages: self.live.usage.messages,
            bytes: self.live.usage.bytes,
            leased: self.receivers.values().map(|receiving| receiving.usage.messages).sum(),
            receivers: self.receivers.values().filter(|receiving| receiving.is_open).count() as u64,
            oldest_ms,
            oldest_text: String::new(),
            sent_per_second: self.sent.per_second,
            acked_per_second: self.acked.per_second,
            dead: self.dead.usage.messages,
            stuck: self.stuck.len() as u64,
            damaged: self.damaged,
            has_lost_settings: self.origin.is_lost,
            delayed: self.live.delayed,
            full: self.full_reason.clone(),
        }
    }
}

// === impl MailboxState ===

impl Drop for MailboxState {
    fn drop(&mut self) {
        self.changed.notify_waiters();
    }
}
