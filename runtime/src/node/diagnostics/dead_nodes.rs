//! Nodes that died. Each is remembered until it returns, is replaced, or is forgotten.

use std::{collections::VecDeque, time::Duration};

use qmesh_discovery::NodeRecord;
use qmesh_transport::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    report::{Departure, NodeInfo},
    time::duration::millis,
};

/// How many dead nodes are remembered: the latest.
const DEAD_NODES_MAX: usize = 64;
/// Maximum departed or forgotten nodes to track, and separately restarted nodes. The oldest is evicted.
const DEPARTURES_MAX: usize = 16;
/// How long the restart of a seed may take before its silence is a finding.
const RESTART_TIME: Duration = Duration::from_mins(2);

/// The dead nodes and the departures, each with the time at which this node learned of it. The latest is
/// the last.
#[derive(Debug, Default)]
pub(crate) struct DeadNodes {
    dead: VecDeque<(Instant, DeadNode)>,
    departures: VecDeque<(Instant, Departure)>,
    /// The names of the latest nodes that returned without a departure.
    returned: VecDeque<String>,
}

/// A dead node, with all that another node needs to remember it, too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeadNode {
    pub(crate) node: NodeInfo,
    /// Whether it issued certificates.
    issued: bool,
    /// The nodes that do not replace it, by the hashes of their names: those that were there before it died,
    /// and the replacements of others.
    others: Vec<u64>,
}

impl DeadNodes {
    /// Records a death. `members` are the names of the nodes that were there before it.
    pub(crate) fn record<'a>(
        &mut self,
        node: NodeInfo,
        issued: bool,
        members: impl Iterator<Item = &'a str>,
    ) {
        let dead = self.dead.iter().map(|(_, dead)| &dead.node.name);
        let left = self.departures.iter().map(|(_, departure)| &departure.name);
        let known = dead.chain(left).chain(&self.returned).map(|name| hash(name));
        let others = members.map(hash).chain(known).collect();
        self.add(DeadNode { node, issued, others });
    }

    /// Adds a dead node, unless this node knows of a later end of it.
    pub(crate) fn add(&mut self, new: DeadNode) {
        let NodeInfo { name, incarnation, .. } = &new.node;
        let has_departed = |left: &Departure| left.name == *name && left.incarnation >= *incarnation;
        if !self.departures.iter().any(|(_, left)| has_departed(left)) {
            self.dead.retain(|(_, dead)| dead.node.name != *name);
            push(&mut self.dead, (Instant::now(), new), DEAD_NODES_MAX);
        }
    }

    /// Records that a node has left in order.
    pub(crate) fn record_departure(&mut self, departure: Departure) {
        self.departures.retain(|(_, earlier)| earlier.name != departure.name);
        push(&mut self.departures, (Instant::now(), departure), DEPARTURES_MAX);
    }

    /// Records that a member has restarted, so that it is not taken for a new node.
    pub(crate) fn record_return(&mut self, name: &str) {
        self.returned.retain(|earlier| earlier != name);
        push(&mut self.returned, name.to_owned(), DEPARTURES_MAX);
    }

    /// Forgets the dead node that this live one is, or replaces. `has_issuer` tells whether the mesh can issue
    /// certificates: if not, nothing replaces a node that could.
    pub(crate) fn note_alive(&mut self, record: &NodeRecord, own: NodeId, has_issuer: impl Fn() -> bool) {
        // A node that was forgotten behind a partition may die later.
        self.departures
            .retain(|(_, left)| left.name != record.name || left.incarnation != record.incarnation);
        let is_replaced = |dead: &DeadNode| dead.is_replaced_by(record) && (!dead.issued || has_issuer());
        let same = self.dead.iter().position(|(_, dead)| dead.node.name == record.name);
        if let Some(at) = same.or_else(|| self.dead.iter().position(|(_, dead)| is_replaced(dead))) {
            // The departure convinces nodes that noticed the death only after the replacement had joined. A
            // node cannot tell whether it is new itself, or has restarted.
            if let Some((_, dead)) = self.dead.remove(at).filter(|_| same.is_none() && record.id != own) {
                self.record_departure(dead.into_departure());
            }
            self.record_return(&record.name);
            let name = hash(&record.name);
            for (_, dead) in self.dead.iter_mut().filter(|(_, dead)| dead.is_replaced_by(record)) {
                dead.others.push(name);
            }
        }
    }

    /// Forgets a dead node. Returns whether there was one of this name.
    pub(crate) fn forget(&mut self, name: &str) -> bool {
        let at = self.dead.iter().position(|(_, dead)| dead.node.name == name);
        let Some((_, dead)) = at.and_then(|at| self.dead.remove(at)) else { return false };
        self.record_departure(dead.into_departure());
        true
    }

    /// The dead nodes, with the time for which each is silent by now.
    pub(crate) fn list(&self) -> Vec<DeadNode> {
        let aged = |(since, dead): &(Instant, DeadNode)| {
            let mut dead = dead.clone();
            dead.node.gone_ms = Some(dead.node.gone_ms.unwrap_or(0).saturating_add(millis(since.elapsed())));
            dead
        };
        self.dead.iter().map(aged).collect()
    }

    pub(crate) fn departures(&mut self) -> Vec<Departure> {
        for (_, old) in self.departures.iter_mut().filter(|(since, _)| since.elapsed() >= RESTART_TIME) {
            old.addresses.clear();
        }
        self.departures.iter().map(|(_, departure)| departure.clone()).collect()
    }
}

impl DeadNode {
    fn into_departure(self) -> Departure {
        Departure { name: self.node.name, incarnation: self.node.incarnation, addresses: Vec::new() }
    }

    /// Whether a node is new, and serves all that this one served. Nodes without services are told apart by
    /// their names: `gateway-2` replaces `gateway`, and `load` does not.
    fn is_replaced_by(&self, record: &NodeRecord) -> bool {
        let is_served = |name: &String| record.services.iter().any(|service| service.name == *name);
        let is_alike = match &self.node.services[..] {
            [] => stem(&self.node.name) == stem(&record.name),
            services => services.iter().all(is_served),
        };
        is_alike && !self.others.contains(&hash(&record.name))
    }
}

/// A name without the part that tells replicas apart.
fn stem(name: &str) -> &str {
    name.rsplit_once('-').map_or(name, |(stem, _)| stem)
}

fn hash(name: &str) -> u64 {
    xxh3_64(name.as_bytes())
}

fn push<T>(latest: &mut VecDeque<T>, new: T, max: usize) {
    if latest.len() == max {
        latest.pop_front();
    }
    latest.push_back(new);
}
