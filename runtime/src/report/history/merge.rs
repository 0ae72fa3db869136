//! Combines the parts of all nodes into the history of the mesh. Sans-I/O.

use std::{cmp::Reverse, collections::BTreeMap};

use super::{
    BacklogPoint, BacklogRow, BusyKey, CallCounts, CallPoint, CallRow, History, HistoryQuery, Mark,
    NodeHistory, NodeMark, Side, incidents,
};
use crate::telemetry::names::OTHER;

/// Maximum keys in a history.
const KEYS_MAX: usize = 20;

/// The calls of a service or method, as all its callers and all its instances have counted them.
#[derive(Clone, Default)]
struct Sides {
    called: Vec<CallCounts>,
    served: Vec<CallCounts>,
}

impl History {
    /// Merges the responses to `query`. `silent` are the nodes without one.
    pub(crate) fn merge(
        query: &HistoryQuery,
        parts: &[NodeHistory],
        silent: BTreeMap<String, String>,
    ) -> Self {
        let (mut total, mut rows) = (Vec::new(), Vec::new());
        let mut all = by_name(parts);
        if query.service.is_some() {
            discount_served(&mut all);
        }
        for (name, sides) in all {
            let steps = sides.combined();
            if steps.is_empty() {
                continue;
            }
            steps.iter().for_each(|counts| counts.add_to(&mut total));
            rows.push(row(query, name, &steps));
        }
        let mut history = Self {
            from_unix_ms: query.from_unix_ms,
            to_unix_ms: query.now_unix_ms,
            step_ms: query.step_ms,
            slow_us: parts.iter().map(|part| part.slow_us).min().unwrap_or_default(),
            total: row(query, query.service.as_deref().unwrap_or_default(), &total),
            rows,
            backlogs: backlogs(query, parts),
            keys: keys(parts),
            marks: marks(parts),
            incidents: Vec::new(),
            silent,
        };
        history.incidents = incidents::find(&history);
        history
    }
}

fn by_name(parts: &[NodeHistory]) -> BTreeMap<&str, Sides> {
    let mut all: BTreeMap<&str, Sides> = BTreeMap::new();
    for series in parts.iter().flat_map(|part| &part.calls) {
        let name = if series.method.is_empty() { &series.service } else { &series.method };
        let sides = all.entry(name).or_default();
        let steps = if series.side == Side::Called { &mut sides.called } else { &mut sides.served };
        series.steps.iter().for_each(|counts| counts.add_to(steps));
    }
    all
}

/// A caller counts a failed call by name as `_OTHER` until it knows that the method exists. This takes from those
/// calls what only the instances have counted under a method's name.
fn discount_served(methods: &mut BTreeMap<&str, Sides>) {
    let (mut called, mut combined) = (Vec::new(), Vec::new());
    for (_, sides) in methods.iter().filter(|(name, _)| **name != OTHER) {
        sides.called.iter().for_each(|counts| counts.add_to(&mut called));
        sides.clone().combined().iter().for_each(|counts| counts.add_to(&mut combined));
    }
    let Some((_, other)) = methods.iter_mut().find(|(name, _)| **name == OTHER) else { return };
    other.called.retain_mut(|counts| {
        let (named, all) = (at_step(&called, counts.step), at_step(&combined, counts.step));
        counts.calls = counts.calls.saturating_sub(all.calls.saturating_sub(named.calls));
        counts.failed = counts.failed.saturating_sub(all.failed.saturating_sub(named.failed));
        counts.calls > 0 || counts.failed > 0
    });
}

fn at_step(steps: &[CallCounts], step: u64) -> CallCounts {
    steps.binary_search_by_key(&step, |counts| counts.step).map(|at| steps[at]).unwrap_or_default()
}

