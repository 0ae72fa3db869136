//! The index entries in a record, from which a store derives its index. Pure.
//!
//! A program that lacks an index leaves it out of the record's *coverage*, and earlier versions of qmesh drop all
//! terms. A store therefore detects that a write by such a program has made an index incomplete.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_128;

/// Starts the term that lists the indexes which a record covers. It sorts before all other terms.
pub const COVERAGE: &str = "#";
/// The key `terms` and the marker of `bin 32`. They follow the head of a record and the marker of its map.
const FIELD: &[u8] = b"\xa5terms\xc6";
const FIELD_AT: usize = 10;
/// A longer value is indexed by this many bytes and its hash.
const INDEXED_BYTES: usize = 256;

/// Returns the distinct terms of a [record](crate::durable::Write::record), for [`Table::find`](crate::durable::Table::find). They
/// are printable ASCII, and the first starts with [`COVERAGE`].
pub fn terms(record: &[u8]) -> impl Iterator<Item = &str> {
    read(record).unwrap_or(COVERAGE).split('\n')
}

/// The terms of an encoded record, one per line.
pub(in crate::durable) fn read(record: &[u8]) -> Option<&str> {
    let (length, rest) = record.get(FIELD_AT..)?.strip_prefix(FIELD)?.split_first_chunk()?;
    str::from_utf8(rest.get(..u32::from_be_bytes(*length) as usize)?).ok()
}

/// Adds the terms to an encoded record, at a fixed offset, so that SQL can read them.
pub(in crate::durable) fn insert(record: &mut Vec<u8>, lines: &str) {
    let length = u32::try_from(lines.len()).expect("the terms are limited").to_be_bytes();
    record[FIELD_AT - 1] += 1;
    record.splice(FIELD_AT..FIELD_AT, [FIELD, &length, lines.as_bytes()].concat());
}

pub(in crate::durable) fn of_value(index: &str, value: &str) -> String {
    match value.as_bytes().split_at_checked(INDEXED_BYTES) {
        Some((start, [_, ..])) => {
            format!("{index}={}{:032x}", start.escape_ascii(), xxh3_128(value.as_bytes()))
        }
        _ => format!("{index}={}", value.as_bytes().escape_ascii()),
    }
}

/// Returns the lines of a record, or `None` for a program without indexes.
pub(in crate::durable) fn join(indexes: &[String], values: &BTreeSet<String>) -> Option<String> {
    let coverage = (!indexes.is_empty()).then(|| format!("{COVERAGE}{}", indexes.join(",")))?;
    Some(values.iter().fold(coverage, |lines, term| lines + "\n" + term))
}

pub(in crate::durable) fn covers(lines: &str, index: &str) -> bool {
    let names = lines.lines().next().and_then(|first| first.strip_prefix(COVERAGE));
    names.is_some_and(|names| names.split(',').any(|name| name == index))
}

pub(in crate::durable) fn values<'a>(lines: &'a str, index: &'a str) -> impl Iterator<Item = &'a str> {
    lines.lines().filter_map(move |term| term.strip_prefix(index)?.strip_prefix('='))
}
