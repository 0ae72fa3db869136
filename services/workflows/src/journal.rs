//! The operations of a run, and how far a replay has followed them. Pure.
//!
//! A replay matches operations by their position in their branch, so it also notices one that is new or has moved.

mod entry;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Index,
};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(crate) use self::entry::{BranchId, ChildRun, Entry, Kind, Outcome};
use crate::value;

/// The prefix of the ids of its rows.
pub(crate) const ROWS: &str = "entry/";

/// The name of the mark at which a remote function has failed.
pub(crate) const FAILURE_MARK: &str = "failed";

/// The branches of a fork that are compensated when it ends: all but the winner of a race.
#[derive(Clone, Copy)]
pub(crate) struct Abandoned {
    pub(crate) fork: usize,
    pub(crate) winner: Option<usize>,
}

#[derive(Default)]
pub(crate) struct Journal {
    entries: Vec<Entry>,
    /// The entries that the replay has not reached.
    ahead: BTreeSet<(BranchId, usize)>,
    /// The entries that differ from their rows.
    changed: BTreeSet<usize>,
    /// The number of children by name.
    children: BTreeMap<String, usize>,
    /// The numbers of the entries, by their key.
    keys: BTreeMap<String, usize>,
    /// How many entries have the same name and arguments, by the hash of those.
    similar: BTreeMap<u64, usize>,
    /// By the same hash, an ordinal below which all keys are taken.
    taken_ordinals: BTreeMap<u64, usize>,
    undos: BTreeSet<usize>,
    /// The order of the next outcome.
    pub(crate) next_order: u32,
    /// The highest version of a program that has recorded a patch.
    pub(crate) patch_version: u32,
    pub(crate) bytes: usize,
    /// Counts the changes.
    pub(crate) revision: u64,
    /// Whether an operator has asked for the next replay.
    pub(crate) is_retried: bool,
}

// === impl Journal ===

impl Journal {
    pub(crate) const fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn load(&mut self, entry: Entry) -> Result<(), String> {
        let is_in_order = entry.branch.is_none_or(|(fork, _)| fork < self.len());
        is_in_order.then(|| self.insert(entry)).ok_or_else(|| "it precedes its branch".to_owned())
    }

    /// Returns the entry's number.
    pub(crate) fn push(&mut self, entry: Entry) -> usize {
        let number = self.len();
        self.insert(entry);
        self.update(number, |_| ());
        number
    }

    fn insert(&mut self, entry: Entry) {
        match entry.kind {
            Kind::Child => *self.children.entry(entry.name.clone()).or_default() += 1,
            Kind::Undo => self.undos.extend([self.len()]),
            Kind::Patch => self.patch_version = self.patch_version.max(entry.version),
            _ => {}
        }
        if !entry.key.is_empty() {
            self.keys.insert(entry.key.clone(), self.len());
        }
        if entry.arguments_hash() != 0 {
            *self.similar.entry(likeness(&entry)).or_default() += 1;
        }
        let outcomes = entry.order.map_or(entry.seen, |order| order.saturating_add(1));
        self.next_order = self.next_order.max(outcomes);
        self.bytes += entry.bytes();
        self.entries.push(entry);
    }

    pub(crate) fn update<T>(&mut self, number: usize, change: impl FnOnce(&mut Entry) -> T) -> T {
        let entry = &mut self.entries[number];
        self.bytes -= entry.bytes();
        let result = change(entry);
        (self.bytes, self.revision) = (self.bytes + entry.bytes(), self.revision + 1);
        self.changed.insert(number);
        result
    }

    /// Records an outcome. Within a branch, it also records its order.
    pub(crate) fn end(&mut self, number: usize, outcome: Outcome, now: u64) {
        let order = (self[number].branch.is_some() && self[number].is_awaited()).then_some(self.next_order);
        self.next_order = self.next_order.saturating_add(order.is_some().into());
        self.update(number, |entry| {
            entry.end(outcome, now);
            entry.order = order;
        });
    }

    /// Records that a remote function gets this outcome next, unless it has its order. Returns that order.
    pub(crate) fn deliver(&mut self, number: usize) -> u32 {
        self[number].order.unwrap_or_else(|| {
            let order = self.next_order;
            self.next_order = order.saturating_add(1);
            self.update(number, |entry| *entry.order.insert(order))
        })
    }

    /// Whether 0.1.3 has recorded the outcome of a branch, and so not its order.
    pub(crate) fn lacks_order(&self) -> bool {
        let needs_order = |it: &&Entry| it.branch.is_some() && it.is_awaited() && it.outcome.is_some();
        self.entries.iter().filter(needs_order).any(|entry| entry.order.is_none())
    }

    /// Removes the entries that a failed replay has added.
    pub(crate) fn truncate(&mut self, length: usize) {
        let Self { entries, mut changed, revision, is_retried, .. } = std::mem::take(self);
        entries.into_iter().take(length).for_each(|entry| self.insert(entry));
        changed.retain(|number| *number < length);
        (self.changed, self.revision, self.is_retried) = (changed, revision, is_retried);
    }

    /// Prepares a replay, whose first effect waits for a commit.
    pub(crate) fn rewind(&mut self) {
        self.ahead = self.entries.iter().map(|entry| entry.branch).zip(0..).collect();
        self.revision += 1;
    }

