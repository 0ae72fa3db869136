//! The row that stores a mailbox's settings, and conflict resolution between two such rows.

use serde::{Deserialize, Serialize};

use crate::mailbox::{
    Change, Row, Settings,
    entry::{seal, unseal},
    mailbox_state::{MailboxState, SETTINGS, StepContext, damage::LOST_SETTINGS},
    names::Side,
};

/// The fields of [`Settings`], and their [`Origin`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct SettingsRow {
    receivers: Vec<String>,
    senders: Vec<String>,
    topics: Vec<String>,
    set_at: u64,
    is_lost: bool,
}

/// Where the settings of a mailbox come from.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::mailbox) struct Origin {
    /// When the settings were set. 0 if they come from a backup, or from an earlier version.
    pub(super) set_at: u64,
    /// Whether the settings are a placeholder for damaged settings.
    pub(in crate::mailbox) is_lost: bool,
}

impl MailboxState {
    pub(in crate::mailbox) fn configure(&mut self, settings: Settings, ctx: &mut StepContext<'_>) {
        let set_at = ctx.now.max(self.origin.set_at.saturating_add(1));
        self.store_settings(settings, Origin { set_at, is_lost: false }, ctx);
        // New settings apply to later messages. The stored ones stay, also when the mailbox moves.
        for seq in self.refused() {
            self.change(Side::Live, seq, ctx, |entry| entry.unchecked = false);
        }
    }

    /// Loads the settings from the store.
    pub(super) fn restore_settings(&mut self, row: &Row, ctx: &mut StepContext<'_>) {
        let (settings, origin, is_intact) = self.read_settings(row, ctx);
        if is_intact {
            (self.settings, self.origin) = (settings, origin);
        } else {
            self.store_settings(settings, origin, ctx);
        }
    }

    /// Adopts settings from another instance, unless the local settings are newer. Returns whether it adopted
    /// them.
    pub(super) fn merge_settings(&mut self, row: &Row, ctx: &mut StepContext<'_>) -> bool {
        let (settings, origin, _) = self.read_settings(row, ctx);
        let has_local = self.settings != Settings::default();
        if has_local && settings != self.settings {
            let mailbox = &*self.name;
            tracing::warn!(target: "qmesh::mailbox", mailbox, "two instances have different settings; the newer settings apply");
        }
        let is_adopted = !has_local || origin.set_at > self.origin.set_at;
        if is_adopted {
            self.store_settings(settings, origin, ctx);
        }
        is_adopted
    }

    /// Drops the placeholder for damaged settings, so that an import can restore them.
    pub(in crate::mailbox) fn drop_lost_settings(&mut self, ctx: &mut StepContext<'_>) {
        if self.origin.is_lost {
            self.store_settings(Settings::default(), Origin::default(), ctx);
        }
    }

    /// Decodes the settings, and also returns whether the row is intact.
    fn read_settings(&mut self, row: &Row, ctx: &mut StepContext<'_>) -> (Settings, Origin, bool) {
        // `unseal` verifies the checksum that `seal` added, and decodes the entry.
        match unseal(&row.entry) {
            Ok(SettingsRow { receivers, senders, topics, set_at, is_lost }) => {
                (Settings { receivers, senders, topics }, Origin { set_at, is_lost }, true)
            }
            Err(_damaged) => {
                (self.settings_after_damage(ctx), Origin { set_at: ctx.now, is_lost: true }, false)
            }
        }
    }

    fn store_settings(&mut self, settings: Settings, origin: Origin, ctx: &mut StepContext<'_>) {
        let (Settings { receivers, senders, topics }, Origin { set_at, is_lost }) =
            (settings.clone(), origin);
        let entry = seal(&SettingsRow { receivers, senders, topics, set_at, is_lost });
        let is_default = settings == Settings::default();
        self.write(
            SETTINGS,
            if is_default { Change::Delete } else { Change::Set { entry, body: None } },
            ctx,
        );
        if self.origin.is_lost && !is_lost && self.side_of(LOST_SETTINGS).is_some() {
            self.delete_rows(&[LOST_SETTINGS], ctx);
        }
        (self.settings, self.origin) = (settings, origin);
    }
}
