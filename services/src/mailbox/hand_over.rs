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
    /// Hands all rows of a mailbox to its owner.
    pub(super) async fn hand_over(&self, mailbox: &str, owner: &str) -> Result<(), MailboxError> {
        let moving = self.with(|state| state.mailboxes.get(mailbox).map(|queues| Arc::clone(&queues.moving)));
        let _moving = match &moving {
            Some(moving) => Some(moving.lock().await),
            None => None,
        };
        loop {
            let (list, moved, commit) = self.with(|state| {
                state.check_store()?;
                if state.members.owner(mailbox) != Some(owner) {
                    return Err(MailboxError::Moving);
                }
                let (mut list, mut moved) = (state.members.list(), Vec::new());
                if state.has_rows(mailbox) {
                    list.is_whole = state.begin_transfer_out(mailbox, owner);
                    moved = state.step(mailbox, self.now(), |queues, ctx| {
                        queues.release_all(ctx);
                        queues.next_to_move()
                    });
                } else {
                    list.is_whole = state.marks.is_split_with(mailbox, owner);
                }
                let is_marked = state.marks.has(mailbox);
                Ok((is_marked.then_some(list), moved.clone(), state.commit(mailbox, moved, true)))
            })?;
            let rows: Vec<_> = commit.wait().await?.into_iter().flatten().collect();
            let Some(list) = list else { return Ok(()) };
            if rows.is_empty() == moved.is_empty() {
                let rows = Receiver::of(pieces(encode(&rows)));
                let is_first = list.is_whole && !moved.is_empty();
                if let Err(error) = self.client.at(owner).take(list, mailbox, rows).fail_fast().await {
                    let error = MailboxError::from(error);
                    if is_first && error.outcome() != Outcome::Unknown {
                        self.with(|state| state.cancel_transfer_out(mailbox, owner));
                    }
                    return Err(error);
                }
            }
            self.with(|state| {
                // If this instance owns the mailbox again, keep the rows. Rows that are sent back are then
                // deduplicated.
                if state.members.owner(mailbox) != Some(owner) {
                    return;
                }
                if !moved.is_empty() {
                    state.step(mailbox, self.now(), |queues, ctx| queues.moved(&moved, ctx));
                } else if !state.has_rows(mailbox) {
                    state.unmark(mailbox);
                }
            });
            if moved.is_empty() {
                return Ok(());
            }
        }
    }

    /// Stores rows from another instance.
    pub(super) async fn take(
        &self,
        holder: &str,
        list: &Meeting,
        mailbox: &str,
        rows: Receiver<Bytes>,
    ) -> Result<(), MailboxError> {
        let mailbox = Name::parse(mailbox)?.mailbox;
        let rows = decode::<Vec<Row>>(&join(rows, ROWS_BYTES_MAX).await?);
        let rows = rows.map_err(|why| MailboxError::Invalid(why.to_string()))?;
        let commit = self.with(|state| {
            state.merge_members(list)?;
            state.check_store()?;
            if state.members.owner(mailbox) != Some(&state.name) {
                return Err(MailboxError::Moving);
            }
            state.members.note_rows(holder, list, mailbox, !rows.is_empty());
            if rows.is_empty() {
                state.finish_transfer_in(mailbox, holder, list.is_whole);
            } else {
                // Importing is idempotent, because the holder resends the rows if it crashes before it has
                // deleted them.
                state.begin_transfer_in(mailbox, holder, list.is_whole);
                state.import(mailbox, rows, self.now())?;
            }
            Ok(state.commit(mailbox, [], true))
        });
        self.changed.notify_waiters();
        commit?.wait().await.map(drop)
    }
}

impl InstanceState {
    /// Checks that the instance has not lost its store, without which it cannot report what it holds.
    fn check_store(&self) -> Result<(), MailboxError> {
        if self.has_lost_store() { Err(MailboxError::Away(self.name.clone())) } else { Ok(()) }
    }

    /// Merges another instance's member list.
    pub(super) fn merge_members(&mut self, list: &Meeting) -> Result<(), MailboxError> {
        if self.is_shared {
            return Err(MailboxError::Invalid(format!(
                "{} has a shared store; all instances need the same kind",
                self.name
            )));
        }
        if matches!(self.phase, InstancePhase::Ended(_)) {
            return Err(MailboxError::Moving);
        }
        self.change_members(|members| members.merge(list));
        Ok(())
    }
}
