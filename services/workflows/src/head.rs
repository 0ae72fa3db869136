//! The stored form of a run: its head, which is the state of its entity, and its rows. Pure.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use qmesh::{prelude::*, trace::TraceParent};
use serde_json::Value;

use crate::{
    contract::{Parent, RunInfo, RunStatus},
    inbox::{self, Inbox},
    journal::{self, Journal},
    stop::Stop,
    value::{self, VALUE_BYTES_MAX},
};

pub(crate) const INPUT_ROW: &str = "input";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Head {
    pub(crate) info: RunInfo,
    /// Distinguishes the run from earlier ones with the same id.
    pub(crate) nonce: String,
    pub(crate) input: FirstInput,
    /// How many scalars of the current input its type has ignored at first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ignored: Option<usize>,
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
    /// Whether an operation waits for a [permit](crate::permits).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_queued: bool,
    /// The operations that an operator has given up, and who has done so last.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) skipped: BTreeSet<usize>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) skipped_by: String,
    /// How often the run was resumed after a failure, and how often compensations had run by then.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) resumes: u32,
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) compensated_resumes: u32,
    /// The keys of the steps that have failed permanently before a resumption.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) rejected_keys: BTreeSet<String>,
    /// The untaken signals of the run that it has replaced.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) inherited_untaken: BTreeMap<String, u32>,
}

/// The fingerprints of the input that has started a run. Their form is also the format of the run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum FirstInput {
    // Serde tries the variants in this order, and formats an error for each that does not fit.
    Format2 {
        text: String,
        /// The [hash](crate::reading::Reading::hash) that ignores its spelling.
        value: Option<u64>,
    },
    Format1(String),
}

/// The content of a run's rows.
#[derive(Default)]
pub(crate) struct History {
    pub(crate) input: Value,
    pub(crate) journal: Journal,
    pub(crate) inbox: Inbox,
}

impl Default for FirstInput {
    fn default() -> Self {
        Self::Format1(String::new())
    }
}

impl FirstInput {
    pub(crate) fn matches(&self, other_text: &str, other_value: Option<u64>) -> bool {
        match self {
            Self::Format1(text) => text == other_text,
            Self::Format2 { text, value } => text == other_text || (value.is_some() && *value == other_value),
        }
    }
}

impl Head {
    /// Whether the ids of its operations come from their numbers.
    pub(crate) const fn is_format_1(&self) -> bool {
        matches!(self.input, FirstInput::Format1(_))
    }

    /// Only for a run whose open operations have keys.
    pub(crate) fn convert_to_format_2(&mut self) {
        if let FirstInput::Format1(text) = &mut self.input {
            self.input = FirstInput::Format2 { text: std::mem::take(text), value: None };
        }
    }

    /// Lets a failed run continue with a journal of this length.
    pub(crate) fn reopen(&mut self, entries: usize, now: u64) {
        (self.info.status, self.info.since_ms) = (RunStatus::Running, now);
        self.info.untaken_signals.clone_from(&self.inherited_untaken);
        (self.stop, self.is_cancelled, self.skipped) = Default::default();
        (self.entries, self.revision) = (entries, self.revision + 1);
    }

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
        history.journal.taken_messages().for_each(|number| history.inbox.reserve(number));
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

const fn is_zero(count: &u32) -> bool {
    *count == 0
}
