//! Moves the rows of a mailbox to the instance that owns it.
//!
//! The holder deletes rows only after the owner has synced them. The owner serves the mailbox only after the
//! holder has durably recorded that it has no rows left. A crash therefore neither loses a message nor
//! redelivers an acknowledged one.

use std::sync::Arc;

use bytes::Bytes;
use qmesh::{Outcome, Receiver, ServiceClient as _};

use crate::mailbox::{
    MailboxError, Meeting, Row,
    entry::{decode, encode},
    instance::Instance,
    instance_state::{InstancePhase, InstanceState},
    names::Name,
    parts::{join, pieces},
};

/// Maximum bytes of rows in one transfer.
const ROWS_BYTES_MAX: usize = 32 << 20;

impl Instance {
    /// Hands all rows of a mailbox to its owner. For `can_wait`, see [`Meeting`].
    pub(super) async fn hand_over(
        &self,
        mailbox: &str,
        owner: &str,
        can_wait: bool,
    ) -> Result<(), MailboxError> {
        let handover_lock =
            self.with(|state| state.mailboxes.get(mailbox).map(|queues| Arc::clone(&queues.handover_lock)));
        let _handover_guard = match &handover_lock {
            Some(handover_lock) => Some(handover_lock.lock().await),
            None => None,
        };
        loop {
            let (membership, seqs_to_move, commit) = self.with(|state| {
                state.check_store()?;
                if state.members.owner(mailbox) != Some(owner) {
                    return Err(MailboxError::Moving);
                }
                // `membership` is the member list that accompanies the rows. With rows, its flag `is_whole`
                // means that this instance held the whole mailbox. Without rows, it means that the owner now
                // does.
                let (mut membership, mut seqs_to_move) = (state.members.list(), Vec::new());
                membership.can_wait = can_wait;
                if state.has_rows(mailbox) {
                    membership.is_whole = state.begin_transfer_out(mailbox, owner);
                    seqs_to_move = state.step(mailbox, self.now(), |queues, ctx| {
                        queues.release_all(ctx);
                        queues.next_to_move()
                    });
                } else {
                    membership.is_whole = state.marks.is_split_with(mailbox, owner);
                }
                // A mark records that this instance holds only part of the mailbox.
                let is_marked = state.marks.has(mailbox);
                Ok((
                    is_marked.then_some(membership),
                    seqs_to_move.clone(),
                    state.commit(mailbox, seqs_to_move, true),
                ))
            })?;
            let rows: Vec<_> = commit.wait().await?.into_iter().flatten().collect();
            let Some(membership) = membership else { return Ok(()) };
            if rows.is_empty() == seqs_to_move.is_empty() {
                let rows = Receiver::of(pieces(encode(&rows)));
                let is_first_transfer = membership.is_whole && !seqs_to_move.is_empty();
                if let Err(error) = self.client.at(owner).take(membership, mailbox, rows).fail_fast().await {
                    let error = MailboxError::from(error);
                    if is_first_transfer && error.outcome() != Outcome::Unknown {
                        self.with(|state| state.cancel_transfer_out(mailbox, owner));
                    }
                    return Err(error);
                }
            }
            self.with(|state| {
                // If ownership changed during the call, keep the rows. Any that the peer sends back are
                // deduplicated.
                if state.members.owner(mailbox) != Some(owner) {
                    return;
                }
                if !seqs_to_move.is_empty() {
                    state.step(mailbox, self.now(), |queues, ctx| {
                        queues.delete_moved_rows(&seqs_to_move, ctx)
                    });
                } else if !state.has_rows(mailbox) {
                    state.unmark(mailbox);
                }
            });
            if seqs_to_move.is_empty() {
                return Ok(());
            }
        }
    }

    /// Stores rows that `holder` hands over. An empty set of rows means that `holder` has none left.
    pub(super) async fn take(
        &self,
        holder: &str,
        membership: &Meeting,
        mailbox: &str,
        rows: Receiver<Bytes>,
    ) -> Result<(), MailboxError> {
        let mailbox = Name::parse(mailbox)?.mailbox;
        let rows = decode::<Vec<Row>>(&join(rows, ROWS_BYTES_MAX).await?);
        let rows = rows.map_err(|why| MailboxError::Invalid(why.to_string()))?;
        let commit = self.with(|state| {
            state.merge_members(membership)?;
            state.check_store()?;
            if state.members.owner(mailbox) != Some(&state.name) {
                return Err(MailboxError::Moving);
            }
            // A mailbox works only at its owner, so one that is in use or has begun to move must get here.
            if membership.can_wait && membership.is_whole && !rows.is_empty() && !state.has_rows(mailbox) {
                state.check_capacity(0)?;
            }
            state.members.record_has_rows(holder, membership, mailbox, !rows.is_empty());
            if rows.is_empty() {
                state.finish_transfer_in(mailbox, holder, membership.is_whole);
            } else {
                // Importing is idempotent, because the holder resends the rows if it crashes before it has
                // deleted them.
                state.begin_transfer_in(mailbox, holder, membership.is_whole);
                state.import(mailbox, rows, self.now())?;
            }
            Ok(state.confirm(mailbox, true))
        });
        self.changed.notify_waiters();
        commit?.wait().await.map(drop)
    }
}

impl InstanceState {
    /// Checks that the instance has not lost its store. Without the store, it cannot know which rows it
    /// holds.
    fn check_store(&self) -> Result<(), MailboxError> {
        if self.has_lost_store() { Err(MailboxError::Away(self.name.clone())) } else { Ok(()) }
    }

    /// Merges another instance's member list.
    pub(super) fn merge_members(&mut self, membership: &Meeting) -> Result<(), MailboxError> {
        if self.is_shared {
            return Err(MailboxError::Invalid(format!(
                "{} has a shared store; all instances need the same kind",
                self.name
            )));
        }
        if matches!(self.phase, InstancePhase::Ended(_)) {
            return Err(MailboxError::Moving);
        }
        self.change_members(|members| members.merge(membership));
        Ok(())
    }
}
