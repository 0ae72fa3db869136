//! Reads all rows of an inspected file without redb, and checks each.
//!
//! If leaves are lost, the scan searches the whole file. redb never changes a page in place, so free pages
//! often hold older versions of a leaf, and a leaf can outlive the branch that points to it.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;

use super::{
    block::{self, HEAD_BYTES, PackedRow},
    checksum::Seed,
    file::{Disk, JOURNAL, PAGE_BYTES},
    inspection::Inspection,
    numbers::u64_at,
    page::{self, Key, Pair},
    record::{Damage, Replay},
    snapshot::{Leaf, ORPHAN_PAGE_BYTES_MAX},
};
use crate::mailbox::{Change, Row, RowKey};

/// A row as found in the file.
pub(super) struct FoundRow {
    pub(super) mailbox: Arc<str>,
    pub(super) row: Row,
    pub(super) damage: Damage,
    /// Whether it is from a lost part of the tables. It may have been changed or deleted since.
    pub(super) is_orphan: bool,
}

type Visit<'a> = dyn FnMut(FoundRow) -> Result<(), redb::Error> + 'a;

struct Scan<'a> {
    disk: &'a Disk,
    salt: Option<u64>,
    /// Where the pieces of bodies are.
    pieces: BTreeMap<(RowKey, u8), Range<u64>>,
    orphans: Vec<Orphan>,
    /// The key ranges whose leaves are lost, in order.
    gaps: Vec<Gap>,
}

/// Bytes that may hold rows, but that no intact page references.
struct Orphan {
    /// The commit that wrote the bytes, or `u64::MAX` for a damaged leaf of the latest commit.
    commit: u64,
    /// `None` if the rows may belong to any mailbox.
    mailbox: Option<Arc<str>>,
    range: Range<u64>,
}

/// The key range between two intact leaves. `None` is the beginning or end of the table.
struct Gap {
    after: Option<RowKey>,
    before: Option<RowKey>,
}

/// Visits each row once, after applying the journal's changes to it.
pub(super) fn scan(disk: &Disk, inspection: &Inspection, visit: &mut Visit<'_>) -> Result<(), redb::Error> {
    let Inspection { salt, snapshot, has_all_rows, replay, .. } = inspection;
    let mut changes = BTreeMap::<_, Vec<_>>::new();
    for ((key, change), damage) in replay.changes.iter().zip(&replay.damage) {
        changes.entry(key.clone()).or_default().push((change, *damage));
    }
    let mut visit_changed = |found: FoundRow| {
        let key = RowKey { mailbox: Arc::clone(&found.mailbox), seq: found.row.seq };
        apply_changes(&key, Some(found), changes.remove(&key).unwrap_or_default()).map_or(Ok(()), &mut *visit)
    };
    let mut scan = Scan { disk, salt: *salt, pieces: BTreeMap::new(), orphans: Vec::new(), gaps: Vec::new() };
    if !has_all_rows && salt.is_some() {
        scan.search()?;
    }
    // Before format 4, a piece is protected only by its leaf's checksum.
    for leaf in snapshot.leaves("bodies").iter().filter(|leaf| leaf.is_sound || salt.is_some()) {
        scan.record_leaf(leaf.range.start, &disk.bytes(leaf.range.clone())?, false);
    }
    let leaves = match snapshot.leaves("blocks") {
        [] if !has_all_rows && snapshot.commit().is_none() => &[Leaf::default()],
        leaves => leaves,
    };
    scan.visit_table(leaves, *has_all_rows, false, &mut visit_changed)?;
    scan.visit_table(snapshot.leaves("entries"), *has_all_rows, true, &mut visit_changed)?;
    scan.fill_gaps(replay, &mut visit_changed)?;
    changes.into_iter().filter_map(|(key, changes)| apply_changes(&key, None, changes)).try_for_each(visit)
}

