//! The index of a state file, from the terms of its records to their keys. The journal does not need it, because
//! it follows from the records.

use std::{
    collections::BTreeSet,
    ops::Bound::{Excluded, Included},
};

use qmesh::durable::{COVERAGE, Found, terms};
use redb::{Error, ReadableTable as _, Table, TableDefinition};

type Key = (&'static [u8], &'static [u8]);

pub(super) const TERMS: TableDefinition<'_, Key, ()> = TableDefinition::new("terms");

/// How much of the index exists.
#[derive(PartialEq, Eq)]
pub(super) enum Progress {
    /// No program has asked for it, or an earlier version of qmesh has written the file since.
    Absent,
    /// The records that follow this key may be missing.
    Building(String),
    Built,
}

pub(super) fn update(
    table: &mut Table<'_, Key, ()>,
    key: &str,
    before: Option<&[u8]>,
    after: Option<&[u8]>,
) -> Result<(), Error> {
    let of = |record| Option::into_iter(record).filter(|_| !key.is_empty()).flat_map(terms);
    if of(before).eq(of(after)) {
        return Ok(());
    }
    let (before, after) = (BTreeSet::from_iter(of(before)), BTreeSet::from_iter(of(after)));
    for term in before.difference(&after) {
        table.remove((term.as_bytes(), key.as_bytes()))?;
    }
    for term in after.difference(&before) {
        table.insert((term.as_bytes(), key.as_bytes()), ())?;
    }
    Ok(())
}

pub(super) fn find(
    table: &Table<'_, Key, ()>,
    term: &str,
    after: &str,
    limit: usize,
) -> Result<Found, Error> {
    /// Follows all UTF-8.
    const LAST: &[u8] = b"\xff";
    let (term, mut found) = (term.as_bytes(), Found::default());
    for row in table.range((Excluded((term, after.as_bytes())), Included((term, LAST))))?.take(limit) {
        found.keys.push(String::from_utf8_lossy(row?.0.value().1).into_owned());
    }
    loop {
        let previous = found.coverages.last().map_or(&[][..], String::as_bytes);
        let next = table.range((previous, LAST)..)?.next().transpose()?;
        match next.map(|(row, _)| String::from_utf8_lossy(row.value().0).into_owned()) {
            Some(coverage) if coverage.starts_with(COVERAGE) => found.coverages.push(coverage),
            _ => return Ok(found),
        }
    }
}
