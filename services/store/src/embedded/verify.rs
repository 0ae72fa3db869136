//! Verifies a file that no node has open, and salvages its intact rows into a new file.

use std::{
    fs::File,
    io::{self, Read as _},
    path::Path,
};

use super::{
    Embedded, explain,
    file::{self, Disk},
    head::{self, ParsedHead},
    inspection::Inspection,
    rows::Rows,
    scan::{FoundRow, scan},
    state,
    verification::{DamagedRow, LISTED_ROWS_MAX, Verification},
};
use crate::{
    checksums::is_sound,
    mailbox::{Batch, Change, RowKey, StoreError},
};

/// Salvage writes its rows in batches of about this size.
const BATCH_BYTES: usize = 4 << 20;

impl Embedded {
    /// Checks the structure and the rows of a mailbox file or a state file. It blocks, and never changes the file.
    ///
    /// # Errors
    /// The file cannot be read, has a newer format, or is open in a node. Damage is not an error.
    pub fn verify(file: &Path) -> Result<Verification, StoreError> {
        let verified = file::open_to_read(file).and_then(|disk| {
            if is_state_file(&disk)? {
                state::verify(&disk, None)
            } else {
                Verification::of(&disk, |_| Ok(()))
            }
        });
        verified.map_err(|why| explain("mailbox", file, &why))
    }

    /// Like [`verify`](Self::verify), and also writes the intact rows to `new_file`. The result is a new
    /// store with its own [identity](crate::mailbox::Store::id).
    ///
    /// # Errors
    /// As for `verify`, or `new_file` already exists or cannot be written. No partial file is left behind.
    pub fn salvage(file: &Path, new_file: &Path) -> Result<Verification, StoreError> {
        let disk = file::open_to_read(file).map_err(|why| explain("mailbox", file, &why))?;
        let salvaged = file::create(new_file, |new_disk| salvage(&disk, new_disk)).and_then(|salvaged| {
            Ok(salvaged.ok_or_else(|| io::Error::other("it exists already; name a new file"))?)
        });
        salvaged.map_err(|why| {
            StoreError::new(format!("cannot salvage into {}", explain("mailbox", new_file, &why)))
        })
    }

    /// Whether a file begins like a mailbox file or a state file. A node may have it open.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn is_store(file: &Path) -> io::Result<bool> {
        let mut start = Vec::new();
        File::open(file)?.take(head::MAGIC.len() as u64).read_to_end(&mut start)?;
        Ok(start == head::MAGIC || start == state::MAGIC)
    }
}

/// Tells the two kinds of files apart, also if the head is damaged.
fn is_state_file(disk: &Disk) -> io::Result<bool> {
    let start = disk.bytes(0..head::MAGIC.len() as u64)?;
    let likeness = |magic: &[u8]| start.iter().zip(magic).filter(|(one, other)| one == other).count();
    Ok(start != head::MAGIC && (likeness(state::MAGIC) + 1 >= start.len() || state::has_entities(disk)?))
}

pub(crate) fn salvage(disk: &Disk, new_disk: Disk) -> Result<Verification, redb::Error> {
    if is_state_file(disk)? {
        return state::verify(disk, Some(new_disk));
    }
    let (mut rows, mut changes, mut bytes) = (Rows::create(new_disk)?, Vec::new(), 0);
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
        let parsed_head = ParsedHead::read(disk)?;
        let inspection = Inspection::of_mailboxes(disk, parsed_head)?;
        let (format, problems) = (parsed_head.format(), inspection.problems.clone());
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