/// Applies the journal's changes to a row.
fn apply_changes(
    key: &RowKey,
    stored: Option<FoundRow>,
    changes: Vec<(&Change, Damage)>,
) -> Option<FoundRow> {
    changes.into_iter().fold(stored, |before, (change, mut damage)| {
        let Change::Set { entry, body } = change else { return None };
        let (body, is_orphan) = match (body, before) {
            (None, Some(before)) => {
                damage.body = before.damage.body;
                (before.row.body, before.is_orphan)
            }
            (body, _) => (body.clone().unwrap_or_default(), false),
        };
        let row = Row { seq: key.seq, entry: entry.clone(), body };
        Some(FoundRow { mailbox: Arc::clone(&key.mailbox), row, damage, is_orphan })
    })
}

impl Scan<'_> {
    /// Searches the whole file, and records every page that looks like a leaf.
    fn search(&mut self) -> io::Result<()> {
        for start in (JOURNAL.end..self.disk.len()?).step_by(PAGE_BYTES) {
            let first = self.disk.bytes(start..start + PAGE_BYTES as u64)?;
            let length = page::used_bytes(&first, None).filter(|_| page::is_leaf(&first)).map(|it| it as u64);
            if let Some(length) = length.filter(|length| *length <= ORPHAN_PAGE_BYTES_MAX) {
                self.record_leaf(start, &self.disk.bytes(start..start + length)?, true);
            }
        }
        Ok(())
    }

    /// Records the locations of a leaf's body pieces. For an orphaned leaf, also records its blocks.
    fn record_leaf(&mut self, start: u64, leaf: &[u8], is_orphan: bool) {
        for Pair { key, value, offset } in page::pairs(leaf, None).unwrap_or_default() {
            let Some(Key { mailbox, seq, piece }) = Key::of(key) else { continue };
            let range = start + offset as u64..start + (offset + value.len()) as u64;
            if let Some(number) = piece {
                self.pieces.insert((RowKey { mailbox: mailbox.into(), seq }, number), range);
            } else if let Some(commit) = u64_at(value, 0).filter(|_| is_orphan) {
                self.orphans.push(Orphan { commit, mailbox: Some(mailbox.into()), range });
            }
        }
    }

    /// Visits the rows of the trusted leaves, and records the gaps between them. `is_entries_table` selects
    /// the layout of format 1.
    fn visit_table(
        &mut self,
        leaves: &[Leaf],
        has_all_rows: bool,
        is_entries_table: bool,
        visit: &mut Visit<'_>,
    ) -> Result<(), redb::Error> {
        let (mut last, mut is_in_gap) = (None, false);
        for leaf in leaves {
            if !leaf.is_sound && !has_all_rows {
                self.orphans.push(Orphan { commit: u64::MAX, mailbox: None, range: leaf.range.clone() });
                is_in_gap = true;
                continue;
            }
            let bytes = self.disk.bytes(leaf.range.clone())?;
            for Pair { key, value, .. } in page::pairs(&bytes, None).unwrap_or_default() {
                let Some(Key { mailbox, seq, .. }) = Key::of(key) else { continue };
                let rows = match self.salt {
                    Some(_) => block::rows(value)?,
                    None if is_entries_table => {
                        vec![PackedRow { seq, entry: value, has_pieces: true, ..PackedRow::default() }]
                    }
                    None => block::legacy_rows(value)?,
                };
                let mailbox = Arc::<str>::from(mailbox);
                for row in rows {
                    let key = Some(RowKey { mailbox: Arc::clone(&mailbox), seq: row.seq });
                    if std::mem::take(&mut is_in_gap) {
                        self.gaps.push(Gap { after: last, before: key.clone() });
                    }
                    last = key;
                    visit(self.assemble_row(&mailbox, row)?)?;
                }
            }
        }
        self.gaps.extend(is_in_gap.then_some(Gap { after: last, before: None }));
        Ok(())
    }

    /// Visits the latest intact version of each orphaned row that falls in a gap.
    fn fill_gaps(&mut self, replay: &Replay, visit: &mut Visit<'_>) -> Result<(), redb::Error> {
        let Some(salt) = self.salt.filter(|_| !self.gaps.is_empty()) else { return Ok(()) };
        self.orphans.sort_by_key(|orphan| Reverse(orphan.commit));
        // A leaf that has lost its keys may belong to any mailbox whose name is still known.
        let keys = self.pieces.keys().map(|(key, _)| key).chain(replay.changes.iter().map(|(key, _)| key));
        let names = self.orphans.iter().filter_map(|orphan| orphan.mailbox.as_ref());
        let names = BTreeSet::from_iter(names.chain(keys.map(|key| &key.mailbox)));
        let mut seen = BTreeSet::new();
        for orphan in &self.orphans {
            let bytes = self.disk.bytes(orphan.range.clone())?;
            let names = orphan
                .mailbox
                .as_ref()
                .map_or_else(|| Vec::from_iter(names.iter().copied()), |name| vec![name]);
            let seeds = Vec::from_iter(names.into_iter().map(|name| (name, Seed::new(salt, name))));
            let mut at = 0;
            while at < bytes.len() {
                let Some((mailbox, row)) = row_at(&bytes[at..], &seeds) else {
                    at += 1;
                    continue;
                };
                at += HEAD_BYTES + row.entry.len();
                let key = RowKey { mailbox: Arc::clone(mailbox), seq: row.seq };
                if self.is_in_gap(&key) && !seen.contains(&key) {
                    let found = self.assemble_row(mailbox, row)?;
                    if !found.damage.is_any() {
                        at += row.tail.len();
                        seen.insert(key);
                        visit(FoundRow { is_orphan: true, ..found })?;
                    }
                }
            }
        }
        Ok(())
    }

    fn is_in_gap(&self, key: &RowKey) -> bool {
        let next = self.gaps.partition_point(|gap| gap.before.as_ref().is_some_and(|before| before <= key));
        self.gaps.get(next).is_some_and(|gap| gap.after.as_ref().is_none_or(|after| after < key))
    }

    /// Joins a row with the pieces of its body, and verifies its checksums.
    fn assemble_row(&self, mailbox: &Arc<str>, packed: PackedRow<'_>) -> io::Result<FoundRow> {
        let (seq, mut body) = (packed.seq, Vec::new());
        if packed.has_pieces {
            let piece = |number| (RowKey { mailbox: Arc::clone(mailbox), seq }, number);
            for (_, range) in self.pieces.range(piece(0)..=piece(u8::MAX)) {
                body.append(&mut self.disk.bytes(range.clone())?);
            }
        }
        body.extend_from_slice(packed.tail);
        let damage =
            self.salt.map(|salt| Seed::new(salt, mailbox)).map_or_else(Damage::default, |seed| Damage {
                entry: seed.sum(seq, packed.entry) != packed.entry_sum,
                body: seed.sum(seq, &body) != packed.body_sum,
            });
        let row = Row { seq, entry: Bytes::copy_from_slice(packed.entry), body: body.into() };
        Ok(FoundRow { mailbox: Arc::clone(mailbox), row, damage, is_orphan: false })
    }
}

/// The row that `bytes` begin with, if its entry has the right checksum for one of these mailboxes.
fn row_at<'a, 'n>(bytes: &'a [u8], seeds: &[(&'n Arc<str>, Seed)]) -> Option<(&'n Arc<str>, PackedRow<'a>)> {
    let (head, mut rest) = bytes.split_at_checked(HEAD_BYTES)?;
    let row = PackedRow::take(head, &mut rest).filter(|row| !row.entry.is_empty())?;
    seeds.iter().find(|(_, seed)| seed.sum(row.seq, row.entry) == row.entry_sum).map(|(name, _)| (*name, row))
}
