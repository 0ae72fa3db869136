//! The report about a verified file.

use std::collections::BTreeSet;

use serde::Serialize;

/// Maximum damaged rows that a [`Verification`] lists. The rest are only counted.
pub(super) const LISTED_ROWS_MAX: usize = 100;

/// The result of [`Embedded::verify`](crate::Embedded::verify).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Verification {
    /// Whether it is the state file of a durable service. All of its damage is in `problems`, and its rows are
    /// entities, their rows and replies, and the changes in the journal.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_entities: bool,
    /// The format of the file, unless its head is damaged.
    pub format: Option<u32>,
    /// Damage whose extent is unknown. If there is any, the file does not open, and any row or change may be
    /// lost.
    pub problems: Vec<String>,
    /// The number of intact rows: messages, dead letters, deduplication ids and settings. Salvage copies
    /// these rows.
    pub sound_rows: u64,
    /// The number of intact rows recovered from a lost part of the file. They may have been changed or
    /// deleted since.
    pub stray_rows: u64,
    /// The mailboxes whose settings were recovered from a lost part of the file.
    pub stray_settings: BTreeSet<String>,
    /// The number of rows with a damaged entry or body.
    pub damaged_rows: u64,
    /// The first hundred damaged rows.
    pub damaged: Vec<DamagedRow>,
}

/// A row with a damaged entry or body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DamagedRow {
    /// Its mailbox. The row with an empty name is the member list.
    pub mailbox: String,
    /// When the message was accepted, in approximate Unix microseconds. 0 for settings.
    pub at: u64,
}
