//! The mailbox operations that exports and imports use. Pure.

use std::iter;

use crate::mailbox::{
    Limits, MailboxError, Seq,
    entry::{Entry, MessageState},
    mailbox_state::MailboxState,
};

impl MailboxState {
    /// Returns the messages and dead letters after a sequence number, merged in order, with their sizes.
    pub(in crate::mailbox) fn all_after(&self, after: Seq) -> impl Iterator<Item = (Seq, u64)> {
        let [mut live, mut dead] = [&self.live, &self.dead]
            .map(|queue| queue.items.after(after).map(|(seq, item)| (seq, item.entry.bytes)).peekable());
        iter::from_fn(move || {
            live.next_if(|next| dead.peek().is_none_or(|dead| next < dead)).or_else(|| dead.next())
        })
    }

    /// How many messages and dead letters the mailbox has.
    pub(in crate::mailbox) const fn all_messages(&self) -> u64 {
        self.live.usage.messages + self.dead.usage.messages
    }

    /// The entry of a message or dead letter.
    pub(in crate::mailbox) fn entry(&self, seq: Seq) -> Option<&Entry> {
        self.side_of(seq).map(|side| &self.queue(side).items[seq].entry)
    }

    /// Whether this message's row or id is still within the deduplication window.
    pub(in crate::mailbox) fn was_recently_accepted(
        &self,
        seq: Seq,
        entry: &Entry,
        now: u64,
        limits: &Limits,
    ) -> bool {
        self.recent.has_row(seq) || self.recent.has_id(self.recent.id_of(entry, limits), now)
    }

    /// Whether this message is deleted, and its row is only kept for deduplication.
    pub(in crate::mailbox) fn has_tombstone(&self, seq: Seq) -> bool {
        self.recent.has_row(seq) && self.side_of(seq).is_none()
    }

    /// Checks the limits for a message or a dead letter.
    pub(in crate::mailbox) fn check_capacity_for(
        &self,
        entry: &Entry,
        limits: &Limits,
    ) -> Result<(), MailboxError> {
        let dead = self.dead.usage;
        // `fate` is the message's state. Dead letters have limits of their own.
        match entry.fate {
            MessageState::Dead(_) if dead.fits(entry.bytes, limits.dead_messages, limits.dead_bytes) => {
                Ok(())
            }
            MessageState::Dead(_) => Err(MailboxError::Full(format!(
                "the mailbox {} has {} dead letters, with {} bytes in total",
                self.name, dead.messages, dead.bytes
            ))),
            _ => self.check_capacity(entry, limits),
        }
    }
}
