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
    block::{self, HEAD_BYTES, Packed},
    checksum::Seed,
    file::{Disk, JOURNAL, PAGE_BYTES},
    inspection::Inspection,
    numbers::u64_at,
    page::{self, Key, Pair},
    record::{Damage, Replay},
    snapshot::{Leaf, STRAY_PAGE_BYTES_MAX},
};
use crate::store::{Change, Row, RowKey};

/// A row as found in the file.
pub(super) struct Found {
    pub(super) mailbox: Arc<str>,
    pub(super) row: Row,
    pub(super) damage: Damage,
    /// Whether it is from a lost part of the tables. It may have been changed or deleted since.
    pub(super) is_stray: bool,
}

type Visit<'a> = dyn FnMut(Found) -> Result<(), redb::Error> + 'a;

struct Scan<'a> {
    disk: &'a Disk,
    salt: Option<u64>,
    /// Where the pieces of bodies are.
    pieces: BTreeMap<(RowKey, u8), Range<u64>>,
    strays: Vec<Stray>,
    /// In order.
    gaps: Vec<Gap>,
}

/// Bytes that may hold rows, but that no intact page references.
struct Stray {
    commit: u64,
    /// `None` if the rows may belong to any mailbox.
    mailbox: Option<Arc<str>>,
    range: Range<u64>,
}

/// The rows between two sound leaves. `None` is the beginning or end of the table.
struct Gap {
    after: Option<RowKey>,
    before: Option<RowKey>,
}

/// Visits each row once, with the changes that the journal has for it.
pub(super) fn scan(disk: &Disk, inspection: &Inspection, visit: &mut Visit<'_>) -> Result<(), redb::Error> {
    let Inspection { salt, snapshot, is_whole, replay, .. } = inspection;
    let mut changes = BTreeMap::<_, Vec<_>>::new();
    for ((key, change), damage) in replay.changes.iter().zip(&replay.damage) {
        changes.entry(key.clone()).or_default().push((change, *damage));
    }
    let mut visit_changed = |found: Found| {
        let key = RowKey { mailbox: Arc::clone(&found.mailbox), seq: found.row.seq };
        changed(&key, Some(found), changes.remove(&key).unwrap_or_default()).map_or(Ok(()), &mut *visit)
    };
    let mut scan = Scan { disk, salt: *salt, pieces: BTreeMap::new(), strays: Vec::new(), gaps: Vec::new() };
    if !is_whole && salt.is_some() {
        scan.search()?;
    }
    // Before format 4, a piece is protected only by its leaf's checksum.
    for leaf in snapshot.leaves("bodies").iter().filter(|leaf| leaf.is_sound || salt.is_some()) {
        scan.note_leaf(leaf.range.start, &disk.bytes(leaf.range.clone())?, false);
    }
    let leaves = match snapshot.leaves("blocks") {
        [] if !is_whole && snapshot.commit().is_none() => &[Leaf::default()],
        leaves => leaves,
    };
    scan.table(leaves, *is_whole, false, &mut visit_changed)?;
    scan.table(snapshot.leaves("entries"), *is_whole, true, &mut visit_changed)?;
    scan.fill_gaps(replay, &mut visit_changed)?;
    changes.into_iter().filter_map(|(key, changes)| changed(&key, None, changes)).try_for_each(visit)
}

/// Applies the journal's changes to a row.
fn changed(key: &RowKey, stored: Option<Found>, changes: Vec<(&Change, Damage)>) -> Option<Found> {
    changes.into_iter().fold(stored, |before, (change, mut damage)| {
        let Change::Set { entry, body } = change else { return None };
        let (body, is_stray) = match (body, before) {
            (None, Some(before)) => {
                damage.body = before.damage.body;
                (before.row.body, before.is_stray)
            }
            (body, _) => (body.clone().unwrap_or_default(), false),
        };
        let row = Row { seq: key.seq, entry: entry.clone(), body };
        Some(Found { mailbox: Arc::clone(&key.mailbox), row, damage, is_stray })
    })
}

