//! The last hour of a node: its calls, backlogs and busiest keys, and the changes of the mesh that it saw.
//!
//! Time is divided into *slots* of [`SLOT_MS`], which begin together on all nodes. A call increments one counter.
//! Only failures and a sample of the calls do more. Nothing leaves the node until a query asks for it.

mod backlogs;
mod findings;
mod keys;
mod marks;
mod methods;
mod sampler;
mod series;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use qmesh_discovery::Change;
use tokio::time::Instant;

pub use backlogs::Backlog;
use backlogs::Backlogs;
#[cfg(feature = "opentelemetry")]
pub(crate) use findings::KINDS;
pub(crate) use findings::ServiceFacts;
use keys::BusyKeys;
pub(crate) use keys::KeySketch;
use marks::Marks;
pub(crate) use methods::MethodHistories;
pub(crate) use series::{Sample, Series};
use series::{SeriesName, SeriesTable};

use crate::{
    events::EventLog,
    report::history::{HistoryQuery, NodeHistory, SLOT_MS, SLOTS, Side},
    task::{UserValue, user_code},
    telemetry::{MethodName, text::truncated},
    time::duration::millis,
};

/// Maximum length of a name or key. Longer ones are truncated.
const NAME_BYTES_MAX: usize = 128;
/// How often the backlogs of a node with recent calls or mailboxes are read. Other nodes wake once per slot.
const READ_EVERY_MS: u64 = 2000;

/// Returns the current backlogs of a library's own queues.
pub(crate) type BacklogSource = Arc<dyn Fn() -> Vec<Backlog> + Send + Sync>;

/// The history of one node.
pub(crate) struct History {
    epoch: Instant,
    /// The time at `epoch`, on the timeline whose multiples of [`SLOT_MS`] are the starts of slots.
    epoch_ms: u64,
    sources: Mutex<Vec<BacklogSource>>,
    /// The period of [`READ_EVERY_MS`] in which the sources were last read, counted from 1.
    read_period: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The slot that is being counted.
    slot: u32,
    series: SeriesTable,
    backlogs: Backlogs,
    keys: BusyKeys,
    marks: Marks,
}

/// Converts the node's times to the requester's clock, so that the clocks of the nodes need not agree.
#[derive(Clone, Copy)]
struct Reading<'a> {
    query: &'a HistoryQuery,
    now_ms: u64,
}

impl History {
    /// Creates the history of a node that starts at this Unix time.
    pub(crate) fn new(unix_ms: u64) -> Self {
        let (sources, read_period, state) = Default::default();
        Self { epoch: Instant::now(), epoch_ms: unix_ms % SLOT_MS, sources, read_period, state }
    }

    fn now_ms(&self) -> u64 {
        self.epoch_ms + millis(self.epoch.elapsed())
    }

    /// Returns the series of a method, which it creates if necessary.
    pub(crate) fn series(&self, side: Side, name: MethodName<'_>) -> Arc<Series> {
        self.state.lock().series.get_or_add(SeriesName::new(side, name))
    }

    /// Returns the series of a method, if it has one.
    pub(crate) fn known_series(&self, side: Side, name: MethodName<'_>) -> Option<Arc<Series>> {
        self.state.lock().series.get(&SeriesName::new(side, name))
    }

    /// Returns the sketch for the keys of a service, unless too many services have one.
    pub(crate) fn key_sketch(&self, service: &str) -> Option<Arc<KeySketch>> {
        self.state.lock().keys.add_sketch(service)
    }

    pub(crate) fn add_source(&self, source: BacklogSource) {
        let source = UserValue::new(source);
        self.sources.lock().push(Arc::new(move || user_code::call(&**source)));
    }

    /// Marks a change of the directory. `since` is the incarnation of this node.
    pub(crate) fn mark_change(&self, change: &Change, since: u64) {
        self.state.lock().marks.add_change(change, since, self.now_ms());
    }

