//! The signals, results of children and grants that a run has not taken yet. Pure.

use std::{cell::RefCell, collections::BTreeMap};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    journal::{Entry, Outcome},
    value::{self, Fits},
};

/// The prefix of the ids of its rows.
pub(crate) const ROWS: &str = "message/";
/// Maximum signals that wait in a run. Further ones are rejected.
const SIGNALS_MAX: usize = 10_000;
/// Maximum bytes of those signals.
const SIGNALS_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Source {
    Signal(String),
    /// By the id of its operation.
    Child(String),
    /// By the id of its [ticket](crate::limit).
    Grant(String),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Message {
    pub(crate) source: Source,
    pub(crate) at: u64,
    /// The encoded JSON value of a signal, or the `RunInfo` of a child.
    pub(crate) value: Bytes,
}

#[derive(Default)]
pub(crate) struct Inbox {
    /// By source and number.
    messages: BTreeMap<(Source, u64), Message>,
    /// The message number at which the next search starts, keyed by source and the id of the type.
    misfits: RefCell<BTreeMap<(Source, u64), u64>>,
    next: u64,
    bytes: usize,
    /// The rows of the messages that were taken or put back, in that order, until they are staged.
    pub(crate) changes: Vec<(String, Option<Bytes>)>,
}

impl Inbox {
    pub(crate) fn len(&self) -> usize {
        self.messages.len()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.len() >= SIGNALS_MAX || self.bytes >= SIGNALS_BYTES_MAX
    }

    /// Returns the id of the message's row.
    pub(crate) fn push(&mut self, message: Message) -> String {
        let number = self.next;
        self.insert(number, message);
        row(number)
    }

    pub(crate) fn insert(&mut self, number: u64, message: Message) {
        self.reserve(number);
        self.bytes += message.value.len();
        self.messages.insert((message.source.clone(), number), message);
    }

    /// Gives later messages higher numbers than this, so that one with this number can be put back before them.
    pub(crate) fn reserve(&mut self, number: u64) {
        self.next = self.next.max(number.saturating_add(1));
    }

    /// Returns the signal that an operation has taken to its place.
    pub(crate) fn put_back(&mut self, entry: &Entry) {
        let Some(Outcome::Value(value)) = entry.outcome.clone() else { return };
        let message = Message { source: Source::Signal(entry.name.clone()), at: entry.started, value };
        let number = entry.message.unwrap_or(self.next);
        self.forget_misfits(&message.source);
        self.changes.push((row(number), Some(value::encode_own(&message))));
        self.insert(number, message);
    }

    /// Takes a signal that was put back. Returns `false` if it is gone.
    pub(crate) fn reclaim(&mut self, entry: &Entry) -> bool {
        entry.message.and_then(|number| self.take(&Source::Signal(entry.name.clone()), number)).is_some()
    }

    pub(crate) fn has(&self, source: &Source) -> bool {
        self.oldest(source).is_some()
    }

    fn oldest(&self, source: &Source) -> Option<(u64, &Message)> {
        let ((of, number), message) = self.messages.range((source.clone(), 0)..).next()?;
        (of == source).then_some((*number, message))
    }

    /// Why the oldest message does not fit, if there is one.
    pub(crate) fn misfit(&self, source: &Source, fits: &Fits) -> Option<String> {
        value::decode(&self.oldest(source)?.1.value).and_then(|json| fits.check(&json)).err()
    }

    pub(crate) fn discard(&mut self, source: &Source) {
        while let Some((number, _)) = self.oldest(source) {
            self.take(source, number);
        }
    }

    /// Oldest first within each source.
    pub(crate) fn into_messages(self) -> impl Iterator<Item = Message> {
        self.messages.into_values()
    }

    /// The name of each waiting signal.
    pub(crate) fn signals(&self) -> impl Iterator<Item = &str> {
        self.messages.keys().filter_map(|(source, _)| match source {
            Source::Signal(name) => Some(&**name),
            Source::Child(_) | Source::Grant(_) => None,
        })
    }

    /// The oldest message that fits, by its number. Others stay, since a sender's mistake must not end the run.
    pub(crate) fn first(&self, source: &Source, fits: &Fits) -> Option<(u64, &Message)> {
        let (mut misfits, key) = (self.misfits.borrow_mut(), (source.clone(), fits.id()));
        let unchecked = self.messages.range((source.clone(), misfits.get(&key).copied().unwrap_or(0))..);
        for ((_, number), message) in unchecked.take_while(|((of, _), _)| of == source) {
            if value::decode(&message.value).and_then(|json| fits.check(&json)).is_ok() {
                return Some((*number, message));
            }
            misfits.insert(key.clone(), number.saturating_add(1));
        }
        None
    }

    pub(crate) fn take(&mut self, source: &Source, number: u64) -> Option<Bytes> {
        let Message { value, .. } = self.messages.remove(&(source.clone(), number))?;
        self.bytes -= value.len();
        self.changes.push((row(number), None));
        if !self.has(source) {
            self.forget_misfits(source);
        }
        Some(value)
    }

    fn forget_misfits(&mut self, source: &Source) {
        let checks = (source.clone(), 0)..=(source.clone(), u64::MAX);
        self.misfits.get_mut().extract_if(checks, |_, _| true).for_each(drop);
    }
}

fn row(number: u64) -> String {
    format!("{ROWS}{number:020}")
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;

    #[test]
    fn a_signal_that_does_not_fit_is_checked_once_and_stays_for_another_type() {
        static CHECKS: AtomicUsize = AtomicUsize::new(0);
        let fits = Fits::Rust(|json| {
            Fits::of::<String>().check(json).inspect_err(|_| _ = CHECKS.fetch_add(1, Relaxed))
        });
        let (mut inbox, source) = (Inbox::default(), Source::Signal("paid".to_owned()));
        for _ in 0..100 {
            inbox.push(Message { source: source.clone(), at: 0, value: value::encode_own(&true) });
            assert!(inbox.first(&source, &fits).is_none());
        }
        assert_eq!(CHECKS.load(Relaxed), 100);
        assert_eq!(inbox.first(&source, &Fits::of::<bool>()).unwrap().0, 0);
        assert!((0..100).all(|number| inbox.take(&source, number).is_some()));
        assert!(inbox.misfits.get_mut().is_empty());
    }
}