impl Scan<'_> {
    /// Records everything that looks like a leaf.
    fn search(&mut self) -> io::Result<()> {
        for start in (JOURNAL.end..self.disk.len()?).step_by(PAGE_BYTES) {
            let first = self.disk.bytes(start..start + PAGE_BYTES as u64)?;
            let length = page::used_bytes(&first, None).filter(|_| page::is_leaf(&first)).map(|it| it as u64);
            if let Some(length) = length.filter(|length| *length <= STRAY_PAGE_BYTES_MAX) {
                self.note_leaf(start, &self.disk.bytes(start..start + length)?, true);
            }
        }
        Ok(())
    }

    /// Notes where the pieces of a leaf are, and the blocks of a stray leaf.
    fn note_leaf(&mut self, start: u64, leaf: &[u8], is_stray: bool) {
        for Pair { key, value, offset } in page::pairs(leaf, None).unwrap_or_default() {
            let Some(Key { mailbox, seq, piece }) = Key::of(key) else { continue };
            let range = start + offset as u64..start + (offset + value.len()) as u64;
            if let Some(number) = piece {
                self.pieces.insert((RowKey { mailbox: mailbox.into(), seq }, number), range);
            } else if let Some(commit) = u64_at(value, 0).filter(|_| is_stray) {
                self.strays.push(Stray { commit, mailbox: Some(mailbox.into()), range });
            }
        }
    }

    /// Visits the rows of the leaves that can be trusted, and notes the gaps between them.
    fn table(
        &mut self,
        leaves: &[Leaf],
        is_whole: bool,
        has_entries: bool,
        visit: &mut Visit<'_>,
    ) -> Result<(), redb::Error> {
        let (mut last, mut is_in_gap) = (None, false);
        for leaf in leaves {
            if !leaf.is_sound && !is_whole {
                self.strays.push(Stray { commit: u64::MAX, mailbox: None, range: leaf.range.clone() });
                is_in_gap = true;
                continue;
            }
            let bytes = self.disk.bytes(leaf.range.clone())?;
            for Pair { key, value, .. } in page::pairs(&bytes, None).unwrap_or_default() {
                let Some(Key { mailbox, seq, .. }) = Key::of(key) else { continue };
                let rows = match self.salt {
                    Some(_) => block::rows(value)?,
                    None if has_entries => {
                        vec![Packed { seq, entry: value, has_pieces: true, ..Packed::default() }]
                    }
                    None => block::earlier_rows(value)?,
                };
                let mailbox = Arc::<str>::from(mailbox);
                for row in rows {
                    let key = Some(RowKey { mailbox: Arc::clone(&mailbox), seq: row.seq });
                    if std::mem::take(&mut is_in_gap) {
                        self.gaps.push(Gap { after: last, before: key.clone() });
                    }
                    last = key;
                    visit(self.found(&mailbox, row)?)?;
                }
            }
        }
        self.gaps.extend(is_in_gap.then_some(Gap { after: last, before: None }));
        Ok(())
    }

    /// Visits the latest intact version of each stray row that falls in a gap.
    fn fill_gaps(&mut self, replay: &Replay, visit: &mut Visit<'_>) -> Result<(), redb::Error> {
        let Some(salt) = self.salt.filter(|_| !self.gaps.is_empty()) else { return Ok(()) };
        self.strays.sort_by_key(|stray| Reverse(stray.commit));
        // A leaf that has lost its keys may belong to any mailbox whose name is still known.
        let keys = self.pieces.keys().map(|(key, _)| key).chain(replay.changes.iter().map(|(key, _)| key));
        let names = self.strays.iter().filter_map(|stray| stray.mailbox.as_ref());
        let names = BTreeSet::from_iter(names.chain(keys.map(|key| &key.mailbox)));
        let mut seen = BTreeSet::new();
        for stray in &self.strays {
            let bytes = self.disk.bytes(stray.range.clone())?;
            let names = stray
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
                    let found = self.found(mailbox, row)?;
                    if !found.damage.is_any() {
                        at += row.tail.len();
                        seen.insert(key);
                        visit(Found { is_stray: true, ..found })?;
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

    fn found(&self, mailbox: &Arc<str>, packed: Packed<'_>) -> io::Result<Found> {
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
        Ok(Found { mailbox: Arc::clone(mailbox), row, damage, is_stray: false })
    }
}

/// The row that `bytes` begin with, if its entry has the right checksum for one of these mailboxes.
fn row_at<'a, 'n>(bytes: &'a [u8], seeds: &[(&'n Arc<str>, Seed)]) -> Option<(&'n Arc<str>, Packed<'a>)> {
    let (head, mut rest) = bytes.split_at_checked(HEAD_BYTES)?;
    let row = Packed::take(head, &mut rest).filter(|row| !row.entry.is_empty())?;
    seeds.iter().find(|(_, seed)| seed.sum(row.seq, row.entry) == row.entry_sum).map(|(name, _)| (*name, row))
}