    /// Keeps the past deaths of a node from counting as a crash loop. They stay marked.
    pub(crate) fn forget_crashes(&self, node: &str) {
        self.state.lock().marks.forget_crashes(node);
    }

    /// Closes the slot if it has ended, and records the backlogs and the new events. `queues` are the backlogs of
    /// the node's services, and `unix_ms` is the time by the clock of its events.
    pub(crate) fn update(&self, mut queues: Vec<Backlog>, events: &EventLog, unix_ms: u64) {
        // Queries must not make the node read its sources more often than its own loop does.
        let period = self.now_ms() / READ_EVERY_MS + 1;
        let is_due = self.read_period.swap(period, Relaxed) != period;
        let sources = if is_due { self.sources.lock().clone() } else { Vec::new() };
        queues.extend(sources.iter().flat_map(|source| backlogs::deepest(source())));
        let State { slot, series, backlogs, keys, marks } = &mut *self.state.lock();
        let now_ms = self.now_ms();
        keys.collect(*slot);
        if slot_of(now_ms) > *slot {
            let oldest = slot_of(now_ms).saturating_sub(SLOTS - 1);
            series.close(*slot, oldest);
            backlogs.expire(oldest);
            keys.expire(oldest);
            marks.expire(start_ms(oldest));
            *slot = slot_of(now_ms);
        }
        for backlog in queues {
            backlogs.add(&backlog, *slot);
        }
        marks.add_events(events, unix_ms, now_ms);
    }

    /// The time until the next [`update`](Self::update) is due.
    pub(crate) fn next_update(&self) -> Duration {
        // Services add their sources while they start.
        let may_have_sources = millis(self.epoch.elapsed()) < SLOT_MS || !self.sources.lock().is_empty();
        let interval =
            if may_have_sources || self.state.lock().series.is_active() { READ_EVERY_MS } else { SLOT_MS };
        Duration::from_millis(interval - self.now_ms() % interval)
    }

    /// Answers a query. The calls of internal services are omitted, unless the query names one.
    pub(crate) fn read(&self, query: &HistoryQuery, services: ServiceFacts<'_>) -> NodeHistory {
        let (state, reading) = (self.state.lock(), Reading { query, now_ms: self.now_ms() });
        NodeHistory {
            calls: state.series.read(reading, state.slot, services.is_internal),
            backlogs: state.backlogs.read(reading, services.shows_queues),
            keys: state.keys.read(reading, services.shows_keys),
            marks: state.marks.read(reading),
            slow_us: 0,
        }
    }
}

impl Reading<'_> {
    fn selects(self, service: &str) -> bool {
        self.query.service.as_ref().is_none_or(|wanted| wanted == service)
    }

    fn unix_ms(self, at_ms: u64) -> u64 {
        self.query.now_unix_ms.saturating_sub(self.now_ms.saturating_sub(at_ms))
    }

    /// The start of a slot. Rounding removes the time that the query took to arrive.
    fn slot_unix_ms(self, slot: u32) -> u64 {
        self.unix_ms(start_ms(slot)).saturating_add(SLOT_MS / 2) / SLOT_MS * SLOT_MS
    }

    /// The index of the query's step that contains a slot, or `None` if the slot is too old.
    fn step(self, slot: u32) -> Option<u64> {
        self.slot_unix_ms(slot).checked_sub(self.query.from_unix_ms)?.checked_div(self.query.step_ms)
    }
}

fn slot_of(ms: u64) -> u32 {
    saturated(ms / SLOT_MS)
}

fn start_ms(slot: u32) -> u64 {
    u64::from(slot) * SLOT_MS
}

fn saturated(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// The capacity to add to a list of points, which doubles it but never exceeds an hour.
fn growth(length: usize, capacity: usize) -> usize {
    if length < capacity { 0 } else { length.max(4).min((SLOTS as usize).saturating_sub(length)) }
}

impl_debug!(History);

#[cfg(test)]
mod tests;
