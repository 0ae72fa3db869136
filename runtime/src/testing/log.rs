//! The log of a simulation: all events in order, with their virtual times. Two runs of one seed
//! have the same log.

use std::{
    fmt::{self, Write as _},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{
    Event, Level, Metadata, Subscriber,
    field::{Field, Visit},
    span,
};

use crate::telemetry::log_source::{is_of_program, is_of_qmesh};

/// The maximum number of entries. New entries replace the oldest ones. Replaced entries still count in the
/// fingerprint.
const ENTRIES_MAX: usize = 200_000;

/// The events of a simulation: the actions on its mesh, and the log lines of its nodes and of your own code (`tracing`
/// events from `DEBUG` up). Your own lines are also printed, as the output of the test. Cheap to clone; clones share the same log.
#[derive(Clone, Debug, Default)]
pub struct Log(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    start: Option<Instant>,
    entries: std::collections::VecDeque<LogEntry>,
    count: u64,
    fingerprint: u64,
}

/// One event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// The virtual time since the simulation began.
    pub at: Duration,
    /// What happened.
    pub what: String,
}

impl Log {
    /// Creates an empty log. Times are relative to its first entry.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the log of the running [`simulate`](super::simulate). Outside a simulation, returns a new log
    /// that receives no log lines from nodes.
    pub(super) fn current() -> Self {
        let current = tracing::dispatcher::get_default(|current| current.downcast_ref::<Self>().cloned());
        current.unwrap_or_default()
    }

    /// Adds an event at the current time.
    pub fn note(&self, what: impl Into<String>) {
        self.add(what.into());
    }

    /// Adds an event, and returns its virtual time.
    fn add(&self, what: String) -> Duration {
        let now = Instant::now();
        let mut inner = self.0.lock();
        let start = *inner.start.get_or_insert(now);
        let at = now.saturating_duration_since(start);
        let line = format!("{} {} {at:?} {what}", inner.fingerprint, inner.count);
        inner.fingerprint = xxhash_rust::xxh3::xxh3_64(line.as_bytes());
        inner.count += 1;
        if inner.entries.len() == ENTRIES_MAX {
            inner.entries.pop_front();
        }
        inner.entries.push_back(LogEntry { at, what });
        at
    }

    /// Returns the most recent events, up to 200,000.
    #[must_use]
    pub fn entries(&self) -> Vec<LogEntry> {
        self.0.lock().entries.iter().cloned().collect()
    }

    /// Returns a fingerprint of all events and their times. Equal fingerprints mean equal runs.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        self.0.lock().fingerprint
    }
}

// === impl Log ===

impl fmt::Display for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>12.6} {}", self.at.as_secs_f64(), self.what)
    }
}

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let target = metadata.target();
        metadata.is_event()
            && *metadata.level() <= Level::DEBUG
            && (is_of_qmesh(target) || is_of_program(target))
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut line = Line(format!("{}:", event.metadata().target()));
        event.record(&mut line);
        if is_of_program(event.metadata().target()) {
            eprintln!("{}", LogEntry { at: self.add(line.0.clone()), what: line.0 });
        } else {
            self.note(line.0);
        }
    }

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

/// An event as text.
struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a `String` cannot fail.
        let _written = match field.name() {
            "message" => write!(self.0, " {value:?}"),
            name => write!(self.0, " {name}={value:?}"),
        };
    }
}
