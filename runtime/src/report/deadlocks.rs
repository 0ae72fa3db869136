//! Finds calls that wait for each other, so that none of them can end.

use std::collections::{BTreeSet, HashMap, HashSet};

use serde::{Deserialize, Serialize};

use crate::report::{Traffic, Waiting};

/// Handlers that wait for each other in a circle. Each waits for a call that the service of the
/// next one cannot serve yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Deadlock {
    /// The nodes of the handlers, and the calls that they wait for. Each handler runs at the
    /// service and node that the previous one waits for. The first one runs where the last one
    /// waits.
    pub circle: Vec<(String, Waiting)>,
    /// Calls of other handlers that wait for the circle.
    pub held_up: u64,
    /// How long the circle has existed, in milliseconds.
    pub for_ms: u64,
}

/// The minimum age of a wait. Nodes answer one after the other, so younger waits may not have
/// existed at the same time.
const WAITED_MS_MIN: u64 = 1000;
/// Maximum waits per node in deadlock detection. The rest are ignored.
const WAITS_OF_NODE: usize = 1024;
/// Maximum waits of all nodes in deadlock detection. The rest are ignored.
const WAITS_MAX: usize = 4096;

/// Finds circles of waiting handlers over all nodes.
///
/// A call that waits at a service can continue while that service can still begin or end another
/// call. It cannot continue if a handler that itself waits keeps all others out: the handler is
/// `&mut self`, or a `&mut self` call waits for it, or such handlers occupy all places of the
/// service. It cannot continue either if such a handler serves this very call, which their common
/// trace shows. The search removes everything that can continue, until nothing more can be removed.
/// What is left waits until its deadline. Only waits of at least a second count, at most 1024 of
/// each node and 4096 in all.
#[must_use]
pub fn deadlocks<'a>(nodes: impl IntoIterator<Item = &'a Traffic>) -> Vec<Deadlock> {
    let mesh = WaitGraph::of(nodes);
    let mut stuck: BTreeSet<usize> = (0..mesh.waits.len()).collect();
    loop {
        let holders = mesh.holders(&stuck);
        let before = stuck.len();
        stuck.retain(|wait| mesh.holder(*wait, &holders).is_some());
        if stuck.len() == before {
            return mesh.circles(&stuck, &holders);
        }
    }
}

/// A service on a node.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct ServiceId<'a> {
    service: &'a str,
    node: &'a str,
}

/// All waits, and the services at which they wait.
struct WaitGraph<'a> {
    /// The node of the handler, and the call that it waits for.
    waits: Vec<(&'a str, &'a Waiting)>,
    /// How many calls a service takes, and whether a `&mut self` call waits there for `&self` calls
    /// to end.
    limits: HashMap<ServiceId<'a>, (u64, bool)>,
}

/// The stuck handlers that hold up others.
#[derive(Default)]
struct Holders<'a> {
    places: HashMap<ServiceId<'a>, Holder>,
    /// The handlers that serve the call of a trace and method.
    serving: HashMap<(ServiceId<'a>, &'a str, &'a str), usize>,
}

/// The handler that holds up all others at a service.
#[derive(Default)]
struct Holder {
    /// The first stuck handler of the service, and its first stuck `&mut self` handler.
    any: Option<usize>,
    exclusive: Option<usize>,
    handlers: HashSet<u64>,
}

impl<'a> WaitGraph<'a> {
    fn of(nodes: impl IntoIterator<Item = &'a Traffic>) -> Self {
        let mut mesh = Self { waits: Vec::new(), limits: HashMap::new() };
        for traffic in nodes {
            let node = traffic.node.as_str();
            for load in &traffic.services {
                mesh.limits.insert(
                    ServiceId { service: &load.service, node },
                    (load.capacity, load.held_up.is_some()),
                );
            }
            let long = traffic.waiting.iter().filter(|waiting| waiting.for_ms >= WAITED_MS_MIN);
            let room = WAITS_MAX.saturating_sub(mesh.waits.len()).min(WAITS_OF_NODE);
            mesh.waits.extend(long.take(room).map(|waiting| (node, waiting)));
        }
        mesh
    }

    fn holders(&self, stuck: &BTreeSet<usize>) -> Holders<'a> {
        let mut holders = Holders::default();
        for wait in stuck.iter().copied() {
            let (node, waiting) = self.waits[wait];
            let place = ServiceId { service: waiting.from.as_str(), node };
            let holder = holders.places.entry(place).or_default();
            holder.any.get_or_insert(wait);
            if waiting.exclusive {
                holder.exclusive.get_or_insert(wait);
            }
            holder.handlers.insert(waiting.handler_id);
            if let Some(trace) = &waiting.trace {
                holders.serving.entry((place, trace, &waiting.handler)).or_insert(wait);
            }
        }
        holders
    }

    /// The wait that blocks a call, or `None` if the call can continue.
    fn holder(&self, wait: usize, holders: &Holders<'a>) -> Option<usize> {
        let call = self.waits[wait].1;
        let place = ServiceId { service: call.service.as_str(), node: call.node.as_str() };
        let holder = holders.places.get(&place)?;
        let (capacity, shared_are_waited_for) = self.limits.get(&place).copied().unwrap_or((u64::MAX, false));
        if shared_are_waited_for || holder.handlers.len() as u64 >= capacity {
            return holder.any;
        }
        let serves = |trace: &'a String| holders.serving.get(&(place, trace, &call.method)).copied();
        holder.exclusive.or_else(|| call.trace.as_ref().and_then(serves))
    }

    /// Each circle once, with the other calls that wait for it.
    fn circles(&self, stuck: &BTreeSet<usize>, holders: &Holders<'a>) -> Vec<Deadlock> {
        // The circle that each stuck call leads to. Every stuck call leads to one.
        let mut comes_to: HashMap<usize, usize> = HashMap::new();
        let mut circles: Vec<(Vec<usize>, u64)> = Vec::new();
        for start in stuck.iter().copied() {
            let (mut way, mut places) = (Vec::new(), HashMap::new());
            let mut at = start;
            let circle = loop {
                if let Some(circle) = comes_to.get(&at) {
                    break *circle;
                }
                if let Some(begins) = places.insert(at, way.len()) {
                    circles.push((way.split_off(begins), 0));
                    let number = circles.len() - 1;
                    comes_to.extend(circles[number].0.iter().map(|wait| (*wait, number)));
                    break number;
                }
                way.push(at);
                at = self.holder(at, holders).unwrap_or(at);
            };
            circles[circle].1 += way.len() as u64;
            comes_to.extend(way.into_iter().map(|wait| (wait, circle)));
        }
        let deadlocks = circles.into_iter().map(|(mut circle, held_up)| {
            let first = circle.iter().enumerate().min_by_key(|(_, wait)| **wait).map_or(0, |(at, _)| at);
            circle.rotate_left(first);
            let for_ms = circle.iter().map(|wait| self.waits[*wait].1.for_ms).min().unwrap_or(0);
            let circle =
                circle.into_iter().map(|wait| (self.waits[wait].0.to_owned(), self.waits[wait].1.clone()));
            Deadlock { circle: circle.collect(), held_up, for_ms }
        });
        deadlocks.collect()
    }
}

#[cfg(test)]
mod tests;
