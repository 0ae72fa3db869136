//! The tables as of one commit, read and checked without redb.
//!
//! redb may panic on a damaged page, mistakes a damaged commit for a torn one, and stops at the first bad
//! page. The store therefore walks the B-trees first, and then exposes only the verified commit to redb.

use std::{cmp::Reverse, collections::BTreeMap, io, ops::Range};

use redb::StorageBackend as _;
use xxhash_rust::xxh3::xxh3_128;

use super::{
    file::{Disk, JOURNAL, PAGE_BYTES},
    numbers::{length_at, u64_at, u128_at},
    page::{self, Link},
    pages::{PageSums, Pages},
};

/// Maximum size of a page to read if only a damaged page points to it. A body piece can be up to 4 MiB.
pub(super) const ORPHAN_PAGE_BYTES_MAX: u64 = 8 << 20;

/// The first bytes of redb's header.
const MAGIC: &[u8] = b"redb\x1a\n\xa9\r\n";
/// Flags in the byte after the magic.
const SECOND_IS_PRIMARY: u8 = 1;
const RECOVERY_REQUIRED: u8 = 2;
const TWO_PHASE: u8 = 4;
/// The number of pages in a redb region. A page number consists of a region's index and the page's index in
/// that region.
const REGION_PAGES: u32 = 1 << 20;
/// Where the two slots of the header begin.
const SLOTS_AT: usize = 64;
const SLOT_BYTES: usize = 128;
const SLOT_CHECKSUM_AT: usize = 112;
const TRANSACTION_AT: usize = 104;
/// The position, within a slot, of the pointer to the catalog. The catalog is the B-tree that lists the
/// tables.
const ROOT: Link = Link { number_at: 8, checksum_at: 16 };

/// One of the two commit slots in redb's header.
#[derive(Clone, Default)]
pub(super) struct Slot(Vec<u8>);

#[derive(Default)]
pub(super) struct Snapshot {
    /// The slot, with the root checksum updated for the `resealed` pages.
    slot: Slot,
    /// The leaves of each table, in order.
    tables: BTreeMap<String, Vec<Leaf>>,
    meta: BTreeMap<String, u64>,
    /// The ancestors of damaged leaves, by offset, rewritten with the leaves' current checksums.
    resealed: Vec<(u64, Vec<u8>)>,
    /// The offsets of pages that are missing, or too damaged to show what they held.
    pub(super) lost: Vec<u64>,
}

/// A leaf, or a placeholder for lost leaves.
#[derive(Clone, Default)]
pub(super) struct Leaf {
    pub(super) range: Range<u64>,
    /// Whether the leaf's checksum is correct.
    pub(super) is_sound: bool,
}

/// The tree that a page belongs to.
#[derive(Clone, Copy)]
enum Tree<'a> {
    /// Its values point to the tables.
    Catalog,
    Table {
        name: &'a str,
        width: Option<usize>,
    },
}

/// A traversal of one commit's B-trees, which builds its [`Snapshot`].
struct Walk<'a> {
    disk: &'a Disk,
    end: u64,
    sums: &'a mut PageSums,
    snapshot: Snapshot,
}

// === impl Slot ===

impl Slot {
    /// Returns the commits with a valid checksum, latest first. With `is_strict`, returns none before the
    /// primary commit if redb recorded that as synced.
    pub(super) fn read(disk: &Disk, is_strict: bool) -> io::Result<Vec<Self>> {
        let header = disk.bytes(JOURNAL.end..JOURNAL.end + (SLOTS_AT + 2 * SLOT_BYTES) as u64)?;
        let flags = header[MAGIC.len()];
        let mut slots = Vec::from_iter(header[SLOTS_AT..].chunks(SLOT_BYTES).map(|slot| Self(slot.to_vec())));
        let is_intact =
            |slot: &Self| u128_at(&slot.0, SLOT_CHECKSUM_AT) == Some(xxh3_128(&slot.0[..SLOT_CHECKSUM_AT]));
        if is_strict && flags & TWO_PHASE != 0 {
            let primary = slots[usize::from(flags & SECOND_IS_PRIMARY)].clone();
            slots.retain(|slot| {
                is_intact(&primary) && u64_at(&slot.0, TRANSACTION_AT) >= u64_at(&primary.0, TRANSACTION_AT)
            });
        }
        slots.retain(is_intact);
        slots.sort_by_key(|slot| Reverse(u64_at(&slot.0, TRANSACTION_AT)));
        Ok(slots)
    }

