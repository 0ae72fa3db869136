//! The memtable: the latest state of each row changed since the last table commit. Pure.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use bytes::Bytes;

use crate::{
    mailbox::{Change, RowKey, SMALL_BODY_BYTES, Seq},
    sorted::Sorted,
};

/// The buffer capacity that is retained from one commit to the next.
const RETAINED_CAPACITY: usize = 8 << 20;

#[derive(Default)]
pub(super) struct Memtable {
    /// Copies of entries and bodies. Copying avoids pinning a large buffer of which a change is only a small
    /// part.
    bytes: Vec<u8>,
    /// `None` is a deleted row.
    mailboxes: BTreeMap<Arc<str>, Sorted<Seq, Option<RowLocation>>>,
}

/// The locations of a row's parts.
struct RowLocation {
    entry: Range<usize>,
    body: Option<BodyLocation>,
}

#[derive(Clone)]
enum BodyLocation {
    Copied(Range<usize>),
    /// A large body from a batch that goes directly to the tables.
    Shared(Bytes),
}

/// The last change of a row.
#[derive(Clone, Copy)]
pub(super) enum LatestChange<'a> {
    /// If there is no body, the row keeps the body stored in the tables.
    Set {
        entry: &'a [u8],
        body: Option<&'a [u8]>,
    },
    Deleted,
}

impl Memtable {
    pub(super) fn is_empty(&self) -> bool {
        self.mailboxes.is_empty()
    }

    /// Records a batch. `outlives_write` is whether the batch stays in the memtable after the current write.
    /// Only then are large bodies copied.
    pub(super) fn record(&mut self, changes: &[(RowKey, Change)], outlives_write: bool) {
        let mut copy_in = |part: &[u8]| {
            self.bytes.extend_from_slice(part);
            self.bytes.len() - part.len()..self.bytes.len()
        };
        for run in changes.chunk_by(|(one, _), (next, _)| Arc::ptr_eq(&one.mailbox, &next.mailbox)) {
            let rows = self.mailboxes.entry(Arc::clone(&run[0].0.mailbox)).or_default();
            for (RowKey { seq, .. }, change) in run {
                let Change::Set { entry, body } = change else {
                    rows.insert(*seq, None);
                    continue;
                };
                let body = match body {
                    Some(body) if !outlives_write && body.len() > SMALL_BODY_BYTES => {
                        Some(BodyLocation::Shared(body.clone()))
                    }
                    Some(body) => Some(BodyLocation::Copied(copy_in(body))),
                    None => rows.get(*seq).and_then(|previous| match previous {
                        Some(previous) => previous.body.clone(),
                        None => Some(BodyLocation::Copied(0..0)),
                    }),
                };
                rows.insert(*seq, Some(RowLocation { entry: copy_in(entry), body }));
            }
        }
    }

    pub(super) fn get(&self, key: &RowKey) -> Option<LatestChange<'_>> {
        Some(self.latest(self.mailboxes.get(&key.mailbox)?.get(key.seq)?.as_ref()))
    }

    /// The changed rows of each mailbox, in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, impl Iterator<Item = (Seq, LatestChange<'_>)>)> {
        self.mailboxes.iter().map(|(mailbox, rows)| {
            (&**mailbox, rows.iter().map(|(seq, location)| (seq, self.latest(location.as_ref()))))
        })
    }

    pub(super) fn clear(&mut self) {
        self.mailboxes.clear();
        self.bytes.clear();
        self.bytes.shrink_to(RETAINED_CAPACITY);
    }

    fn latest<'a>(&'a self, location: Option<&'a RowLocation>) -> LatestChange<'a> {
        location.map_or(LatestChange::Deleted, |RowLocation { entry, body }| LatestChange::Set {
            entry: &self.bytes[entry.clone()],
            body: body.as_ref().map(|body| match body {
                BodyLocation::Copied(range) => &self.bytes[range.clone()],
                BodyLocation::Shared(body) => body,
            }),
        })
    }
}
