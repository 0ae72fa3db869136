//! Detects deadlocks: calls that wait for each other, so that none can finish.

use std::collections::{BTreeSet, HashMap, HashSet};

use serde::{Deserialize, Serialize};

use crate::report::{Traffic, Waiting};

/// A cycle of handlers that wait for each other. Each waits for a call that the next handler's service cannot
/// serve yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Deadlock {
    /// The cycle: each handler's node, and the call that the handler is waiting for. Each handler runs at the
    /// service and node that the previous handler is calling, and the last handler calls the first.
    pub circle: Vec<(String, Waiting)>,
    /// The number of other handlers' calls that are blocked by the cycle.
    pub held_up: u64,
    /// The age of the cycle, in milliseconds.
    pub for_ms: u64,
}

/// Minimum age of a wait (a handler waiting for its own outgoing call) in deadlock detection. Nodes report at
/// different times, so shorter waits may never have overlapped.
const WAITED_MS_MIN: u64 = 1000;
/// Maximum waits per node in deadlock detection. The rest are ignored.
const WAITS_PER_NODE_MAX: usize = 1024;
/// Maximum waits of all nodes in deadlock detection. The rest are ignored.
const WAITS_MAX: usize = 4096;

/// Finds cycles of waiting handlers across all nodes.
///
/// A call can make progress as long as its target service can still start or finish another call. A call is
/// blocked if the target's waiting handlers exclude all other calls: such a handler takes `&mut self`, or a
/// `&mut self` call is queued behind such a handler, or such handlers occupy all of the service's slots. A
/// call is also blocked if the handler that serves it is itself waiting. That handler is identified by the
/// call's trace. The search repeatedly removes the calls that can make progress. The remaining calls are
/// deadlocked until their deadlines. Only waits of at least one second are considered, up to 1024 per node
/// and 4096 in total.
#[must_use]
pub fn deadlocks<'a>(nodes: impl IntoIterator<Item = &'a Traffic>) -> Vec<Deadlock> {
    let graph = WaitGraph::of(nodes);
    let mut stuck: BTreeSet<usize> = (0..graph.waits.len()).collect();
    loop {
        let blockers = graph.blockers(&stuck);
        let before = stuck.len();
        stuck.retain(|wait| graph.blocker(*wait, &blockers).is_some());
        if stuck.len() == before {
            return graph.cycles(&stuck, &blockers);
        }
    }
}

/// A service on a node.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct ServiceId<'a> {
    service: &'a str,
    node: &'a str,
}

/// The wait-for graph: all waits, and their target services.
struct WaitGraph<'a> {
    /// For each wait, the node of the handler and the call that it waits for. Elsewhere, a wait is identified
    /// by its index in this list.
    waits: Vec<(&'a str, &'a Waiting)>,
    /// Each service's capacity, and whether a `&mut self` call is waiting there for `&self` calls to finish.
    limits: HashMap<ServiceId<'a>, (u64, bool)>,
}

/// The stuck handlers that block other calls.
#[derive(Default)]
struct Blockers<'a> {
    by_service: HashMap<ServiceId<'a>, ServiceBlockers>,
    /// The handler that is serving each call, by service, trace and method.
    serving: HashMap<(ServiceId<'a>, &'a str, &'a str), usize>,
}

/// The stuck handlers of one service.
#[derive(Default)]
struct ServiceBlockers {
    /// The first stuck wait of any handler of the service.
    any: Option<usize>,
    /// The first stuck wait of a `&mut self` handler.
    exclusive: Option<usize>,
    /// The ids of the stuck handlers.
    handlers: HashSet<u64>,
}

