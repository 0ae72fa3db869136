//! Loads a mailbox's rows from the store, and imports and exports them during a handover. Pure.

use crate::mailbox::{
    Change, DeadReason, Row, Seq, Settings,
    entry::{Entry, MessageState, unseal},
    mailbox_state::{MailboxState, SETTINGS, StepContext},
    names::Side,
};

/// Maximum rows per handover batch.
const MOVED_ROWS: usize = 2048;
/// Maximum message bytes per handover batch. The last message may exceed it.
const MOVED_BYTES: u64 = 4 << 20;

impl MailboxState {
    /// Loads a row from the store.
    pub(in crate::mailbox) fn restore(&mut self, row: &Row, ctx: &mut StepContext<'_>) {
        if row.seq == SETTINGS {
            self.restore_settings(row, ctx);
        // Skip a row that is already in memory, such as the dead letter that reports damaged settings.
        } else if self.side_of(row.seq).is_none() {
            // `unseal` verifies the checksum of the entry, and decodes it.
            match unseal(&row.entry) {
                Ok(entry) => self.add_entry(row.seq, entry, ctx),
                Err(why) => self.add_unreadable(row.seq, &why.to_string(), ctx),
            }
        }
    }

    /// Dead-letters the *stuck* messages of a loaded mailbox, if the limits now allow it. A stuck message is
    /// undeliverable, and is waiting for space in the dead-letter queue.
    pub(in crate::mailbox) fn end_restore(&mut self, ctx: &mut StepContext<'_>) {
        self.dead_letter_stuck(ctx);
    }

    fn add_entry(&mut self, seq: Seq, mut entry: Entry, ctx: &mut StepContext<'_>) {
        // If the node stopped during a delivery attempt, the message may have caused the crash. Set `alone`,
        // so that its next receiver holds no other message at the same time.
        entry.alone |= entry.attempts > 0 && entry.due == 0;
        let id = self.recent.id_of_loaded(&entry, ctx.forward_step, ctx.limits);
        let is_remembered = self.recent.insert(seq, id, ctx.now, ctx.limits);
        match entry.fate {
            MessageState::Done if is_remembered => self.tombstones += 1,
            MessageState::Done => self.write(seq, Change::Delete, ctx),
            MessageState::Live | MessageState::Stuck(_) => self.add_live(seq, entry, ctx),
            MessageState::Dead(_) => self.add_dead(seq, entry, ctx),
        }
    }

    /// Imports a row from another instance. Duplicate rows and duplicate ids are stored only once.
    pub(in crate::mailbox) fn import(&mut self, row: Row, ctx: &mut StepContext<'_>) {
        let seq = row.seq;
        if seq == SETTINGS {
            if self.merge_settings(&row, ctx) {
                for seq in self.refused() {
                    self.check_sender(seq, ctx);
                }
            }
            return;
        }
        let entry: Entry = match unseal(&row.entry) {
            Ok(entry) => entry,
            Err(_) if self.side_of(seq).is_some() || self.recent.has_row(seq) => return,
            Err(why) => {
                self.write(seq, Change::Set { entry: row.entry, body: Some(row.body) }, ctx);
                return self.add_unreadable(seq, &why.to_string(), ctx);
            }
        };
        if let Some(side) = self.side_of(seq) {
            if entry.fate == MessageState::Done {
                self.delete_message(side, seq, ctx);
            }
            return;
        }
        let id = self.recent.id_of_loaded(&entry, ctx.forward_step, ctx.limits);
        if self.recent.has_row(seq) || self.recent.has_id(id, ctx.now) {
            return;
        }
        self.write(seq, Change::Set { entry: row.entry, body: Some(row.body) }, ctx);
        self.add_entry(seq, entry, ctx);
        self.check_sender(seq, ctx);
    }

    /// Makes a message a dead letter if it was accepted without the settings that refuse its sender.
    fn check_sender(&mut self, seq: Seq, ctx: &mut StepContext<'_>) {
        if self.live.items.get(seq).is_some_and(|item| self.is_refused(&item.entry)) {
            self.dead_letter(seq, DeadReason::Refused, "", ctx);
        }
    }

    /// Returns the live messages that [`check_sender`](Self::check_sender) would set aside.
    pub(super) fn refused(&self) -> Vec<Seq> {
        self.live.items.iter().filter(|(_, item)| self.is_refused(&item.entry)).map(|(seq, _)| seq).collect()
    }

    fn is_refused(&self, entry: &Entry) -> bool {
        // The placeholder for damaged settings says nothing about the messages from before the damage.
        let is_exempt = self.origin.is_lost && entry.at <= self.origin.set_at;
        entry.unchecked && !is_exempt && !self.settings.allow_sender(&entry.sender)
    }

    /// Returns the next rows to hand over: settings, then messages in order, dead letters and deduplication
    /// ids.
    pub(in crate::mailbox) fn next_to_move(&self) -> Vec<Seq> {
        let mut rows = Vec::from_iter((self.settings != Settings::default()).then_some(SETTINGS));
        let side = if self.live.items.is_empty() { Side::Dead } else { Side::Live };
        rows.extend(self.first(side, SETTINGS, MOVED_ROWS, MOVED_BYTES));
        // Add the tombstones (rows kept only for deduplication) once few messages remain. With many messages,
        // the scan would be slow.
        if self.live.items.len() + self.dead.items.len() <= MOVED_ROWS {
            let tombstones = self.recent.rows().filter(|seq| self.side_of(*seq).is_none());
            rows.extend(tombstones.take(MOVED_ROWS.saturating_sub(rows.len())));
        }
        rows
    }

    /// Deletes rows that another instance has stored. The settings row is deleted only when no other row
    /// remains, because the settings restrict access to the other rows.
    pub(in crate::mailbox) fn delete_moved_rows(&mut self, rows: &[Seq], ctx: &mut StepContext<'_>) {
        let message_rows = rows.strip_prefix(&[SETTINGS]);
        self.delete_rows(message_rows.unwrap_or(rows), ctx);
        if message_rows.is_some() && self.rows() == 1 && self.settings != Settings::default() {
            (self.settings, self.origin) = Default::default();
            self.write(SETTINGS, Change::Delete, ctx);
        }
    }

    /// Deletes the rows of messages, and forgets their ids.
    pub(in crate::mailbox) fn delete_rows(&mut self, rows: &[Seq], ctx: &mut StepContext<'_>) {
        for seq in rows.iter().copied() {
            match self.side_of(seq) {
                Some(side) => drop(self.remove(side, seq)),
                None => self.tombstones -= usize::from(self.recent.has_row(seq)),
            }
            self.recent.remove(seq);
            self.write(seq, Change::Delete, ctx);
        }
    }
}
