//! The names of one kind, in the order of their last change. Pure.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Included, Unbounded},
    sync::Arc,
};

use qmesh::Describe;
use serde::{Deserialize, Serialize};

use crate::error::Error;

/// A page of changed names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Describe)]
#[non_exhaustive]
pub struct ChangedNames {
    /// The names. Several changes of one name count as one.
    pub changes: Vec<ChangedName>,
    /// The cursor of the next call. Save it after the names are processed.
    pub cursor: String,
    /// Whether the list starts over with all names. A name that does not appear up to the first page without
    /// `has_more` no longer exists.
    pub reset: bool,
    /// Whether further names may follow at once.
    pub has_more: bool,
}

/// A map or document that has changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Describe)]
#[non_exhaustive]
pub struct ChangedName {
    /// Its name.
    pub name: String,
    /// Its revision, or 0 if it has none or is unreadable.
    pub revision: u64,
    /// Whether it has been deleted.
    pub deleted: bool,
}

/// What the store has for a name. The default is nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Version {
    pub(super) revision: u64,
    pub(super) exists: bool,
}

pub(super) struct Index {
    /// A random number that identifies the index in its cursors.
    id: u64,
    /// The number of each name's last change.
    numbers: BTreeMap<Arc<str>, u64>,
    changes: BTreeMap<u64, (Arc<str>, Version)>,
    last: u64,
}

impl Index {
    pub(super) const fn new(id: u64) -> Self {
        Self { id, numbers: BTreeMap::new(), changes: BTreeMap::new(), last: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.numbers.len()
    }

    /// The names that follow `after`, up to and including `last`.
    pub(super) fn names(&self, after: &str, last: Option<&str>) -> Vec<Arc<str>> {
        let range = (Excluded(after), last.map_or(Unbounded, Included));
        self.numbers.range::<str, _>(range).map(|(name, _)| Arc::clone(name)).collect()
    }

    /// A name that `is_written` has changed even with the same version, because deletions reset revisions.
    pub(super) fn set(&mut self, name: Arc<str>, version: Version, is_written: bool) {
        let before = self.numbers.get(&name).map(|number| self.changes[number].1).unwrap_or_default();
        if version != before || (is_written && version.exists) {
            self.last += 1;
            self.numbers.insert(Arc::clone(&name), self.last).and_then(|number| self.changes.remove(&number));
            self.changes.insert(self.last, (name, version));
        }
    }

    pub(super) fn page(&self, cursor: &str, prefix: &str, limit: usize) -> Result<ChangedNames, Error> {
        let numbers = cursor
            .split_once('-')
            .and_then(|(id, number)| id.parse::<u64>().ok().zip(number.parse::<u64>().ok()));
        if numbers.is_none() && !cursor.is_empty() {
            return Err(Error::Invalid(
                "the cursor is not valid; pass that of an earlier page, or none".to_owned(),
            ));
        }
        let after =
            numbers.filter(|(id, number)| *id == self.id && *number <= self.last).map(|(_, number)| number);
        let mut following =
            self.changes.range(after.unwrap_or(0) + 1..).filter(|(_, (name, _))| name.starts_with(prefix));
        let changes = following.by_ref().take(limit).map(|(_, (name, version))| ChangedName {
            name: name.to_string(),
            revision: version.revision,
            deleted: !version.exists,
        });
        let changes = changes.collect();
        let end = following.next().map_or(self.last, |(number, _)| number - 1);
        Ok(ChangedNames {
            changes,
            cursor: format!("{}-{end}", self.id),
            reset: after.is_none(),
            has_more: end < self.last,
        })
    }
}
