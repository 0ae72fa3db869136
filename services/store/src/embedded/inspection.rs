//! Determines, without modifying the file, whether it contains the latest version of every row.

use std::io;

use super::{
    block,
    checksum::Seed,
    file::{Disk, JOURNAL},
    head::{ParsedHead, State},
    journal::Sectors,
    page::{self, Key},
    pages::PageSums,
    record::{Epoch, Replay},
    snapshot::{Slot, Snapshot},
};

pub(super) struct Inspection {
    pub(super) parsed_head: ParsedHead,
    /// `None` if the tables have a format before 4.
    pub(super) salt: Option<u64>,
    /// The latest commit, or what is left of it.
    pub(super) snapshot: Snapshot,
    /// Whether no rows are missing from the snapshot. Their entries and bodies may still be damaged.
    pub(super) has_all_rows: bool,
    /// The checksums of the pages that the inspection has read.
    pub(super) sums: PageSums,
    /// The changes in the journal that follow the snapshot.
    pub(super) replay: Replay,
    pub(super) has_damaged_sectors: bool,
    /// Human-readable descriptions of damage whose extent is unknown.
    pub(super) problems: Vec<String>,
}

impl Inspection {
    pub(super) fn of(disk: &Disk) -> io::Result<Self> {
        let (parsed_head, sectors, mut sums) =
            (ParsedHead::read(disk)?, Sectors::read(disk)?, PageSums::default());
        let head = parsed_head.head();
        let synced = head.map_or(0, |head| head.commit).max(sectors.latest_commit());
        let mut snapshot = latest_snapshot(disk, synced, &mut sums)?;
        let salt =
            head.filter(|head| head.commit > 0).map(|head| head.salt).or_else(|| snapshot.meta("salt"));
        let table_problem = tables_problem(disk, &snapshot, salt)?;
        let commit = snapshot.commit().unwrap_or(synced);
        // Skip the replay only if the head proves that the journal is empty. Otherwise damaged sectors could
        // hide lost records.
        let is_journal_empty = sectors.latest_commit() < commit
            && head.is_some_and(|head| {
                head.state == State::Closed || (head.state == State::Opening && head.commit < commit)
            });
        let replay = match (salt, snapshot.meta("epoch")) {
            (Some(salt), _) if !is_journal_empty => sectors.replay(Epoch { salt, commit }),
            (None, Some(epoch)) => sectors.replay_legacy(epoch)?,
            _ => Replay::default(),
        };
        let mut problems = Vec::new();
        match parsed_head {
            ParsedHead::Damaged(why) => problems.push(why.to_owned()),
            ParsedHead::Earlier(_) if salt.is_some() => problems.push("the head is out of date".to_owned()),
            ParsedHead::Earlier(_) | ParsedHead::Present(_) => {}
        }
        if salt.is_none() && snapshot.commit().is_none() && parsed_head.format().is_none() {
            // Discard the snapshot, because the format of its blocks is unknown.
            snapshot = Snapshot::default();
        }
        let (has_all_rows, has_damaged_sectors) = (table_problem.is_none(), sectors.has_damage());
        problems.extend(table_problem);
        problems.extend(replay.has_loss.then(|| "records of the journal are lost".to_owned()));
        Ok(Self { parsed_head, salt, snapshot, has_all_rows, sums, replay, has_damaged_sectors, problems })
    }

    /// Whether every row's checksums must be verified to show that its entry and body are intact.
    pub(super) fn may_have_damaged_rows(&self) -> bool {
        let was_opening = self.parsed_head.head().is_some_and(|head| head.state == State::Opening);
        was_opening || !self.snapshot.is_sound() || self.replay.damage.iter().any(|damage| damage.is_any())
    }
}

/// Returns the latest intact commit. `synced` is the last commit known to be on disk. If a later commit is
/// torn, the previous one is used.
fn latest_snapshot(disk: &Disk, synced: u64, sums: &mut PageSums) -> io::Result<Snapshot> {
    let mut damaged = Vec::new();
    for slot in Slot::read(disk, synced == 0)? {
        let snapshot = Snapshot::read(disk, slot, sums)?;
        match snapshot.commit() {
            Some(commit) if commit < synced => {}
            Some(_) if snapshot.is_sound() => return Ok(snapshot),
            _ => damaged.push(snapshot),
        }
    }
    Ok(damaged.into_iter().min_by_key(|snapshot| snapshot.commit() != Some(synced)).unwrap_or_default())
}

fn tables_problem(disk: &Disk, snapshot: &Snapshot, salt: Option<u64>) -> io::Result<Option<String>> {
    let length = disk.len()?;
    let first_page = snapshot.lost.first().copied().or_else(|| snapshot.damaged().next());
    Ok(match (first_page, salt) {
        _ if length <= JOURNAL.end => Some(format!("the file ends after {length} bytes, before its tables")),
        (None, _) if snapshot.commit().is_none() => {
            Some("the latest commit of the tables is lost".to_owned())
        }
        (None, _) if snapshot.meta("salt") != salt => Some("the tables belong to another file".to_owned()),
        (None, _) => None,
        (Some(_), Some(salt)) if snapshot.lost.is_empty() && digest_matches(disk, snapshot, salt)? => None,
        (Some(offset), _) if offset >= disk.pages_end()? => {
            Some(format!("the file ends after {length} bytes, within its tables"))
        }
        (Some(offset), _) => Some(format!("the tables have damaged pages, one of them at byte {offset}")),
    })
}

fn digest_matches(disk: &Disk, snapshot: &Snapshot, salt: u64) -> io::Result<bool> {
    let mut digest = 0_u64;
    for leaf in ["blocks", "bodies"].iter().flat_map(|table| snapshot.leaves(table)) {
        let Some(part) = digest_of(&disk.bytes(leaf.range.clone())?, salt) else { return Ok(false) };
        digest = digest.wrapping_add(part);
    }
    Ok(snapshot.meta("digest") == Some(digest))
}

fn digest_of(leaf: &[u8], salt: u64) -> Option<u64> {
    let mut digest = 0_u64;
    for pair in page::pairs(leaf, None)? {
        let Key { mailbox, seq, piece } = Key::of(pair.key)?;
        let seed = Seed::new(salt, mailbox);
        digest = digest.wrapping_add(if let Some(number) = piece {
            seed.piece(seq, number, pair.value)
        } else {
            block::rows(pair.value)
                .ok()?
                .iter()
                .map(|row| seed.row(row))
                .fold(seed.block(seq), u64::wrapping_add)
        });
    }
    Some(digest)
}
