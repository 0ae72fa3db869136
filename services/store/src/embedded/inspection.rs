//! Determines, without modifying the file, whether it contains the latest version of every row.

use std::io;

use super::{
    block,
    checksum::Seed,
    file::{Disk, JOURNAL, damage},
    head::{ParsedHead, State},
    journal::Sectors,
    page::{self, Key},
    pages::PageSums,
    record::{Epoch, Replay},
    snapshot::{Slot, Snapshot},
};

const JOURNAL_LOSS: &str = "records of the journal are lost";

pub(super) struct Inspection {
    /// `None` for a state file, and for mailboxes in a format before 4.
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
    pub(super) fn of_mailboxes(disk: &Disk, parsed_head: ParsedHead) -> io::Result<Self> {
        let (sectors, mut sums) = (Sectors::read(disk)?, PageSums::default());
        let head = parsed_head.head();
        let synced = head.map_or(0, |head| head.commit).max(sectors.latest_commit());
        let mut snapshot =
            latest_snapshot(disk, Slot::read(disk, synced == 0)?, synced, Snapshot::commit, &mut sums)?;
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
        problems.extend(replay.has_loss.then(|| JOURNAL_LOSS.to_owned()));
        Ok(Self { salt, snapshot, has_all_rows, sums, replay, has_damaged_sectors, problems })
    }

    /// Inspects the state file with this id, whose head records the checkpoint `synced`. Its rows have no
    /// checksums for the file, so all damage is a problem.
    pub(super) fn of_state(disk: &Disk, id: u64, synced: u64) -> io::Result<Self> {
        let (sectors, mut sums) = (Sectors::read(disk)?, PageSums::default());
        let (synced, epoch_of) = (synced.max(sectors.latest_commit()), |it: &Snapshot| it.meta("epoch"));
        let mut snapshot = latest_snapshot(disk, Slot::read(disk, true)?, synced, epoch_of, &mut sums)?;
        let mut problems = Vec::from_iter(tables_problem(disk, &snapshot, None)?);
        let (has_all_rows, has_damaged_sectors) = (problems.is_empty(), sectors.has_damage());
        let replay = sectors.replay(Epoch { salt: id, commit: epoch_of(&snapshot).unwrap_or(synced) });
        if epoch_of(&snapshot).is_none() && snapshot.leaves("entities").is_empty() {
            // Only the checkpoint before is left to salvage.
            snapshot = latest_snapshot(disk, Slot::read(disk, false)?, 0, epoch_of, &mut sums)?;
        }
        let has_loss = replay.has_loss || replay.damage.iter().any(|damage| damage.is_any());
        problems.extend(has_loss.then(|| JOURNAL_LOSS.to_owned()));
        Ok(Self { salt: None, snapshot, has_all_rows, sums, replay, has_damaged_sectors, problems })
    }

    /// Fails if the file may have lost rows.
    pub(super) fn check(self) -> io::Result<Self> {
        if self.problems.is_empty() { Ok(self) } else { Err(damage(self.problems.join(", and "))) }
    }

    /// Whether every row's checksums must be verified to show that its entry and body are intact.
    pub(super) fn may_have_damaged_rows(&self, parsed_head: ParsedHead) -> bool {
        let was_opening = parsed_head.head().is_some_and(|head| head.state == State::Opening);
        was_opening || !self.snapshot.is_sound() || self.replay.damage.iter().any(|damage| damage.is_any())
    }
}

/// Returns the latest intact commit. `synced` is the last commit known to be on disk. If a later commit is
/// torn, the previous one is used.
fn latest_snapshot(
    disk: &Disk,
    slots: Vec<Slot>,
    synced: u64,
    commit_of: fn(&Snapshot) -> Option<u64>,
    sums: &mut PageSums,
) -> io::Result<Snapshot> {
    let mut damaged = Vec::new();
    for slot in slots {
        let snapshot = Snapshot::read(disk, slot, sums)?;
        match commit_of(&snapshot) {
            Some(commit) if commit < synced => {}
            Some(_) if snapshot.is_sound() => return Ok(snapshot),
            _ => damaged.push(snapshot),
        }
    }
    Ok(damaged.into_iter().min_by_key(|snapshot| commit_of(snapshot) != Some(synced)).unwrap_or_default())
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
