//! Stores a node's recent traces, and retains *notable* ones for longer. Sans-I/O, with no clock.

use std::{
    cmp::Reverse,
    collections::{HashMap, VecDeque},
};

use opentelemetry::trace::TraceId;

use crate::telemetry::{
    names,
    recorder::{
        fair::{self, Class, Entry},
        kept::RetainedSpan,
    },
};

/// Maximum memory of the recent traces. The notable traces have a separate limit of the same size.
pub(super) const POOL_BYTES_MAX: usize = 8 << 20;
/// Maximum traces since the oldest recent one. Notable ones count too.
const RECENT_TRACES_MAX: usize = 1 << 15;
/// The notable traces are reduced to this size when they reach their limit.
const POOL_BYTES_AFTER_EVICTION: usize = POOL_BYTES_MAX / 8 * 7;
/// Maximum memory of a node's part of one trace. Further spans are only counted. A program's own spans and events
/// stop at half of it, and successful calls at three quarters.
pub(super) const TRACE_BYTES_MAX: usize = 320 << 10;
/// The memory of a trace without spans: its slot in a table that may be half empty, and its entry in an eviction.
const TRACE_OVERHEAD_BYTES: usize = 3 * size_of::<(TraceId, RetainedTrace)>() + 2 * size_of::<Entry>();

/// The indexes of [`TraceStore::bytes`].
const RECENT: usize = 0;
const NOTABLE: usize = 1;

/// The retained traces.
#[derive(Debug, Default)]
pub(crate) struct TraceStore {
    traces: HashMap<TraceId, RetainedTrace>,
    /// The order in which the recent traces are evicted. Some have become notable since.
    recent: VecDeque<TraceId>,
    /// The memory of the recent and of the notable traces.
    bytes: [usize; 2],
    /// How many spans have arrived.
    arrivals: u64,
}

/// This node's part of a trace.
#[derive(Debug, Default)]
pub(crate) struct RetainedTrace {
    pub(crate) spans: Vec<RetainedSpan>,
    /// The number of spans that were dropped because of [`TRACE_BYTES_MAX`].
    pub(crate) left_out: usize,
    /// Why the trace is notable, if it is.
    pub(crate) class: Option<Class>,
    /// The memory that its spans own.
    owned_bytes: usize,
    /// The arrival of its latest span.
    arrival: u64,
}

// === impl TraceStore ===

impl TraceStore {
    /// Stores a span, if there is one. With a `class`, the whole trace is retained for longer. Returns whether it
    /// has become notable by that.
    pub(crate) fn add(&mut self, trace: TraceId, span: Option<RetainedSpan>, class: Option<Class>) -> bool {
        self.arrivals += 1;
        let stored = self.traces.entry(trace).or_insert_with(|| {
            self.bytes[RECENT] += TRACE_OVERHEAD_BYTES;
            self.recent.extend(class.is_none().then_some(trace));
            RetainedTrace::default()
        });
        self.bytes[stored.pool()] -= stored.bytes();
        let becomes_notable = stored.class.is_none() && class.is_some();
        stored.class = match (stored.class, class) {
            // Either the first reason or the failure of the whole call may be the rare one.
            (Some(first), Some(last)) if span.as_ref().is_some_and(|it| it.is_root && it.has_failed()) => {
                Some(last.caused_by(first))
            }
            (first, last) => first.or(last),
        };
        stored.arrival = self.arrivals;
        if let Some(span) = span {
            stored.push(span);
        }
        self.bytes[stored.pool()] += stored.bytes();
        self.evict_recent();
        if self.bytes[NOTABLE] > POOL_BYTES_MAX {
            self.evict_notable();
        }
        becomes_notable
    }

    pub(crate) fn get(&self, trace: TraceId) -> Option<&RetainedTrace> {
        self.traces.get(&trace)
    }

    /// The estimated memory of all traces.
    #[cfg(feature = "opentelemetry")]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.iter().sum()
    }

    /// All retained traces, newest first.
    pub(crate) fn traces(&self) -> Vec<(&TraceId, &RetainedTrace)> {
        let mut traces: Vec<_> = self.traces.iter().collect();
        traces.sort_by_key(|(_, trace)| Reverse(trace.arrival));
        traces
    }

    fn evict_recent(&mut self) {
        while (self.bytes[RECENT] > POOL_BYTES_MAX || self.recent.len() > RECENT_TRACES_MAX)
            && let Some(oldest) = self.recent.pop_front()
        {
            if let Some(stored) = self.traces.get(&oldest).filter(|stored| stored.class.is_none()) {
                self.bytes[RECENT] -= stored.bytes();
                self.traces.remove(&oldest);
            }
        }
    }

    #[cold]
    fn evict_notable(&mut self) {
        let mut entries = Vec::new();
        #[expect(clippy::iter_over_hash_type, reason = "the eviction sorts the entries")]
        for (trace, stored) in &self.traces {
            if let Some(class) = stored.class {
                let id = u128::from_be_bytes(trace.to_bytes());
                entries.push(Entry { id, class, arrival: stored.arrival, bytes: stored.bytes() });
            }
        }
        for evicted in fair::excess(entries, POOL_BYTES_AFTER_EVICTION) {
            self.traces.remove(&TraceId::from(evicted.id));
            self.bytes[NOTABLE] -= evicted.bytes;
        }
    }
}

// === impl RetainedTrace ===

impl RetainedTrace {
    fn push(&mut self, span: RetainedSpan) {
        let quarters = match &span {
            span if span.has_failed() => 4,
            span if span.status.is_some() || span.is_root || span.name == names::HANDLER_SPAN => 3,
            _ => 2,
        };
        if self.bytes() >= TRACE_BYTES_MAX / 4 * quarters {
            self.left_out += 1;
            return;
        }
        if self.spans.len() == self.spans.capacity() {
            // Most parts have one to three spans, and doubling would waste much of the pool.
            self.spans.reserve_exact(1 + self.spans.len() / 4);
        }
        self.owned_bytes += span.owned_bytes();
        self.spans.push(span);
    }

    const fn bytes(&self) -> usize {
        TRACE_OVERHEAD_BYTES + self.spans.capacity() * size_of::<RetainedSpan>() + self.owned_bytes
    }

    const fn pool(&self) -> usize {
        if self.class.is_some() { NOTABLE } else { RECENT }
    }
}