    /// The next entry that the replay of a branch has to match.
    pub(crate) fn ahead(&self, branch: BranchId) -> Option<usize> {
        self.ahead.range((branch, 0)..=(branch, usize::MAX)).next().map(|(_, number)| *number)
    }

    pub(crate) fn first_ahead(&self) -> Option<usize> {
        self.ahead.iter().map(|(_, number)| *number).min()
    }

    pub(crate) fn pass(&mut self, number: usize) {
        self.ahead.remove(&(self[number].branch, number));
    }

    pub(crate) fn children_named(&self, name: &str) -> usize {
        self.children.get(name).copied().unwrap_or(0)
    }

    pub(crate) fn with_key(&self, key: &str) -> Option<usize> {
        self.keys.get(key).copied()
    }

    /// How many entries have the name and the arguments of this one.
    pub(crate) fn count_like(&self, entry: &Entry) -> usize {
        self.similar.get(&likeness(entry)).copied().unwrap_or(0)
    }

    /// Where the search for a free key of such an entry begins, in a resumed run.
    pub(crate) fn taken_ordinals(&mut self, entry: &Entry) -> &mut usize {
        self.taken_ordinals.entry(likeness(entry)).or_default()
    }

    /// The forks around an entry, each with the index of its branch, from the innermost.
    pub(crate) fn forks_around(&self, number: usize) -> impl Iterator<Item = (usize, usize)> {
        std::iter::successors(self[number].branch, |(fork, _)| self[*fork].branch)
    }

    /// The numbers of the messages that operations have taken.
    pub(crate) fn taken_messages(&self) -> impl Iterator<Item = u64> {
        self.entries.iter().filter_map(|entry| entry.message)
    }

    /// The operations that have begun and not ended, without forks.
    pub(crate) fn open(&self) -> Vec<usize> {
        let is_open =
            |it: &Entry| it.outcome.is_none() && !matches!(it.kind, Kind::Undo | Kind::All | Kind::Race);
        (0..self.len()).filter(|number| is_open(&self[*number])).collect()
    }

    /// A call or child that has succeeded, and after which its unfinished branch, or a remote function, has recorded
    /// nothing.
    pub(crate) fn trailing_effect(&self, is_remote: bool) -> Option<&Entry> {
        let has_effect = |entry: &&Entry| {
            matches!(entry.kind, Kind::Call | Kind::Child)
                && entry.outcome.as_ref().is_some_and(|it| it.error().is_none())
        };
        if is_remote {
            let seen = self.entries.last()?.seen;
            return self
                .entries
                .iter()
                .filter(has_effect)
                .find(|it| it.order.is_none_or(|order| order >= seen));
        }
        let last = BTreeMap::from_iter(self.entries.iter().map(|entry| (entry.branch, entry)));
        let is_unfinished = |it: &&Entry| it.branch.is_none_or(|(fork, _)| self[fork].outcome.is_none());
        last.into_values().filter(has_effect).find(is_unfinished)
    }

    /// The compensations of the run, or of the abandoned branches of a fork, latest first.
    pub(crate) fn undos(&self, abandoned: Option<Abandoned>) -> Vec<usize> {
        let later = self.undos.range(abandoned.map_or(0, |it| it.fork)..).rev().copied();
        later.filter(|number| abandoned.is_none_or(|it| self.is_in(it, *number))).collect()
    }

    pub(crate) fn is_in(&self, Abandoned { fork, winner }: Abandoned, number: usize) -> bool {
        self.forks_around(number).any(|(around, index)| around == fork && winner != Some(index))
    }

    /// The operations that an operator can give up: the blocked ones, else the failing ones, else those that have been
    /// in progress since before `hung_since`.
    pub(crate) fn stuck(&self, hung_since: Option<u64>) -> Vec<usize> {
        let has_hung = |entry: &Entry| {
            let since = entry.unknown_since.or_else(|| entry.child.as_ref().map(|_| entry.started));
            since.zip(hung_since).is_some_and(|(since, limit)| since <= limit)
        };
        let tests: [&dyn Fn(&Entry) -> bool; 3] = [&|it| it.is_blocked, &|it| it.error.is_some(), &has_hung];
        let open = || (0..self.len()).filter(|number| self[*number].outcome.is_none());
        let mut found = tests.iter().map(|test| Vec::from_iter(open().filter(|it| test(&self[*it]))));
        found.find(|numbers| !numbers.is_empty()).unwrap_or_default()
    }

    /// Allows another attempt of the operations that need an operator.
    pub(crate) fn unblock(&mut self, now: u64) {
        self.is_retried = true;
        for number in 0..self.len() {
            if self[number].is_blocked {
                self.update(number, |it| {
                    (it.is_blocked, it.unknown_since) = (false, it.unknown_since.and(Some(now)))
                });
            }
        }
    }

    pub(crate) fn take_changed_rows(&mut self) -> impl Iterator<Item = (String, Bytes)> {
        std::mem::take(&mut self.changed).into_iter().map(|it| (row(it), value::encode_own(&self[it])))
    }
}

impl Index<usize> for Journal {
    type Output = Entry;

    fn index(&self, number: usize) -> &Entry {
        &self.entries[number]
    }
}

fn likeness(entry: &Entry) -> u64 {
    xxh3_64_with_seed(entry.name.as_bytes(), entry.arguments_hash())
}

pub(crate) fn row(number: usize) -> String {
    format!("{ROWS}{number:010}")
}
