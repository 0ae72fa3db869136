//! Verifies a file that no node has open, and salvages its intact rows into a new file.

use std::{collections::BTreeSet, io, path::Path};

use serde::Serialize;

use super::{
    Embedded, explain,
    file::{self, Disk},
    inspection::Inspection,
    rows::Rows,
    scan::{FoundRow, scan},
};
use crate::{
    checksums::is_sound,
    mailbox::{Batch, Change, RowKey, StoreError},
};

/// Maximum damaged rows that a [`Verification`] lists. The rest are only counted.
const LISTED_ROWS_MAX: usize = 100;
/// Salvage writes its rows in batches of about this size.
const BATCH_BYTES: usize = 4 << 20;

/// The result of [`Embedded::verify`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Verification {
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

impl Embedded {
    /// Checks the structure of a file and each of its rows. It blocks, and never changes the file.
    ///
    /// # Errors
    /// The file cannot be read, has a newer format, or is open in a node. Damage is not an error.
    pub fn verify(file: &Path) -> Result<Verification, StoreError> {
        let verified = file::open_to_read(file).and_then(|disk| Verification::of(&disk, |_| Ok(())));
        verified.map_err(|why| explain(file, &why))
    }

    /// Like [`verify`](Self::verify), and also writes the intact rows to `new_file`. The result is a new
    /// store with its own [identity](crate::mailbox::Store::id).
    ///
    /// # Errors
    /// As for `verify`, or `new_file` already exists or cannot be written. No partial file is left behind.
    pub fn salvage(file: &Path, new_file: &Path) -> Result<Verification, StoreError> {
        let disk = file::open_to_read(file).map_err(|why| explain(file, &why))?;
        let salvaged = file::create(new_file, |new_disk, _| salvage(&disk, new_disk)).and_then(|salvaged| {
            Ok(salvaged.ok_or_else(|| io::Error::other("it exists already; name a new file"))?)
        });
        salvaged.map_err(|why| StoreError::new(format!("cannot salvage into {}", explain(new_file, &why))))
    }
}

pub(crate) fn salvage(disk: &Disk, new_disk: Disk) -> Result<Verification, redb::Error> {
    let (mut rows, mut changes, mut bytes) = (Rows::create(new_disk, None)?, Vec::new(), 0);
    let mut write = |changes| rows.apply(Batch { changes, ..Batch::default() }).map(drop);
    let verification = Verification::of(disk, |FoundRow { mailbox, row, .. }| {
        bytes += size_of::<(RowKey, Change)>() + row.entry.len() + row.body.len();
        changes
            .push((RowKey { mailbox, seq: row.seq }, Change::Set { entry: row.entry, body: Some(row.body) }));
        if bytes < BATCH_BYTES {
            return Ok(());
        }
        bytes = 0;
        write(std::mem::take(&mut changes))
    })?;
    write(changes)?;
    rows.close()?;
    Ok(verification)
}

impl Verification {
    /// Whether nothing is damaged.
    #[must_use]
    pub const fn is_sound(&self) -> bool {
        self.problems.is_empty() && self.damaged_rows == 0
    }

    fn of(
        disk: &Disk,
        mut on_intact_row: impl FnMut(FoundRow) -> Result<(), redb::Error>,
    ) -> Result<Self, redb::Error> {
        let inspection = Inspection::of(disk)?;
        let (format, problems) = (inspection.parsed_head.format(), inspection.problems.clone());
        let mut verification = Self { format, problems, ..Self::default() };
        scan(disk, &inspection, &mut |found| {
            if verification.count(&found) { on_intact_row(found) } else { Ok(()) }
        })?;
        Ok(verification)
    }

    /// Counts a row. Returns whether it is intact.
    fn count(&mut self, FoundRow { mailbox, row, damage, is_orphan }: &FoundRow) -> bool {
        // The rows with an empty mailbox name hold the member list. If such a row is orphaned (recovered from
        // a lost part of the file), it counts as damaged: an outdated list would claim mailboxes that have
        // moved since.
        if damage.is_any() || !is_sound(row) || (*is_orphan && mailbox.is_empty()) {
            self.damaged_rows += 1;
            let problem = "the list of instances, or a record of an unfinished handover, is damaged";
            if mailbox.is_empty() && !self.problems.iter().any(|known| known == problem) {
                self.problems.push(problem.to_owned());
            }
            if self.damaged.len() < LISTED_ROWS_MAX {
                self.damaged.push(DamagedRow { mailbox: mailbox.to_string(), at: row.seq.at });
            }
            return false;
        }
        self.sound_rows += 1;
        self.stray_rows += u64::from(*is_orphan);
        self.stray_settings.extend((*is_orphan && row.seq.at == 0).then(|| mailbox.to_string()));
        true
    }
}
