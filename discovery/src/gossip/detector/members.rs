//! The failure detector's table: which nodes are alive, and which have not answered a roll call yet.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    time::Duration,
};

use qmesh_transport::NodeId;
use tokio::time::Instant;

use super::{joins::Joins, timing::Timing};
use crate::suspicions::Suspicions;

/// The other nodes of the mesh.
pub(super) struct Members {
    nodes_max: usize,
    pub(super) timing: Timing,
    /// The nodes with a verified record, except those that have left.
    known: BTreeMap<NodeId, Member>,
    /// When nodes without a record were last reported alive. Their records usually follow shortly.
    early_reports: BTreeMap<NodeId, Instant>,
    /// The live nodes whose answer to a roll call is missing, and since when.
    awaited: BTreeMap<NodeId, Instant>,
    pub(super) suspicions: Suspicions,
    pub(super) joins: Joins,
    live_count: usize,
    has_changed: bool,
    needs_review: bool,
}

struct Member {
    generation: u64,
    state: State,
    /// The node is not probed before this time, because it did not respond to earlier probes.
    skipped_until: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Only the record is known. Its node may have died long ago.
    Unconfirmed,
    Alive,
    Dead,
}

impl Members {
    pub(super) fn new(nodes_max: usize, timing: Timing, now: Instant) -> Self {
        Self {
            nodes_max,
            timing,
            known: BTreeMap::new(),
            early_reports: BTreeMap::new(),
            awaited: BTreeMap::new(),
            suspicions: Suspicions::default(),
            joins: Joins::new(now),
            live_count: 0,
            has_changed: false,
            needs_review: false,
        }
    }

    /// Adds or updates a node. Returns whether it became alive.
    pub(super) fn register(&mut self, id: NodeId, generation: u64, now: Instant) -> bool {
        let new = Member { generation, state: State::Unconfirmed, skipped_until: None };
        let member = self.known.entry(id).or_insert(new);
        if generation > member.generation {
            member.generation = generation;
            member.skipped_until = None;
            self.needs_review |= member.state == State::Alive;
            if member.state == State::Dead {
                member.state = State::Unconfirmed;
            }
        }
        let reported_at = self.early_reports.remove(&id);
        reported_at.is_some_and(|at| now < at + self.timing.lifetime()) && self.confirm(id, now)
    }

    pub(super) fn remove(&mut self, id: NodeId) {
        let was_alive = self.known.remove(&id).is_some_and(|member| member.state == State::Alive);
        self.has_changed |= was_alive;
        self.needs_review |= was_alive;
        if was_alive {
            self.joins.record_departure();
        }
        self.awaited.remove(&id);
    }

    /// Handles fresh evidence that a node is alive. Returns whether it was not alive before.
    pub(super) fn confirm(&mut self, id: NodeId, now: Instant) -> bool {
        let Some(member) = self.known.get_mut(&id) else {
            self.report_early(id, now);
            return false;
        };
        if self.suspicions.is_buried(id, member.generation, now) {
            return false;
        }
        self.awaited.remove(&id);
        if member.state == State::Unconfirmed {
            self.joins.record(member.generation, &self.timing, self.nodes_max, now);
        }
        let is_new = std::mem::replace(&mut member.state, State::Alive) != State::Alive;
        self.has_changed |= is_new;
        self.needs_review |= is_new;
        is_new
    }

    fn report_early(&mut self, id: NodeId, now: Instant) {
        if self.early_reports.len() < self.nodes_max {
            self.early_reports.insert(id, now);
        }
    }

    pub(super) fn expire_early_reports(&mut self, now: Instant) {
        self.early_reports.retain(|_, at| now < *at + self.timing.lifetime());
    }

    /// Handles a peer's list of live nodes. The list may be stale, so it only introduces nodes. Returns
    /// whether it did.
    pub(super) fn introduce(&mut self, ids: &BTreeSet<NodeId>, now: Instant) -> bool {
        let mut has_news = false;
        for id in ids {
            if self.known.get(id).is_none_or(|member| member.state == State::Unconfirmed) {
                has_news |= self.confirm(*id, now);
            }
        }
        has_news
    }

