//! The receivers of a mailbox, and their leases. Pure.

use std::collections::BTreeSet;

use crate::mailbox::{
    DeadReason, Ending, Lease, Seq, Settlement,
    mailbox_state::{
        MailboxState, StepContext,
        queue::{Holder, Phase, Usage},
    },
    names::Side,
};

/// A receiver gets no further message while it holds this many bytes.
const HELD_BYTES_MAX: u64 = 64 << 20;
/// Maximum bytes that a receiver gets from one read of the store.
const ROUND_BYTES: u64 = 8 << 20;

/// A receiver: one call of `receive` or `fetch`.
#[derive(Debug)]
pub(super) struct ReceiverState {
    /// The number and size of the messages that the receiver holds.
    pub(super) usage: Usage,
    /// Whether it accepts more messages.
    pub(super) is_open: bool,
    pub(super) leased: BTreeSet<Seq>,
    /// Whether the receiver has held more than one message at a time since it was last idle.
    has_held_several: bool,
    /// Whether the receiver holds a message that must be delivered *exclusively*, which means that the
    /// receiver may hold no other message. See `Entry::alone`.
    is_exclusive: bool,
}

/// The parameters of a receiver's request.
#[derive(Clone, Copy, Debug)]
pub(in crate::mailbox) struct ReceiveParams {
    pub(in crate::mailbox) receiver: u64,
    pub(in crate::mailbox) side: Side,
    pub(in crate::mailbox) prefetch: u32,
    pub(in crate::mailbox) lease_ms: u64,
}

impl MailboxState {
    /// Adds a receiver. Returns whether its id is new.
    pub(in crate::mailbox) fn open(&mut self, receiver: u64) -> bool {
        let is_new = !self.receivers.contains_key(&receiver);
        if is_new {
            self.receivers.insert(
                receiver,
                ReceiverState {
                    usage: Usage::default(),
                    is_open: true,
                    leased: BTreeSet::new(),
                    has_held_several: false,
                    is_exclusive: false,
                },
            );
        }
        is_new
    }

    /// Gives a receiver no further messages. Its leases stay.
    pub(in crate::mailbox) fn close(&mut self, receiver: u64) {
        if let Some(receiver_state) = self.receivers.get_mut(&receiver) {
            if std::mem::take(&mut receiver_state.is_open) {
                self.changed.notify_waiters();
            }
            if receiver_state.leased.is_empty() {
                self.receivers.remove(&receiver);
            }
        }
    }

    /// Releases all leases of a receiver except those in `kept`.
    pub(in crate::mailbox) fn release_all_except(
        &mut self,
        receiver: u64,
        kept: &[Lease],
        ctx: &mut StepContext<'_>,
    ) {
        let kept: BTreeSet<_> = kept.iter().map(|lease| lease.seq).collect();
        let leased = self
            .receivers
            .get(&receiver)
            .into_iter()
            .flat_map(|receiver_state| receiver_state.leased.difference(&kept));
        for seq in leased.copied().collect::<Vec<_>>() {
            self.side_of(seq).into_iter().for_each(|side| self.release(side, seq, ctx));
        }
    }

    /// Closes all receivers, and releases their leases.
    pub(in crate::mailbox) fn release_all(&mut self, ctx: &mut StepContext<'_>) {
        for receiver in self.receivers.keys().copied().collect::<Vec<_>>() {
            self.release_all_except(receiver, &[], ctx);
            self.close(receiver);
        }
    }

    /// Leases up to `max_count` messages and counts an attempt for each. Returns `None` if the receiver is
    /// closed.
    pub(in crate::mailbox) fn lease(
        &mut self,
        params: ReceiveParams,
        max_count: usize,
        ctx: &mut StepContext<'_>,
    ) -> Option<Vec<Lease>> {
        let ReceiveParams { receiver, side, prefetch, lease_ms } = params;
        self.run_timers(ctx);
        let (mut leases, mut read_bytes) = (Vec::new(), 0);
        loop {
            let next = self.queue(side).first_ready().and_then(|seq| {
                let entry = &self.queue(side).items[seq].entry;
                // After a suspend, more messages may have expired than one run of the timers handles.
                let has_expired = side == Side::Live && entry.ends <= ctx.now;
                (!has_expired).then_some((seq, entry.bytes, entry.alone))
            });
            let receiver_state =
                self.receivers.get_mut(&receiver).filter(|receiver_state| receiver_state.is_open)?;
            let has_capacity = receiver_state.usage.fits(0, prefetch.into(), HELD_BYTES_MAX)
                && read_bytes < ROUND_BYTES
                && leases.len() < max_count;
            let is_idle = receiver_state.leased.is_empty();
            let fits = |(_, _, needs_exclusive): &(_, _, bool)| {
                has_capacity && (is_idle || !(*needs_exclusive || receiver_state.is_exclusive))
            };
            let Some((seq, bytes, needs_exclusive)) = next.filter(fits) else { return Some(leases) };
            (receiver_state.has_held_several, receiver_state.is_exclusive) = (!is_idle, needs_exclusive);
            receiver_state.usage.add(bytes);
            receiver_state.leased.insert(seq);
            let holder = Holder { receiver, token: rand::random(), lease_ms };
            self.queue_mut(side).set_phase(seq, Phase::Leased(holder), Some(ctx.now + lease_ms));
            self.change(side, seq, ctx, |entry| {
                (entry.attempts, entry.due) = (entry.attempts.saturating_add(1), 0)
            });
            leases.push(Lease { seq, token: holder.token });
            read_bytes += bytes;
            ctx.counts.delivered += 1;
        }
    }