impl Sides {
    /// Both sides count the same calls, but either may lack nodes that are gone. So the higher count is used.
    fn combined(self) -> Vec<CallCounts> {
        let mut steps = self.called;
        for served in self.served {
            let at = steps.binary_search_by_key(&served.step, |counts| counts.step).unwrap_or_else(|at| {
                steps.insert(at, CallCounts { step: served.step, ..CallCounts::default() });
                at
            });
            let called = steps[at];
            // Only the caller knows whether a refused attempt was its last.
            let refused = if called.calls == 0 { served.refused } else { 0 };
            let timed = if called.p50_us == 0 { served } else { called };
            steps[at] = CallCounts {
                calls: called.calls.max(served.calls.saturating_add(refused)),
                failed: called.failed.max(served.failed.saturating_add(refused)),
                ..timed
            };
        }
        steps
    }
}

fn row(query: &HistoryQuery, name: &str, steps: &[CallCounts]) -> CallRow {
    let point = |counts: &CallCounts| CallPoint {
        unix_ms: query.unix_ms(counts.step),
        calls: counts.calls,
        failed: counts.failed,
        p50_us: (counts.p50_us > 0).then_some(counts.p50_us),
        p99_us: (counts.p99_us > 0).then_some(counts.p99_us),
    };
    let sum = steps.iter().copied().reduce(CallCounts::plus).unwrap_or_default();
    CallRow { name: name.to_owned(), sum: point(&sum), points: steps.iter().map(point).collect() }
}

fn backlogs(query: &HistoryQuery, parts: &[NodeHistory]) -> Vec<BacklogRow> {
    let mut queues: BTreeMap<(&str, &str), BTreeMap<u64, BacklogPoint>> = BTreeMap::new();
    for series in parts.iter().flat_map(|part| &part.backlogs) {
        let points = queues.entry((&series.service, &series.queue)).or_default();
        for step in &series.steps {
            let point = points.entry(step.step).or_default();
            point.unix_ms = query.unix_ms(step.step);
            point.depth = point.depth.saturating_add(step.depth);
            point.oldest_ms = point.oldest_ms.max(step.oldest_ms);
        }
    }
    let row = |((service, queue), points): ((&str, &str), BTreeMap<u64, BacklogPoint>)| BacklogRow {
        service: service.to_owned(),
        queue: queue.to_owned(),
        points: points.into_values().collect(),
    };
    queues.into_iter().map(row).collect()
}

fn keys(parts: &[NodeHistory]) -> Vec<BusyKey> {
    let mut sums: BTreeMap<(&str, Option<&str>), BusyKey> = BTreeMap::new();
    for key in parts.iter().flat_map(|part| &part.keys) {
        let sum = sums
            .entry((&key.service, key.key.as_deref()))
            .or_insert_with(|| BusyKey { calls: 0, ..key.clone() });
        sum.calls = sum.calls.saturating_add(key.calls);
        sum.wait_ms = sum.wait_ms.max(key.wait_ms);
        sum.hot_from_unix_ms = sum.hot_from_unix_ms.into_iter().chain(key.hot_from_unix_ms).min();
        sum.hot_to_unix_ms = sum.hot_to_unix_ms.max(key.hot_to_unix_ms);
    }
    let mut keys: Vec<_> = sums.into_values().collect();
    keys.sort_by_key(|key| Reverse((key.hot_to_unix_ms.is_some(), key.calls)));
    keys.truncate(KEYS_MAX);
    keys
}

/// Keeps the earliest report of each mark.
fn marks(parts: &[NodeHistory]) -> Vec<Mark> {
    let mut earliest: BTreeMap<(u64, u8), &Mark> = BTreeMap::new();
    for NodeMark { id, mark } in parts.iter().flat_map(|part| &part.marks) {
        let known = earliest.entry((*id, mark.kind as u8)).or_insert(mark);
        if mark.unix_ms < known.unix_ms {
            *known = mark;
        }
    }
    let mut marks: Vec<_> = earliest.into_values().cloned().collect();
    marks.sort_by_key(|mark| (mark.unix_ms, mark.kind as u8));
    marks
}