    /// Whether the node was declared dead, and may be revived.
    pub(super) fn is_presumed_dead(&self, id: NodeId, now: Instant) -> bool {
        self.known.get(&id).is_some_and(|member| {
            member.state == State::Dead && !self.suspicions.is_buried(id, member.generation, now)
        })
    }

    /// Declares a node dead because its process has exited.
    pub(super) fn bury(&mut self, id: NodeId, ttl: Duration, now: Instant) {
        if let Some(member) = self.known.get(&id) {
            self.suspicions.bury(id, member.generation, now, ttl);
            self.declare_dead(id);
        }
    }

    pub(super) fn declare_dead(&mut self, id: NodeId) {
        self.awaited.remove(&id);
        if let Some(member) = self.known.get_mut(&id) {
            if std::mem::replace(&mut member.state, State::Dead) == State::Alive {
                self.joins.record_departure();
            }
            self.has_changed = true;
        }
    }

    /// Requires an answer from every live node.
    pub(super) fn await_answers(&mut self, now: Instant) {
        let due: Vec<_> = self.living().collect();
        for id in due {
            self.awaited.entry(id).or_insert(now);
        }
    }

    /// Cancels the timeouts that began at `since` or later.
    pub(super) fn stop_awaiting(&mut self, since: Instant) {
        self.awaited.retain(|_, began| *began < since);
    }

    /// Extends all timeouts by a pause of this node, during which it could not receive.
    pub(super) fn extend_timeouts(&mut self, pause: Duration, now: Instant) {
        self.awaited.values_mut().for_each(|since| *since = now.min(*since + pause));
    }

    /// Sets the time before which a node is not probed.
    pub(super) fn skip_until(&mut self, id: NodeId, until: Option<Instant>) {
        if let Some(member) = self.known.get_mut(&id) {
            member.skipped_until = until;
        }
    }

    /// The live nodes, if they have changed since the last call.
    pub(super) fn take_change(&mut self) -> Option<BTreeSet<NodeId>> {
        if !std::mem::take(&mut self.has_changed) {
            return None;
        }
        let alive: BTreeSet<_> = self.living().collect();
        self.live_count = alive.len();
        Some(alive)
    }

    /// Whether a change since the last call may have left a listed node dead or partitioned without a lost
    /// session: a node has left, restarted or become alive.
    pub(super) fn take_needs_review(&mut self) -> bool {
        std::mem::take(&mut self.needs_review)
    }

    pub(super) const fn live_count(&self) -> usize {
        self.live_count
    }

    pub(super) const fn awaited(&self) -> &BTreeMap<NodeId, Instant> {
        &self.awaited
    }

    pub(super) fn contains(&self, id: NodeId) -> bool {
        self.known.contains_key(&id)
    }

    /// Whether the node is alive, and no answer is missing from it.
    pub(super) fn is_trusted(&self, id: NodeId) -> bool {
        self.is_alive(id) && !self.awaited.contains_key(&id)
    }

    pub(super) fn is_alive(&self, id: NodeId) -> bool {
        self.known.get(&id).is_some_and(|member| member.state == State::Alive)
    }

    pub(super) fn trusted(&self) -> BTreeSet<NodeId> {
        self.living().filter(|id| !self.awaited.contains_key(id)).collect()
    }

    pub(super) fn may_probe(&self, id: NodeId, now: Instant) -> bool {
        self.known.get(&id).is_some_and(|member| {
            member.state == State::Alive && member.skipped_until.is_none_or(|until| until <= now)
        })
    }

    /// The live and dead nodes, in the order of the ring of ids after `id`.
    pub(super) fn after(&self, id: NodeId) -> impl Iterator<Item = NodeId> {
        let ring = self.known.range((Bound::Excluded(id), Bound::Unbounded)).chain(self.known.range(..=id));
        ring.map(|(id, _)| *id)
    }

    fn living(&self) -> impl Iterator<Item = NodeId> {
        self.known.iter().filter(|(_, member)| member.state == State::Alive).map(|(id, _)| *id)
    }
}