impl<'a> WaitGraph<'a> {
    fn of(nodes: impl IntoIterator<Item = &'a Traffic>) -> Self {
        let mut graph = Self { waits: Vec::new(), limits: HashMap::new() };
        for traffic in nodes {
            let node = traffic.node.as_str();
            for load in &traffic.services {
                graph.limits.insert(
                    ServiceId { service: &load.service, node },
                    (load.capacity, load.held_up.is_some()),
                );
            }
            let long_waits = traffic.waiting.iter().filter(|waiting| waiting.for_ms >= WAITED_MS_MIN);
            let capacity_left = WAITS_MAX.saturating_sub(graph.waits.len()).min(WAITS_PER_NODE_MAX);
            graph.waits.extend(long_waits.take(capacity_left).map(|waiting| (node, waiting)));
        }
        graph
    }

    fn blockers(&self, stuck: &BTreeSet<usize>) -> Blockers<'a> {
        let mut blockers = Blockers::default();
        for wait in stuck.iter().copied() {
            let (node, waiting) = self.waits[wait];
            let service_id = ServiceId { service: waiting.from.as_str(), node };
            let blocker = blockers.by_service.entry(service_id).or_default();
            blocker.any.get_or_insert(wait);
            if waiting.exclusive {
                blocker.exclusive.get_or_insert(wait);
            }
            blocker.handlers.insert(waiting.handler_id);
            if let Some(trace) = &waiting.trace {
                blockers.serving.entry((service_id, trace, &waiting.handler)).or_insert(wait);
            }
        }
        blockers
    }

    /// Returns the wait that blocks a call, or `None` if the call can make progress.
    fn blocker(&self, wait: usize, blockers: &Blockers<'a>) -> Option<usize> {
        let call = self.waits[wait].1;
        let service_id = ServiceId { service: call.service.as_str(), node: call.node.as_str() };
        let blocker = blockers.by_service.get(&service_id)?;
        let (capacity, is_exclusive_queued) =
            self.limits.get(&service_id).copied().unwrap_or((u64::MAX, false));
        if is_exclusive_queued || blocker.handlers.len() as u64 >= capacity {
            return blocker.any;
        }
        let serving_handler =
            |trace: &'a String| blockers.serving.get(&(service_id, trace, &call.method)).copied();
        blocker.exclusive.or_else(|| call.trace.as_ref().and_then(serving_handler))
    }

    /// Returns each cycle once, with the number of other calls that it blocks.
    fn cycles(&self, stuck: &BTreeSet<usize>, blockers: &Blockers<'a>) -> Vec<Deadlock> {
        // For each stuck call, the index in `cycles` of the cycle that it leads to. Every stuck call leads to
        // a cycle.
        let mut cycle_of: HashMap<usize, usize> = HashMap::new();
        let mut cycles: Vec<(Vec<usize>, u64)> = Vec::new();
        for start in stuck.iter().copied() {
            let (mut path, mut index) = (Vec::new(), HashMap::new());
            let mut at = start;
            let cycle_index = loop {
                if let Some(cycle_index) = cycle_of.get(&at) {
                    break *cycle_index;
                }
                if let Some(cycle_start) = index.insert(at, path.len()) {
                    cycles.push((path.split_off(cycle_start), 0));
                    let number = cycles.len() - 1;
                    cycle_of.extend(cycles[number].0.iter().map(|wait| (*wait, number)));
                    break number;
                }
                path.push(at);
                at = self.blocker(at, blockers).unwrap_or(at);
            };
            cycles[cycle_index].1 += path.len() as u64;
            cycle_of.extend(path.into_iter().map(|wait| (wait, cycle_index)));
        }
        let deadlocks = cycles.into_iter().map(|(mut cycle, blocked_calls)| {
            let first = cycle.iter().enumerate().min_by_key(|(_, wait)| **wait).map_or(0, |(at, _)| at);
            cycle.rotate_left(first);
            let for_ms = cycle.iter().map(|wait| self.waits[*wait].1.for_ms).min().unwrap_or(0);
            let handlers =
                cycle.into_iter().map(|wait| (self.waits[wait].0.to_owned(), self.waits[wait].1.clone()));
            Deadlock { circle: handlers.collect(), held_up: blocked_calls, for_ms }
        });
        deadlocks.collect()
    }
}

#[cfg(test)]
mod tests;
