//! Checks a file that no node has open, and copies what is sound to a new file.

use std::{collections::BTreeSet, io, path::Path};

use serde::Serialize;

use super::{
    Embedded, explain,
    file::{self, Disk},
    inspection::Inspection,
    rows::Rows,
    scan::{Found, scan},
};
use crate::{
    mailbox::is_sound,
    store::{Batch, Change, RowKey, StoreError},
};

/// How many damaged rows a [`Verification`] names. The rest are counted.
const LISTED_ROWS_MAX: usize = 100;
/// Salvage writes its rows in batches of about this size.
const BATCH_BYTES: usize = 4 << 20;

/// What [`Embedded::verify`] has found in a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Verification {
    /// The format of the file, unless its head is damaged.
    pub format: Option<u32>,
    /// The damage whose extent is unknown. With any, the file does not open, and any row or change may be lost.
    pub problems: Vec<String>,
    /// How many rows are sound: messages, dead letters, remembered ids and settings. Salvage copies these.
    pub sound_rows: u64,
    /// How many of the sound rows are from a lost part of the file. They may have been changed or deleted since.
    pub stray_rows: u64,
    /// The mailboxes whose settings are such a row.
    pub stray_settings: BTreeSet<String>,
    /// How many rows have a damaged entry or body.
    pub damaged_rows: u64,
    /// The first hundred of them.
    pub damaged: Vec<DamagedRow>,
}

/// A row with a damaged entry or body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DamagedRow {
    /// Its mailbox. The row of the empty name lists the instances.
    pub mailbox: String,
    /// When the message was accepted, in about the microseconds since 1970. 0 for settings.
    pub at: u64,
}

impl Embedded {
    /// Checks the structure of a file and each of its rows. It blocks, and never changes the file.
    ///
    /// # Errors
    /// The file cannot be read, has a later format, or is open in a node. Damage is no error.
    pub fn verify(file: &Path) -> Result<Verification, StoreError> {
        let verified = file::open_to_read(file).and_then(|disk| Verification::of(&disk, |_| Ok(())));
        verified.map_err(|why| explain(file, &why))
    }

    /// As [`verify`](Self::verify), and writes the sound rows to `new_file`. That is another store, with an
    /// [identity](crate::store::Store::id) of its own.
    ///
    /// # Errors
    /// As `verify`; or `new_file` exists already, or cannot be written. No part of it is left then.
    pub fn salvage(file: &Path, new_file: &Path) -> Result<Verification, StoreError> {
        let disk = file::open_to_read(file).map_err(|why| explain(file, &why))?;
        let salvaged = file::create(new_file, |new_disk, _| salvage(&disk, new_disk)).and_then(|salvaged| {
            Ok(salvaged.ok_or_else(|| io::Error::other("it exists already; name a new file"))?)
        });
        salvaged.map_err(|why| StoreError::new(format!("cannot salvage into {}", explain(new_file, &why))))
    }
}

pub(in crate::store) fn salvage(disk: &Disk, new_disk: Disk) -> Result<Verification, redb::Error> {
    let (mut rows, mut changes, mut bytes) = (Rows::create(new_disk, None)?, Vec::new(), 0);
    let mut write = |changes| rows.apply(Batch { changes, ..Batch::default() }).map(drop);
    let verification = Verification::of(disk, |Found { mailbox, row, .. }| {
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

    fn of(disk: &Disk, mut keep: impl FnMut(Found) -> Result<(), redb::Error>) -> Result<Self, redb::Error> {
        let inspection = Inspection::of(disk)?;
        let (format, problems) = (inspection.beginning.format(), inspection.problems.clone());
        let mut verification = Self { format, problems, ..Self::default() };
        scan(disk, &inspection, &mut |found| if verification.count(&found) { keep(found) } else { Ok(()) })?;
        Ok(verification)
    }

    /// Returns whether the row is sound.
    fn count(&mut self, Found { mailbox, row, damage, is_stray }: &Found) -> bool {
        // An earlier list of instances would claim mailboxes that have moved since.
        if damage.is_any() || !is_sound(row) || (*is_stray && mailbox.is_empty()) {
            self.damaged_rows += 1;
            let problem = "the list of instances, or the mark of a move, is damaged";
            if mailbox.is_empty() && !self.problems.iter().any(|known| known == problem) {
                self.problems.push(problem.to_owned());
            }
            if self.damaged.len() < LISTED_ROWS_MAX {
                self.damaged.push(DamagedRow { mailbox: mailbox.to_string(), at: row.seq.at });
            }
            return false;
        }
        self.sound_rows += 1;
        self.stray_rows += u64::from(*is_stray);
        self.stray_settings.extend((*is_stray && row.seq.at == 0).then(|| mailbox.to_string()));
        true
    }
}