    /// Builds a header with only this commit and without redb's system tables, so that redb rebuilds its free
    /// list.
    fn into_header(self) -> Vec<u8> {
        let mut slot = self.0;
        slot[2] = 0;
        let checksum = xxh3_128(&slot[..SLOT_CHECKSUM_AT]);
        slot[SLOT_CHECKSUM_AT..].copy_from_slice(&checksum.to_le_bytes());
        let mut header = [MAGIC, &[RECOVERY_REQUIRED, 0, 0]].concat();
        // The page size, the number of pages in a region's header and in a region, and a file size that redb
        // corrects.
        header.extend([4096, 0, REGION_PAGES, 0, 1].map(u32::to_le_bytes).as_flattened());
        header.resize(SLOTS_AT, 0);
        [header, slot.repeat(2)].concat()
    }
}

// === impl Snapshot ===

impl Snapshot {
    /// Reads each page of a commit once, and records its checksum in `sums`.
    pub(super) fn read(disk: &Disk, Slot(mut slot): Slot, sums: &mut PageSums) -> io::Result<Self> {
        let mut walk = Walk { disk, end: disk.pages_end()?, sums, snapshot: Self::default() };
        let has_root = slot[1] != 0;
        if has_root {
            walk.follow(&mut slot, ROOT, Tree::Catalog, true)?;
        }
        Ok(Self { slot: Slot(slot), ..walk.snapshot })
    }

    pub(super) fn is_sound(&self) -> bool {
        self.lost.is_empty() && self.damaged().next().is_none()
    }

    /// The offsets of the leaves with a wrong checksum.
    pub(super) fn damaged(&self) -> impl Iterator<Item = u64> {
        self.tables.values().flatten().filter(|leaf| !leaf.is_sound).map(|leaf| leaf.range.start)
    }

    pub(super) fn leaves(&self, table: &str) -> &[Leaf] {
        self.tables.get(table).map_or(&[], Vec::as_slice)
    }

    pub(super) fn meta(&self, name: &str) -> Option<u64> {
        self.meta.get(name).copied()
    }

    /// The number of this commit: 0 before format 4, and `None` if it is lost.
    pub(super) fn commit(&self) -> Option<u64> {
        self.meta("commit").or_else(|| self.meta("epoch").map(|_| 0))
    }

    /// Makes this the only commit that redb finds, and lets its damaged leaves pass redb's checks.
    pub(super) fn install(self, pages: &Pages) -> io::Result<()> {
        for (offset, page) in &self.resealed {
            pages.write(offset - JOURNAL.end, page)?;
        }
        pages.write(0, &self.slot.into_header())?;
        Ok(pages.sync_data()?)
    }
}

// === impl Walk ===