    /// Settles or renews a lease. Returns whether it was still valid; otherwise nothing changes.
    pub(in crate::mailbox) fn settle(&mut self, settlement: &Settlement, ctx: &mut StepContext<'_>) -> bool {
        let Lease { seq, token } = settlement.lease;
        let Some(side) = self.side_of(seq) else { return false };
        let Phase::Leased(holder) = self.queue(side).items[seq].phase else { return false };
        if holder.token != token {
            return false;
        }
        // `ending` is the action that the receiver requests for the lease.
        match (&settlement.ending, side) {
            (Ending::Ack, _) => {
                self.delete_message(side, seq, ctx);
                self.dead_letter_stuck(ctx);
                self.acked.total += 1;
                ctx.counts.acked += 1;
            }
            (Ending::Release, _) => self.release(side, seq, ctx),
            // Rejecting a dead letter counts as a failure, because there is no further queue to move it to.
            (Ending::Fail(why), _) | (Ending::Reject(why), Side::Dead) => {
                self.fail(side, seq, Some(why), ctx)
            }
            (Ending::Reject(why), Side::Live) => self.dead_letter(seq, DeadReason::Rejected, why, ctx),
            (Ending::Renew, _) => {
                self.queue_mut(side).set_phase(seq, Phase::Leased(holder), Some(ctx.now + holder.lease_ms))
            }
        }
        true
    }

    fn release(&mut self, side: Side, seq: Seq, ctx: &mut StepContext<'_>) {
        self.change(side, seq, ctx, |entry| {
            entry.attempts -= 1;
            // If earlier attempts remain counted, set a due time in the past. Without a due time, loading the
            // mailbox would assume that the node stopped during an attempt.
            entry.due = u64::from(entry.attempts > 0);
        });
        self.schedule(side, seq, ctx);
    }

    /// Handles an expired lease. Any message that the receiver held may have crashed the receiver, so each
    /// such message is redelivered exclusively. A message is dead-lettered only after an attempt in which the
    /// receiver held no other message.
    pub(super) fn expire_lease(&mut self, side: Side, seq: Seq, holder: Holder, ctx: &mut StepContext<'_>) {
        let is_one_of_several = self
            .receivers
            .get(&holder.receiver)
            .is_some_and(|receiver_state| receiver_state.has_held_several);
        if is_one_of_several
            && side == Side::Live
            && self.live.items[seq].entry.attempts >= ctx.limits.attempts
        {
            ctx.counts.failed += 1;
            self.change(side, seq, ctx, |entry| entry.alone = true);
            return self.release(side, seq, ctx);
        }
        self.fail(side, seq, None, ctx);
    }

    /// Counts an attempt as failed, with the receiver's reason if it gave one.
    fn fail(&mut self, side: Side, seq: Seq, why: Option<&str>, ctx: &mut StepContext<'_>) {
        ctx.counts.failed += 1;
        let attempts = self.queue(side).items[seq].entry.attempts;
        if side == Side::Live && attempts >= ctx.limits.attempts {
            return self.dead_letter(seq, DeadReason::Attempts, why.unwrap_or("the lease ran out"), ctx);
        }
        let due = ctx.now + ctx.limits.backoff_ms(attempts, seq.at.wrapping_mul(0x9E37_79B9_7F4A_7C15));
        self.change(side, seq, ctx, |entry| {
            (entry.due, entry.alone) = (due, why.is_none() && side == Side::Live)
        });
        self.schedule(side, seq, ctx);
    }

    /// Frees the message's prefetch slot at the receiver that holds it, if any. The caller moves the message
    /// to its next phase.
    pub(super) fn unlease(&mut self, side: Side, seq: Seq) {
        let Some(item) = self.queue(side).items.get(seq) else { return };
        let (Phase::Leased(Holder { receiver, .. }), bytes) = (item.phase, item.entry.bytes) else { return };
        let Some(receiver_state) = self.receivers.get_mut(&receiver) else { return };
        if receiver_state.leased.remove(&seq) {
            receiver_state.usage.remove(bytes);
        }
        if !receiver_state.is_open {
            self.close(receiver);
        }
    }
}
