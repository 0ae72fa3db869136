//! The signals and results of children that a run has not taken yet. Pure.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::value::{self, Fits};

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
    next: u64,
    bytes: usize,
    /// The rows of the messages that were taken, until their deletion is staged.
    pub(crate) taken: Vec<String>,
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
        (self.next, self.bytes) = (number.saturating_add(1), self.bytes + message.value.len());
        self.messages.insert((message.source.clone(), number), message);
    }

    /// The oldest message that fits, by its number. Others stay, since a sender's mistake must not end the run.
    pub(crate) fn first(&self, source: &Source, fits: Fits) -> Option<(u64, &Message)> {
        let all = self.messages.range((source.clone(), 0)..).take_while(|((of, _), _)| of == source);
        all.map(|((_, number), message)| (*number, message))
            .find(|(_, message)| value::decode(&message.value).and_then(|json| fits(&json)).is_ok())
    }

    pub(crate) fn take(&mut self, source: &Source, number: u64) -> Option<Bytes> {
        let Message { value, .. } = self.messages.remove(&(source.clone(), number))?;
        self.bytes -= value.len();
        self.taken.push(row(number));
        Some(value)
    }
}

fn row(number: u64) -> String {
    format!("{ROWS}{number:020}")
}