impl Walk<'_> {
    /// Visits the page that `parent` points to. If the page's checksum differs from the one in `parent`,
    /// updates `parent` and returns `true`.
    fn follow(
        &mut self,
        parent: &mut [u8],
        link: Link,
        tree: Tree<'_>,
        is_trusted: bool,
    ) -> io::Result<bool> {
        let pointer = u64_at(parent, link.number_at).zip(u128_at(parent, link.checksum_at));
        let (number, expected) = pointer.unwrap_or_default();
        let checksum =
            self.visit(page_range(number), expected, tree, is_trusted)?.filter(|actual| *actual != expected);
        if let Some(checksum) = checksum {
            parent[link.checksum_at..][..16].copy_from_slice(&checksum.to_le_bytes());
        }
        Ok(checksum.is_some())
    }

    /// Visits a page and its descendants. Returns the page's current checksum, or `None` if the page is lost.
    fn visit(
        &mut self,
        range: Range<u64>,
        expected: u128,
        tree: Tree<'_>,
        is_trusted: bool,
    ) -> io::Result<Option<u128>> {
        if range.start >= self.end || (!is_trusted && range.end - range.start > ORPHAN_PAGE_BYTES_MAX) {
            self.snapshot.lost.extend(is_trusted.then_some(range.start));
            self.add_leaf(tree, Leaf::default());
            return Ok(None);
        }
        let mut page = self.disk.bytes(range.clone())?;
        self.sums.record(range.start - JOURNAL.end, &page);
        let width = if let Tree::Table { width, .. } = tree { width } else { None };
        let checksum = |page: &[u8]| page.get(..page::used_bytes(page, width)?).map(xxh3_128);
        let found = checksum(&page);
        let is_sound = found == Some(expected);
        let has_rows = page::is_leaf(&page) && matches!(tree, Tree::Table { name, .. } if name != "meta");
        if is_trusted && (range.end > self.end || found.is_none() || !(is_sound || has_rows)) {
            self.snapshot.lost.push(range.start);
        }
        let is_resealed = match (page::children(&page), tree) {
            (Some(children), _) if is_sound || is_trusted => {
                self.visit_branch(&mut page, &children, tree, is_sound)?
            }
            (_, Tree::Catalog) if is_sound => self.visit_catalog(&mut page)?,
            (_, Tree::Table { name: "meta", .. }) if is_sound => {
                let pairs = page::pairs(&page, width).unwrap_or_default().into_iter();
                let numbers = pairs.filter_map(|pair| Some((name(pair.key), u64_at(pair.value, 0)?)));
                self.snapshot.meta.extend(numbers);
                false
            }
            _ => {
                self.add_leaf(tree, Leaf { range: range.clone(), is_sound });
                false
            }
        };
        if !is_resealed {
            return Ok(found);
        }
        let found = checksum(&page);
        self.snapshot.resealed.push((range.start, page));
        Ok(found)
    }

    /// Visits the children of a branch. In a damaged branch, only children that match their recorded checksum
    /// are trusted, and children before and after them may be lost.
    fn visit_branch(
        &mut self,
        page: &mut [u8],
        children: &[Link],
        tree: Tree<'_>,
        is_sound: bool,
    ) -> io::Result<bool> {
        let mut is_resealed = false;
        if !is_sound {
            self.add_leaf(tree, Leaf::default());
        }
        for child in children {
            is_resealed |= self.follow(page, *child, tree, is_sound)?;
        }
        if !is_sound {
            self.add_leaf(tree, Leaf::default());
        }
        Ok(is_resealed)
    }

    fn visit_catalog(&mut self, page: &mut [u8]) -> io::Result<bool> {
        let tables = page::pairs(page, None).unwrap_or_default().into_iter();
        let tables = tables.filter(|table| table.value.get(9) == Some(&1)).map(|table| {
            let width = length_at(table.value, 48).filter(|_| table.value.get(47) == Some(&1));
            (name(table.key), width, Link { number_at: table.offset + 10, checksum_at: table.offset + 18 })
        });
        let mut is_resealed = false;
        for (name, width, root) in Vec::from_iter(tables) {
            is_resealed |= self.follow(page, root, Tree::Table { name: &name, width }, true)?;
        }
        Ok(is_resealed)
    }

    fn add_leaf(&mut self, tree: Tree<'_>, leaf: Leaf) {
        let name = if let Tree::Table { name, .. } = tree { name } else { "blocks" };
        self.snapshot.tables.entry(name.to_owned()).or_default().push(leaf);
    }
}

fn name(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}

/// The byte range of the page with this number.
fn page_range(number: u64) -> Range<u64> {
    let (order, mask) = (number >> 59, u64::from(REGION_PAGES - 1));
    let first = ((number >> 20) & mask) * u64::from(REGION_PAGES) + ((number & (mask >> order)) << order);
    let start = JOURNAL.end + (1 + first) * PAGE_BYTES as u64;
    start..start + ((PAGE_BYTES as u64) << order)
}
