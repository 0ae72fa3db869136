//! Stores a node's recent traces, and retains *notable* (slow or failed) ones for longer. Sans-I/O, with no
//! clock.

use std::collections::{BTreeMap, HashMap};

use crate::{
    collections::SortErased,
    telemetry::{open_telemetry::trace::TraceId, recorder::kept::RetainedSpan},
};

/// Maximum total number of spans in the recent traces. The notable traces have a separate limit of the same
/// size. When a group exceeds its limit, its least recently updated trace is evicted.
const SPANS_MAX: usize = 4096;
/// The maximum number of spans of one trace. Further ones are only counted, unless they are root
/// spans.
const SPANS_PER_TRACE_MAX: usize = 256;

/// The retained traces.
#[derive(Debug, Default)]
pub(crate) struct TraceStore {
    traces: HashMap<TraceId, RetainedTrace>,
    recent: TraceOrder,
    notable: TraceOrder,
    /// How many spans have arrived.
    arrivals: u64,
}

/// This node's part of a trace.
#[derive(Debug)]
pub(crate) struct RetainedTrace {
    pub(crate) spans: Vec<RetainedSpan>,
    /// The number of spans that were dropped because the trace had reached `SPANS_PER_TRACE_MAX`.
    pub(crate) left_out: usize,
    is_notable: bool,
    /// The trace's position in the eviction order.
    at: u64,
}

/// Traces, ordered by the arrival of their latest span.
#[derive(Debug, Default)]
struct TraceOrder {
    order: BTreeMap<u64, TraceId>,
    /// The total number of spans in these traces.
    spans: usize,
}

impl TraceStore {
    /// Stores a span. If the span is notable, its whole trace is retained for longer.
    pub(crate) fn add(&mut self, trace: TraceId, span: RetainedSpan, is_notable: bool) {
        self.arrivals += 1;
        let at = self.arrivals;
        let stored = self.traces.entry(trace).or_insert_with(|| RetainedTrace {
            spans: Vec::new(),
            left_out: 0,
            is_notable: false,
            at,
        });
        let queue = if stored.is_notable { &mut self.notable } else { &mut self.recent };
        queue.order.remove(&stored.at);
        queue.spans -= stored.spans.len();
        if stored.spans.len() < SPANS_PER_TRACE_MAX || span.is_root {
            stored.spans.push(span);
        } else {
            stored.left_out += 1;
        }
        stored.is_notable |= is_notable;
        stored.at = at;
        let queue = if stored.is_notable { &mut self.notable } else { &mut self.recent };
        queue.order.insert(at, trace);
        queue.spans += stored.spans.len();
        while queue.spans > SPANS_MAX
            && let Some((_, oldest)) = queue.order.pop_first()
        {
            queue.spans -= self.traces.remove(&oldest).map_or(0, |evicted| evicted.spans.len());
        }
    }

    /// All retained traces, newest first.
    pub(crate) fn traces(&self) -> impl Iterator<Item = (TraceId, &RetainedTrace)> {
        let mut order: Vec<_> = self.recent.order.iter().chain(&self.notable.order).collect();
        order.sort_erased_by(|(one, _), (other, _)| other.cmp(one));
        order.into_iter().filter_map(|(_, trace)| Some((*trace, self.traces.get(trace)?)))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::telemetry::{
        moment::Moment,
        open_telemetry::trace::{SpanId, SpanKind},
    };

    fn span(is_root: bool) -> RetainedSpan {
        RetainedSpan {
            id: SpanId::from(1),
            parent: SpanId::INVALID,
            name: "a.B/c".into(),
            kind: SpanKind::Server,
            is_root,
            since: Moment::now(),
            took: Duration::ZERO,
            status: None,
            detail: String::new(),
            attributes: Vec::new(),
        }
    }

    fn ids(store: &TraceStore) -> Vec<u128> {
        store.traces().map(|(trace, _)| u128::from_be_bytes(trace.to_bytes())).collect()
    }

    #[test]
    fn a_notable_trace_keeps_all_its_spans_despite_later_traces() {
        let mut store = TraceStore::default();
        store.add(1.into(), span(false), false);
        store.add(2.into(), span(true), true);
        store.add(1.into(), span(true), true);
        for fast in 10..20_000_u128 {
            store.add(fast.into(), span(false), false);
            store.add(fast.into(), span(true), false);
        }
        let stored = ids(&store);
        assert_eq!(stored.len(), SPANS_MAX / 2 + 2);
        assert_eq!((stored[0], &stored[stored.len() - 2..]), (19_999, &[1, 2][..]));
        assert_eq!(store.traces.len(), stored.len());
        assert_eq!(store.traces[&1.into()].spans.len(), 2);
        // A later span is added to the notable trace, which makes it the newest.
        store.add(1.into(), span(false), false);
        assert_eq!(ids(&store)[0], 1);
    }

    #[test]
    fn notable_traces_are_limited_and_the_most_recent_are_retained() {
        let mut store = TraceStore::default();
        for slow in 0..10_000_u128 {
            store.add(slow.into(), span(true), true);
            store.add(7.into(), span(false), false);
        }
        let stored = ids(&store);
        assert_eq!((store.notable.spans, store.recent.spans), (SPANS_MAX, 0));
        assert!(
            stored.contains(&7) && !stored.contains(&8),
            "a trace that keeps receiving spans is not evicted"
        );
        assert_eq!(store.traces[&7.into()].spans.len(), SPANS_PER_TRACE_MAX);
        assert_eq!(store.traces[&7.into()].left_out, 10_001 - SPANS_PER_TRACE_MAX);
    }
}
