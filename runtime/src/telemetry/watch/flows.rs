//! Call rates and latencies per *flow*: the calls from one caller to one method, between this node and
//! another. Each direction has a limited table of flows.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::{Mutex, RwLock};

use crate::{
    report::{BUCKETS, Flow, Latency},
    telemetry::{names::Status, watch::micros},
};

/// The maximum number of separate flows per direction. All further calls are counted in a single overflow
/// entry.
const FLOWS_MAX: usize = 1024;

/// The flows of a node.
#[derive(Debug, Default)]
pub(super) struct Flows {
    tables: [RwLock<FlowTable>; 2],
}

/// Whether the node calls or serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Calls = 0,
    Serves = 1,
}

#[derive(Debug, Default)]
struct FlowTable {
    flows: HashMap<FlowKey, Arc<FlowCounts>>,
    overflow: Option<Arc<FlowCounts>>,
}

/// The key of a flow, as in [`Flow`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct FlowKey {
    pub(super) from: String,
    pub(super) node: String,
    pub(super) service: String,
    pub(super) method: String,
}

/// The counts of a flow.
pub(super) struct FlowCounts {
    calls: AtomicU64,
    /// The number of failed calls for each status code.
    failed: Mutex<BTreeMap<&'static str, u64>>,
    in_flight: AtomicI64,
    latency: [AtomicU64; BUCKETS as usize],
}

/// A call in flight in a flow. Dropping the guard marks the call as finished.
#[derive(Debug)]
pub(crate) struct FlowGuard {
    counts: Arc<FlowCounts>,
    weight: u64,
}

impl Flows {
    /// Records the start of a call in a flow. `weight` is the number of calls that this sampled call
    /// represents.
    pub(super) fn begin(&self, direction: Direction, key: FlowKey, weight: u64) -> FlowGuard {
        let counts = self.counts(direction, key);
        counts.in_flight.fetch_add(signed(weight), Relaxed);
        FlowGuard { counts, weight }
    }

    fn counts(&self, direction: Direction, key: FlowKey) -> Arc<FlowCounts> {
        let table = &self.tables[direction as usize];
        if let Some(known) = table.read().flows.get(&key) {
            return Arc::clone(known);
        }
        let mut table = table.write();
        if table.flows.len() >= FLOWS_MAX && !table.flows.contains_key(&key) {
            return Arc::clone(table.overflow.get_or_insert_default());
        }
        Arc::clone(table.flows.entry(key).or_default())
    }

    pub(super) fn read(&self, direction: Direction) -> Vec<Flow> {
        let table = self.tables[direction as usize].read();
        let named = table.flows.iter().map(|(key, counts)| {
            let FlowKey { from, node, service, method } = key.clone();
            Flow { from, node, service, method, ..counts.read() }
        });
        let mut flows: Vec<_> = named.chain(table.overflow.iter().map(|overflow| overflow.read())).collect();
        flows.sort_by(|one, other| {
            (&one.service, &one.method, &one.from, &one.node).cmp(&(
                &other.service,
                &other.method,
                &other.from,
                &other.node,
            ))
        });
        flows
    }

    /// Removes all flows. A call in flight keeps the counters of its flow alive until it finishes.
    pub(super) fn clear(&self) {
        for direction in &self.tables {
            *direction.write() = FlowTable::default();
        }
    }
}

impl FlowCounts {
    fn read(&self) -> Flow {
        let failed =
            self.failed.lock().iter().map(|(status, count)| ((*status).to_owned(), *count)).collect();
        let latency = (0..).zip(&self.latency).map(|(bucket, count)| (bucket, count.load(Relaxed)));
        Flow {
            calls: self.calls.load(Relaxed),
            failed,
            in_flight: u64::try_from(self.in_flight.load(Relaxed)).unwrap_or(0),
            latency: latency.filter(|(_, count)| *count > 0).collect(),
            ..Flow::default()
        }
    }
}

impl FlowGuard {
    /// Records the end of the call and its duration.
    pub(crate) fn end(self, status: Status, time: Duration) {
        let Self { counts, weight } = &self;
        if status != Status::Ok {
            *counts.failed.lock().entry(status.code()).or_default() += weight;
        }
        counts.calls.fetch_add(*weight, Relaxed);
        counts.latency[usize::from(Latency::bucket(micros(time)))].fetch_add(*weight, Relaxed);
    }
}

fn signed(weight: u64) -> i64 {
    i64::try_from(weight).unwrap_or(0)
}

// === impl Counts, Served ===

impl Default for FlowCounts {
    fn default() -> Self {
        Self {
            calls: AtomicU64::new(0),
            failed: Mutex::default(),
            in_flight: AtomicI64::new(0),
            latency: [const { AtomicU64::new(0) }; BUCKETS as usize],
        }
    }
}

impl_debug!(FlowCounts, it => { in_flight: it.in_flight });

impl Drop for FlowGuard {
    fn drop(&mut self) {
        self.counts.in_flight.fetch_sub(signed(self.weight), Relaxed);
    }
}
