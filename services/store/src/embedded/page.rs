//! Parses a redb B-tree page, tolerating arbitrary bytes. Pure.
//!
//! The layout is that of redb's file format 3, for keys of variable width.

use std::ops::Range;

use super::numbers::{length_at, u16_at, u32_at, u64_at};
use crate::mailbox::Seq;

const LEAF: u8 = 1;
const BRANCH: u8 = 2;

/// A key and its value in a leaf.
pub(super) struct Pair<'a> {
    pub(super) key: &'a [u8],
    pub(super) value: &'a [u8],
    /// Where the value begins in the page.
    pub(super) offset: usize,
}

/// The location of a child pointer within a page.
#[derive(Clone, Copy)]
pub(super) struct Link {
    pub(super) number_at: usize,
    pub(super) checksum_at: usize,
}

/// A table key. It identifies a block, an entry (format 1 only), or a piece of a body.
pub(super) struct Key<'a> {
    pub(super) mailbox: &'a str,
    pub(super) seq: Seq,
    pub(super) piece: Option<u8>,
}

pub(super) fn is_leaf(page: &[u8]) -> bool {
    page.first() == Some(&LEAF)
}

/// Returns how many bytes of a page its checksum covers. `width` is the size of the table's values, if it is
/// fixed.
pub(super) fn used_bytes(page: &[u8], width: Option<usize>) -> Option<usize> {
    let count = usize::from(u16_at(page, 2)?);
    let last = count.checked_sub(1)?;
    match (*page.first()?, width) {
        (LEAF, None) => length_at(page, 4 + 4 * (count + last)),
        (LEAF, Some(width)) => length_at(page, 4 + 4 * last)?.checked_add(count.checked_mul(width)?),
        (BRANCH, _) => length_at(page, 8 + 24 * (count + 1) + 4 * last),
        _ => None,
    }
}

/// The children of a branch.
pub(super) fn children(page: &[u8]) -> Option<Vec<Link>> {
    let count = usize::from(u16_at(page, 2)?) + 1;
    let link = |child| Link { number_at: 8 + 16 * count + 8 * child, checksum_at: 8 + 16 * child };
    (page[0] == BRANCH && 8 + 24 * count <= page.len()).then(|| (0..count).map(link).collect())
}

/// The pairs of a leaf.
pub(super) fn pairs(page: &[u8], width: Option<usize>) -> Option<Vec<Pair<'_>>> {
    let count = usize::from(u16_at(page, 2).filter(|_| is_leaf(page))?);
    let end = |number: usize| length_at(page, 4 + 4 * number);
    let mut key = 4 + 4 * count * if width.is_some() { 1 } else { 2 };
    let mut value = end(count.checked_sub(1)?)?;
    let next = |start: &mut usize, end: usize| -> Range<usize> { std::mem::replace(start, end)..end };
    let pair = |number| {
        let value_end = width.map_or_else(|| end(count + number), |width| value.checked_add(width))?;
        let (key, value) = (next(&mut key, end(number)?), next(&mut value, value_end));
        Some(Pair { key: page.get(key)?, offset: value.start, value: page.get(value)? })
    };
    (0..count).map(pair).collect()
}

impl<'a> Key<'a> {
    /// Reads a tuple: the length of the name, the name, and the numbers.
    pub(super) fn of(key: &'a [u8]) -> Option<Self> {
        let (length, start) = match *key.first()? {
            254 => (usize::from(u16_at(key, 1)?), 3),
            255 => (length_at(key, 1)?, 5),
            length => (usize::from(length), 1),
        };
        let (name, numbers) = key.get(start..)?.split_at_checked(length)?;
        let seq = Seq { at: u64_at(numbers, 0)?, origin: u32_at(numbers, 8)? };
        let (mailbox, piece) = (str::from_utf8(name).ok()?, numbers.get(12).copied());
        (numbers.len() <= 13).then_some(Self { mailbox, seq, piece })
    }
}

/// Reads any bytes as a page, as the head of the file, and as the node's position in it.
///
/// # Panics
/// If a parsed range is outside the page.
#[cfg(any(test, feature = "__fuzzing"))]
pub fn store_page(bytes: &[u8]) {
    drop(super::head::ParsedHead::parse(bytes));
    assert!(crate::position::Record::parse(bytes).is_none() || bytes.len() == 48);
    for width in [None, Some(8)] {
        let pairs = pairs(bytes, width).unwrap_or_default();
        assert!(
            pairs.last().is_none_or(|last| used_bytes(bytes, width) == Some(last.offset + last.value.len()))
        );
        assert!(pairs.iter().filter_map(|pair| Key::of(pair.key)).all(|key| key.mailbox.len() < bytes.len()));
    }
    assert!(children(bytes).unwrap_or_default().iter().all(|link| link.number_at + 8 <= bytes.len()));
}
