//! Evicts dead nodes and superseded runs, so that the digest has space for new ones.

use std::time::Duration;

use qmesh_transport::NodeId;
use tokio::time::Instant;

use super::{Filter, KnownNode};
use crate::gossip::wire::{DigestEntry, MemberId};

/// An eviction frees `nodes_max / EVICTION_DIVISOR` slots, if enough nodes are dead.
const EVICTION_DIVISOR: usize = 10;

/// An eviction starts while `nodes_max / HEADROOM_DIVISOR` slots are still free. A rejected record is not
/// forwarded, and would need a repair at every hop.
const HEADROOM_DIVISOR: usize = 20;

/// An evicted dead node.
pub(super) struct EvictedNode {
    pub(super) generation: u64,
    /// The version of that generation's record; 0 if there was none.
    version: u64,
    /// 0 if no digest has listed the node.
    pub(super) heartbeat: u64,
    /// When the node was evicted.
    at: Instant,
    /// When it would have been evicted even with spare capacity.
    expires_at: Instant,
}

/// How long a node must be silent before it can be evicted.
#[derive(Clone, Copy, Debug)]
pub(in crate::gossip) struct SilenceLimits {
    /// After this time, a live node would have entered the directory.
    pub(in crate::gossip) unconfirmed: Duration,
    /// After this time, the node is certainly dead.
    pub(in crate::gossip) silence: Duration,
    /// After this time, the node may be evicted even if there is spare capacity.
    pub(in crate::gossip) retention: Duration,
}

impl Filter {
    /// Protects live nodes from eviction. Their heartbeats may be rare.
    pub(in crate::gossip) fn mark_alive(&mut self, ids: impl Iterator<Item = NodeId>, now: Instant) {
        for id in ids {
            self.nodes.entry(id).and_modify(|known| known.alive_at = Some(now));
        }
    }

    /// Accepts the records of evicted nodes again, because these nodes are reported alive.
    pub(in crate::gossip) fn readmit<'a>(&mut self, ids: impl Iterator<Item = &'a NodeId>) {
        for id in ids {
            self.evicted.remove(id);
        }
    }

    /// Whether a node or a superseded run has been silent for longer than `retention`.
    pub(in crate::gossip) fn has_expired(&self, retention: Duration, now: Instant) -> bool {
        let is_old = |at: Instant| now.saturating_duration_since(at) > retention;
        self.nodes.values().any(|known| {
            let current = known.current_generations();
            let mut superseded =
                known.runs.iter().filter(|(generation, _)| !current.contains(&Some(**generation)));
            is_old(known.last_seen_at()) || superseded.any(|(_, run)| is_old(run.last_seen_at()))
        })
    }

    /// Whether a new run has found little or no capacity since the last eviction.
    pub(in crate::gossip) const fn needs_eviction(&self) -> bool {
        self.needs_eviction
    }

    /// Evicts superseded runs and long-dead nodes. If capacity is still short, also evicts the nodes that
    /// have been dead longest, and those that were never seen alive. Returns the nodes that lost all their runs, or
    /// `None` if no run was evicted.
    pub(in crate::gossip) fn evict(&mut self, limits: SilenceLimits, now: Instant) -> Option<Vec<NodeId>> {
        self.needs_eviction = false;
        let before = self.runs;
        self.nodes.values_mut().for_each(KnownNode::forget_superseded);
        let mut silences: Vec<_> = self
            .nodes
            .iter()
            .map(|(id, known)| (now.saturating_duration_since(known.last_seen_at()), *id))
            .collect();
        silences.sort_unstable_by(|one, other| other.cmp(one));
        self.count_runs();
        let target_size = self.nodes_max - self.nodes_max / EVICTION_DIVISOR;
        let mut evicted_nodes = Vec::new();
        let was_full = self.digest_nodes() >= target_size;
        for (silence, id) in silences {
            // A new node also gets the records of dead nodes. If it kept them as long as its peers did, they
            // would pass from one new node to the next, and accumulate.
            let must_make_room = if self.nodes[&id].alive_at.is_none() {
                was_full && silence > limits.unconfirmed
            } else {
                self.digest_nodes() >= target_size && silence > limits.silence
            };
            if must_make_room || silence > limits.retention {
                self.remove(id, limits.retention, now);
                evicted_nodes.push(id);
            }
        }
        self.evicted.retain(|_, evicted| now.saturating_duration_since(evicted.at) < limits.retention * 2);
        if self.runs == before {
            return None;
        }
        self.size_after_eviction = self.digest_nodes();
        Some(evicted_nodes)
    }

    /// Digest entries for the evicted records that peers may still have, as far as a digest has space. Without
    /// them, peers would send those records in every exchange, and displace the ones that this node lacks.
    pub(in crate::gossip) fn unwanted(&self, now: Instant) -> Vec<DigestEntry> {
        // A node that is tracked again has its own entry.
        let evicted =
            self.evicted.iter().filter(|(id, it)| now < it.expires_at && !self.nodes.contains_key(id));
        let mut evicted: Vec<_> = evicted.collect();
        evicted.sort_by_key(|(_, it)| it.expires_at);
        let entries = evicted.into_iter().rev().map(|(id, it)| DigestEntry {
            member: MemberId::new(*id, it.generation),
            heartbeat: 0,
            gc_version: 0,
            version: it.version,
        });
        entries.take(self.nodes_max - self.digest_nodes()).collect()
    }

    /// Whether this generation of the node can be admitted only after earlier runs are evicted. If so,
    /// requests an eviction.
    pub(super) fn needs_eviction_first(&mut self, id: NodeId, generation: u64) -> bool {
        let known = self.nodes.get(&id);
        if known.is_some_and(|known| known.runs.contains_key(&generation)) {
            return false;
        }
        let is_at_run_limit = known.is_some_and(KnownNode::has_too_many_runs);
        let needs_eviction_first =
            is_at_run_limit || (self.digest_nodes() >= self.nodes_max && self.runs > self.nodes.len());
        self.needs_eviction |= needs_eviction_first;
        needs_eviction_first
    }

    /// Requests an eviction if few slots are free.
    pub(super) fn keep_headroom(&mut self) {
        // Evictions are expensive, so a mesh that is full of live nodes uses half of its free slots first.
        let headroom =
            (self.nodes_max / HEADROOM_DIVISOR).min((self.nodes_max - self.size_after_eviction) / 2);
        self.needs_eviction |= self.digest_nodes() + headroom >= self.nodes_max;
    }

    fn remove(&mut self, id: NodeId, retention: Duration, now: Instant) {
        let Some(known) = self.nodes.remove(&id) else { return };
        self.runs -= known.runs.len();
        if let Some((generation, run)) = known.runs.last_key_value() {
            let (generation, heartbeat) = (*generation, run.heartbeat);
            let newest = known.newest.as_ref().filter(|it| it.record.generation == generation);
            let (version, expires_at) =
                (newest.map_or(0, |it| it.record.version), known.last_seen_at() + retention);
            self.evicted.insert(id, EvictedNode { generation, version, heartbeat, at: now, expires_at });
        }
    }

    fn count_runs(&mut self) {
        self.runs = self.nodes.values().map(|known| known.runs.len()).sum();
    }
}
