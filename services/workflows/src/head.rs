//! The stored form of a run: its head, which is the state of its entity, and its rows. Pure.

use std::collections::BTreeMap;

use bytes::Bytes;
use qmesh::{prelude::*, trace::TraceParent};
use serde_json::Value;

use crate::{
    contract::{Parent, RunInfo},
    inbox::{self, Inbox},
    journal::{self, Journal},
    stop::Stop,
    value::{self, VALUE_BYTES_MAX},
};

pub(crate) const INPUT_ROW: &str = "input";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Describe)]
#[serde(default)]
pub(crate) struct Head {
    pub(crate) info: RunInfo,
    /// Distinguishes the run from earlier ones with the same id.
    pub(crate) nonce: String,
    /// The fingerprint of the first input.
    pub(crate) input: String,
    /// Increases with each change.
    pub(crate) revision: u64,
    /// The numbers of rows, which reveal a missing one.
    pub(crate) entries: usize,
    pub(crate) messages: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) parent: Option<Parent>,
    /// The headers of the run's trace.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) trace: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_cancelled: bool,
    /// Set once compensation has begun. From then on, no code can make the run go forward.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stop: Option<Stop>,
}

/// The content of a run's rows.
#[derive(Default)]
pub(crate) struct History {
    pub(crate) input: Value,
    pub(crate) journal: Journal,
    pub(crate) inbox: Inbox,
}

impl Head {
    pub(crate) fn trace(&self) -> TraceParent {
        TraceParent::from_headers(self.trace.iter().map(|(name, value)| (&**name, &**value)))
    }
}

impl History {
    pub(crate) fn read(head: &Head, rows: &BTreeMap<String, Bytes>) -> Result<Self, String> {
        let mut history = Self::default();
        for (id, row) in rows {
            history.add(id, row).map_err(|why| format!("its row {id:?} is unreadable: {why}"))?;
        }
        let counts = (history.journal.len(), history.inbox.len());
        let is_whole = rows.contains_key(INPUT_ROW) && counts == (head.entries, head.messages);
        is_whole.then_some(history).ok_or_else(|| "some of its rows are missing".to_owned())
    }

    fn add(&mut self, id: &str, row: &[u8]) -> Result<(), String> {
        if id == INPUT_ROW {
            self.input = value::decode(row)?;
            value::check_json(&self.input, VALUE_BYTES_MAX)
        } else if let Some(number) = id.strip_prefix(inbox::ROWS).and_then(|it| it.parse().ok()) {
            self.inbox.insert(number, value::decode(row)?);
            Ok(())
        } else if id == journal::row(self.journal.len()) {
            self.journal.load(value::decode(row)?)
        } else {
            Err("an earlier one is missing".to_owned())
        }
    }
}
