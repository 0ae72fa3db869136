//! The operations of a run, and how far a replay has followed them. Pure.
//!
//! A replay matches operations by their position in their branch, so it also notices one that is new or has moved.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::Index,
};

use bytes::Bytes;
use qmesh::{
    Failure,
    durable::{StoredCall, StoredResponse},
};
use serde::{Deserialize, Serialize};

use crate::{stop::Stop, value};

/// The prefix of the ids of its rows.
pub(crate) const ROWS: &str = "entry/";

/// The number of the entry that has started a branch, and the branch's index. `None` is the function itself.
pub(crate) type BranchId = Option<(usize, usize)>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    #[default]
    Step,
    Call,
    Sleep,
    Signal,
    Child,
    All,
    Race,
    Undo,
    Clock,
    Mark,
}

/// One operation. Times are Unix milliseconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Entry {
    pub(crate) kind: Kind,
    pub(crate) name: String,
    pub(crate) started: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) branch: BranchId,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) fingerprint: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) ended: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) outcome: Option<Outcome>,
    /// The end of a sleep, of the wait for a signal, or of a backoff.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) until: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) failures: u32,
    /// Why the last attempt has failed.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) error: Option<String>,
    /// Whether the next attempt needs an operator, because of that error.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) is_blocked: bool,
    /// The call, until it has a response.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) call: Option<Box<StoredCall>>,
    /// How often a crash or a move has interrupted the step.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) resumptions: u32,
    /// Since when an attempt without an outcome may have taken effect.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) unknown_since: Option<u64>,
    /// How often the call has got a new idempotency key, after a rejection.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) rejections: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) child: Option<ChildRun>,
    /// The branch that has won the race, or has failed first.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) first: Option<usize>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    Done,
    Value(Bytes),
    Stopped(Stop),
    Response(StoredResponse),
    Failure(Failure),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChildRun {
    pub(crate) workflow: String,
    pub(crate) id: String,
    pub(crate) is_cancelled: bool,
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
    undos: BTreeSet<usize>,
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
            _ => {}
        }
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

    /// Removes the entries that a failed replay has added.
    pub(crate) fn truncate(&mut self, length: usize) {
        let Self { entries, mut changed, revision, .. } = std::mem::take(self);
        entries.into_iter().take(length).for_each(|entry| self.insert(entry));
        changed.retain(|number| *number < length);
        (self.changed, self.revision) = (changed, revision);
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

    /// The operations that have begun and not ended, without forks.
    pub(crate) fn open(&self) -> Vec<usize> {
        let is_open =
            |it: &Entry| it.outcome.is_none() && !matches!(it.kind, Kind::Undo | Kind::All | Kind::Race);
        (0..self.len()).filter(|number| is_open(&self[*number])).collect()
    }

    /// A call or child that has succeeded, and after which its unfinished branch has recorded nothing.
    pub(crate) fn trailing_effect(&self) -> Option<&Entry> {
        let last = BTreeMap::from_iter(self.entries.iter().map(|entry| (entry.branch, entry)));
        last.into_values().find(|entry| {
            matches!(entry.kind, Kind::Call | Kind::Child)
                && entry.outcome.as_ref().is_some_and(|it| it.error().is_none())
                && entry.branch.is_none_or(|(fork, _)| self[fork].outcome.is_none())
        })
    }

    /// The compensations of the run, or of the branches that have lost a race, latest first.
    pub(crate) fn undos(&self, race: Option<usize>) -> Vec<usize> {
        let has_lost = |number: usize, race| {
            std::iter::successors(self[number].branch, |(fork, _)| self[*fork].branch)
                .any(|(fork, index)| fork == race && self[race].first != Some(index))
        };
        let later = self.undos.range(race.unwrap_or(0)..).rev().copied();
        later.filter(|number| race.is_none_or(|race| has_lost(*number, race))).collect()
    }

    pub(crate) fn blocked_undo(&self) -> Option<usize> {
        self.undos.iter().copied().rfind(|number| self[*number].is_blocked)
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

pub(crate) fn row(number: usize) -> String {
    format!("{ROWS}{number:010}")
}

// === impl Entry, Outcome, Kind ===

impl Entry {
    pub(crate) fn new(kind: Kind, name: &str) -> Self {
        Self { kind, name: name.to_owned(), ..Self::default() }
    }

    pub(crate) fn end(&mut self, outcome: Outcome, now: u64) {
        (self.outcome, self.ended, self.is_blocked) = (Some(outcome), Some(now), false);
        (self.call, self.unknown_since) = (None, None);
    }

    pub(crate) fn bytes(&self) -> usize {
        let call = self.call.as_ref().map_or(0, |call| call.arguments().len());
        self.name.len() + call + self.outcome.as_ref().map_or(0, Outcome::bytes)
    }
}

impl Outcome {
    pub(crate) fn cancelled() -> Self {
        Self::Stopped(Stop::cancelled())
    }

    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Value(body) | Self::Response(StoredResponse { body, .. }) => body.len(),
            Self::Done | Self::Stopped(_) | Self::Failure(_) => 0,
        }
    }

    pub(crate) fn error(&self) -> Option<&str> {
        match self {
            Self::Done | Self::Value(_) => None,
            Self::Stopped(stop) => Some(stop.message()),
            Self::Response(response) => response.error.as_deref(),
            Self::Failure(failure) => Some(failure.detail()),
        }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} `{}`", self.kind, self.name)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
