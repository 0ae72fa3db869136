//! Quarantines damaged rows as dead letters, which stay visible until an operator purges them.

use crate::mailbox::{
    Change, Dead, DeadReason, Seq, Settings, StoreError,
    entry::{Entry, MessageState, seal},
    mailbox_state::{MailboxState, StepContext},
    names::Side,
};

/// The dead letter that reports damaged settings.
pub(super) const LOST_SETTINGS: Seq = Seq { at: 1, origin: 0 };

impl MailboxState {
    /// Turns a message whose row is damaged into a dead letter, unless the message is gone. The row keeps its
    /// body.
    pub(in crate::mailbox) fn quarantine(&mut self, seq: Seq, why: &StoreError, ctx: &mut StepContext<'_>) {
        if let Some(entry) = self.side_of(seq).and_then(|side| self.remove(side, seq)) {
            self.add_damaged(seq, entry, &why.to_string(), ctx);
        }
    }

    /// Adds a dead letter for a row whose entry cannot be read.
    pub(super) fn add_unreadable(&mut self, seq: Seq, why: &str, ctx: &mut StepContext<'_>) {
        // Build a placeholder entry. `add_damaged` sets its state (`fate`) and marks it as damaged.
        let entry = Entry {
            sender: "node/unknown".into(),
            id: format!("damaged-{}-{}", seq.at, seq.origin).into(),
            key: None,
            at: seq.at / 1000,
            bytes: 0,
            ttl: 0,
            ends: 0,
            due: 0,
            attempts: 0,
            fate: MessageState::Live,
            unchecked: false,
            sum: 0,
            damaged: false,
            alone: false,
            entity: None,
        };
        self.add_damaged(seq, entry, why, ctx);
    }

    /// Returns the strictest settings, to replace unreadable ones: only the owner may use the mailbox.
    pub(super) fn settings_after_damage(&mut self, ctx: &mut StepContext<'_>) -> Settings {
        if self.side_of(LOST_SETTINGS).is_none() {
            let why = "the settings of the mailbox are lost, and only its owner may use it until they are set again";
            self.add_unreadable(LOST_SETTINGS, why, ctx);
        }
        Settings::default().sender(format!("node/{}", self.name.split('/').next().unwrap_or_default()))
    }

    /// Adds a damaged message to the dead letters. The dead-letter limits do not apply, because the row is
    /// already stored.
    fn add_damaged(&mut self, seq: Seq, entry: Entry, why: &str, ctx: &mut StepContext<'_>) {
        if self.damaged == 0 {
            let mailbox = &*self.name;
            tracing::error!(target: "qmesh::mailbox", mailbox, why, "a stored row is damaged, and is set aside as a dead letter");
        }
        // 0.1.4 cannot decode a new `DeadReason`, so reuse an existing variant.
        let dead = Dead { reason: DeadReason::Rejected, detail: format!("damaged in the store: {why}") };
        let entry = Entry { fate: MessageState::Dead(Box::new(dead)), damaged: true, key: None, ..entry };
        self.write(seq, Change::Set { entry: seal(&entry), body: None }, ctx);
        self.add_dead(seq, entry, ctx);
        ctx.counts.dead += 1;
    }

    pub(super) fn add_dead(&mut self, seq: Seq, entry: Entry, ctx: &mut StepContext<'_>) {
        self.damaged += u64::from(entry.damaged);
        self.dead.insert(seq, Entry { due: 0, alone: false, ..entry });
        self.schedule(Side::Dead, seq, ctx);
    }
}
