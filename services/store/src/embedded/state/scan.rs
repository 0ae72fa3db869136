//! Reads the intact rows of a state file without redb, to verify or salvage it.

use bytes::Bytes;
use qmesh::durable::{Row, StoredReply};
use redb::Value as _;

use super::{
    head::{FORMAT, Head},
    open_file::{OpenFile, write_of},
    tables::Tables,
};
use crate::embedded::{
    file::Disk,
    inspection::Inspection,
    page::{self, Pair},
    pages::{PageSums, Pages},
    verification::{LISTED_ROWS_MAX, Verification},
};

/// Whether the tables of a file are those of a state file.
pub(in crate::embedded) fn has_entities(disk: &Disk) -> std::io::Result<bool> {
    let Inspection { snapshot, .. } = Inspection::of_state(disk, 0, 0)?;
    Ok(!snapshot.leaves("entities").is_empty())
}

/// Verifies a file, and copies its intact rows to `new_disk`. The indexes are rebuilt from them.
pub(in crate::embedded) fn verify(disk: &Disk, new_disk: Option<Disk>) -> Result<Verification, redb::Error> {
    let (head, Inspection { snapshot, replay, mut problems, .. }) = Head::inspect(disk)?;
    let new = new_disk.clone().map(|disk| Tables::open(Pages::new(disk, PageSums::default()))).transpose()?;
    let mut sound_rows = 0;
    for table in ["entities", "replies", "rows"] {
        let (mut last, mut is_in_gap) = (None, false);
        for leaf in snapshot.leaves(table) {
            if !leaf.is_sound {
                is_in_gap = true;
                continue;
            }
            let bytes = disk.bytes(leaf.range.clone())?;
            for pair in page::pairs(&bytes, None).unwrap_or_default() {
                let (key, row) = row_of(table, &pair);
                problems
                    .extend(std::mem::take(&mut is_in_gap).then(|| gap(table, last.as_deref(), Some(key))));
                (last, sound_rows) = (Some(key.to_owned()), sound_rows + 1);
                new.as_ref().map_or(Ok(()), |new| new.insert(row))?;
            }
        }
        problems.extend(is_in_gap.then(|| gap(table, last.as_deref(), None)));
    }
    for (change, damage) in replay.changes.into_iter().zip(replay.damage) {
        if damage.is_any() {
            problems.push(format!("a change of {:?} is lost", change.0.mailbox));
            continue;
        }
        let write = write_of(change)?;
        new.as_ref().map_or(Ok(()), |new| new.write(&[write]))?;
        sound_rows += 1;
    }
    if let Some((tables, disk)) = new.zip(new_disk) {
        OpenFile::start(tables, disk, Head::new(head.and_then(|head| head.service)), true)?;
    }
    let unlisted = problems.drain(problems.len().min(LISTED_ROWS_MAX)..).count();
    problems.extend((unlisted > 0).then(|| format!("{unlisted} further parts are lost")));
    Ok(Verification {
        has_entities: true,
        format: head.map(|_| FORMAT),
        problems,
        sound_rows,
        ..Verification::default()
    })
}

/// Decodes a pair of an intact leaf, and returns it with its entity's key.
fn row_of<'a>(table: &str, &Pair { key, value, .. }: &Pair<'a>) -> (&'a str, Row) {
    let timed = || {
        let (time, bytes) = <(u64, &[u8])>::from_bytes(value);
        (time, Bytes::copy_from_slice(bytes))
    };
    if table == "entities" {
        let (key, (due, record)) = (<&str>::from_bytes(key), timed());
        return (key, Row::Entity(key.to_owned(), record, (due != 0).then_some(due)));
    }
    let (key, id) = <(&str, &str)>::from_bytes(key);
    if table == "rows" {
        return (key, Row::OfEntity(key.to_owned(), id.to_owned(), Bytes::copy_from_slice(value)));
    }
    let (expires, bytes) = timed();
    (key, Row::Reply(key.to_owned(), StoredReply { id: id.to_owned(), expires, bytes }))
}

fn gap(table: &str, after: Option<&str>, before: Option<&str>) -> String {
    let name = |key: Option<&str>, end: &str| key.map_or_else(|| end.to_owned(), |key| format!("{key:?}"));
    format!("{table} between {} and {} are lost", name(after, "the first key"), name(before, "the last key"))
}
