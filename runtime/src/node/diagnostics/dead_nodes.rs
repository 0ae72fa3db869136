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

/// Maximum dead nodes to track. The oldest is evicted.
const DEAD_NODES_MAX: usize = 64;
/// Maximum departed or forgotten nodes to track. The same limit applies to restarted nodes. The oldest is
/// evicted.
const DEPARTURES_MAX: usize = 16;
/// Time allowed for a seed to restart before its absence becomes a finding.
const RESTART_TIME: Duration = Duration::from_mins(2);

/// Dead and departed nodes, oldest first, each with the time at which this node learned of it.
#[derive(Debug, Default)]
pub(crate) struct DeadNodes {
    dead: VecDeque<(Instant, DeadNode)>,
    departures: VecDeque<(Instant, Departure)>,
    /// The names of the latest nodes that restarted without leaving gracefully.
    restarted: VecDeque<String>,
}

/// A dead node, with everything that another node needs to track it too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeadNode {
    pub(crate) node: NodeInfo,
    /// Whether the node issued certificates.
    issued: bool,
    /// Name hashes of the nodes that cannot count as this node's replacement: nodes that existed before this
    /// node died, and nodes that have already replaced another dead node.
    others: Vec<u64>,
}

impl DeadNodes {
    /// Records a death. `issued` is whether the node issued certificates. `members` are the names of the
    /// nodes that were in the mesh before the node died.
    pub(crate) fn record<'a>(
        &mut self,
        node: NodeInfo,
        issued: bool,
        members: impl Iterator<Item = &'a str>,
    ) {
        let dead = self.dead.iter().map(|(_, dead)| &dead.node.name);
        let departed = self.departures.iter().map(|(_, departure)| &departure.name);
        let known = dead.chain(departed).chain(&self.restarted).map(|name| hash(name));
        let others = members.map(hash).chain(known).collect();
        self.add(DeadNode { node, issued, others });
    }

    /// Adds a dead node, unless a later death or departure of that node is known.
    pub(crate) fn add(&mut self, new: DeadNode) {
        let NodeInfo { name, incarnation, .. } = &new.node;
        let has_departed =
            |departed: &Departure| departed.name == *name && departed.incarnation >= *incarnation;
        if !self.departures.iter().any(|(_, departed)| has_departed(departed)) {
            self.dead.retain(|(_, dead)| dead.node.name != *name);
            push(&mut self.dead, (Instant::now(), new), DEAD_NODES_MAX);
        }
    }

    /// Records that a node has left gracefully.
    pub(crate) fn record_departure(&mut self, departure: Departure) {
        self.departures.retain(|(_, earlier)| earlier.name != departure.name);
        push(&mut self.departures, (Instant::now(), departure), DEPARTURES_MAX);
    }

    /// Records that a member has restarted, so that it is not mistaken for a new node.
    pub(crate) fn record_return(&mut self, name: &str) {
        self.restarted.retain(|earlier| earlier != name);
        push(&mut self.restarted, name.to_owned(), DEPARTURES_MAX);
    }

    /// Records a live node, and removes the dead entry for that node or for the node that it replaces. `own`
    /// is the id of the local node. `has_issuer` returns whether the mesh can issue certificates; if it
    /// cannot, a dead issuer is never considered replaced.
    pub(crate) fn record_alive(&mut self, record: &NodeRecord, own: NodeId, has_issuer: impl Fn() -> bool) {
        // If this incarnation is listed as departed although it is alive, remove that entry. An operator may
        // have made this node forget it during a partition, and the entry would hide a later death.
        self.departures.retain(|(_, departed)| {
            departed.name != record.name || departed.incarnation != record.incarnation
        });
        let is_replaced = |dead: &DeadNode| dead.is_replaced_by(record) && (!dead.issued || has_issuer());
        let same = self.dead.iter().position(|(_, dead)| dead.node.name == record.name);
        if let Some(at) = same.or_else(|| self.dead.iter().position(|(_, dead)| is_replaced(dead))) {
            // Record a departure for the replaced node, to inform nodes that detect the death only after the
            // replacement has joined. Skip this if the replacement is the local node, which cannot tell
            // whether it is itself new or restarted.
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

    /// Forgets the dead node called `name`. Returns whether such a node was listed.
    pub(crate) fn forget(&mut self, name: &str) -> bool {
        let at = self.dead.iter().position(|(_, dead)| dead.node.name == name);
        let Some((_, dead)) = at.and_then(|at| self.dead.remove(at)) else { return false };
        self.record_departure(dead.into_departure());
        true
    }

    /// Returns the dead nodes, each with how long it has been unresponsive.
    pub(crate) fn list(&self) -> Vec<DeadNode> {
        let aged = |(since, dead): &(Instant, DeadNode)| {
            let mut dead = dead.clone();
            dead.node.gone_ms = Some(dead.node.gone_ms.unwrap_or(0).saturating_add(millis(since.elapsed())));
            dead
        };
        self.dead.iter().map(aged).collect()
    }

    /// Returns the departed nodes. Those that left at least `RESTART_TIME` ago have no addresses.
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

    /// Whether `record` is a new node that offers all of this node's services. Nodes without services are
    /// matched by name: `gateway-2` replaces `gateway`, but `load` does not.
    fn is_replaced_by(&self, record: &NodeRecord) -> bool {
        let is_served = |name: &String| record.service(name).is_some();
        let is_alike = match &self.node.services[..] {
            [] => without_replica_suffix(&self.node.name) == without_replica_suffix(&record.name),
            services => services.iter().all(is_served),
        };
        is_alike && !self.others.contains(&hash(&record.name))
    }
}

/// Strips the replica suffix from a name.
fn without_replica_suffix(name: &str) -> &str {
    name.rsplit_once('-').map_or(name, |(stem, _)| stem)
}

fn hash(name: &str) -> u64 {
    xxh3_64(name.as_bytes())
}

/// Appends `new`, and evicts the oldest entry if the queue already holds `max` entries.
fn push<T>(latest: &mut VecDeque<T>, new: T, max: usize) {
    if latest.len() == max {
        latest.pop_front();
    }
    latest.push_back(new);
}
