//! The failure detector's table: which nodes are alive, and which have not answered a roll call yet.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    time::Duration,
};

use qmesh_transport::NodeId;
use tokio::time::Instant;

use super::{digest_silence::DigestSilence, joins::Joins, timing::Timing};
use crate::{Config, suspicions::Suspicions};

/// The other nodes of the mesh.
pub(super) struct Members {
    config: Config,
    pub(super) timing: Timing,
    /// The nodes with a verified record, except those that have left.
    known: BTreeMap<NodeId, Member>,
    /// When nodes without a record were last reported alive. Their records usually follow shortly.
    early_reports: BTreeMap<NodeId, Instant>,
    /// The live nodes whose answer to a roll call is missing, and since when.
    awaited: BTreeMap<NodeId, Instant>,
    pub(super) suspicions: Suspicions,
    pub(super) joins: Joins,
    /// See `Pace::extra_delay`.
    pub(super) extra_delay: Duration,
    live_count: usize,
    is_mixed: bool,
    has_changed: bool,
    needs_review: bool,
}

/// The facts from a node's record that matter for failure detection.
#[derive(Clone, Copy, Debug)]
pub(in crate::gossip) struct Registration {
    pub(in crate::gossip) id: NodeId,
    pub(in crate::gossip) generation: u64,
    pub(in crate::gossip) answers_roll_calls: bool,
}

struct Member {
    generation: u64,
    answers_roll_calls: bool,
    state: State,
    /// The node is not probed before this time, because it did not respond to earlier probes.
    skipped_until: Option<Instant>,
    silence: DigestSilence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Only the record is known. Its node may have died long ago.
    Unconfirmed,
    Alive,
    Dead,
}

impl Members {
    pub(super) fn new(config: &Config, timing: Timing, now: Instant) -> Self {
        Self {
            config: config.clone(),
            timing,
            known: BTreeMap::new(),
            early_reports: BTreeMap::new(),
            awaited: BTreeMap::new(),
            suspicions: Suspicions::default(),
            joins: Joins::new(now),
            extra_delay: Duration::ZERO,
            live_count: 0,
            is_mixed: false,
            has_changed: false,
            needs_review: false,
        }
    }

    /// Adds or updates a node. Returns whether it became alive.
    pub(super) fn register(&mut self, node: Registration, now: Instant) -> bool {
        let Registration { id, generation, answers_roll_calls } = node;
        let member = self.known.entry(id).or_insert_with(|| Member {
            generation,
            answers_roll_calls,
            state: State::Unconfirmed,
            skipped_until: None,
            silence: DigestSilence::new(self.config.interval, now),
        });
        if generation > member.generation {
            self.has_changed |= member.answers_roll_calls != answers_roll_calls;
            (member.generation, member.answers_roll_calls) = (generation, answers_roll_calls);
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
        member.silence.restart(now);
        self.awaited.remove(&id);
        if member.state == State::Unconfirmed {
            self.joins.record(member.generation, &self.timing, self.config.nodes_max, now);
        }
        let is_new = std::mem::replace(&mut member.state, State::Alive) != State::Alive;
        self.has_changed |= is_new;
        self.needs_review |= is_new;
        is_new
    }

    fn report_early(&mut self, id: NodeId, now: Instant) {
        if self.early_reports.len() < self.config.nodes_max {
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

    /// Handles a higher heartbeat in a digest. Returns whether the node became alive.
    ///
    /// Digests count only where roll calls may fail, because they are rare, and therefore stale, elsewhere. A
    /// dead node needs two heartbeats, since its last one may arrive late.
    pub(super) fn record_heartbeat(&mut self, id: NodeId, now: Instant) -> bool {
        let Some(member) = self.known.get_mut(&id) else { return false };
        if !self.is_mixed && member.answers_roll_calls {
            return false;
        }
        let gap = member.silence.record_heartbeat(&self.config, now);
        let limit = member.silence.limit(&self.config, self.extra_delay, false);
        (member.state == State::Alive || gap.is_some_and(|gap| gap < limit)) && self.confirm(id, now)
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

    /// Requires an answer from every live node. In a mixed mesh, this applies only to the nodes whose
    /// heartbeats will be overdue at the time of the verdict.
    pub(super) fn await_answers(&mut self, now: Instant) {
        let is_due = |(id, member): &(NodeId, &Member)| {
            !self.is_mixed || self.overdue_at(*id, member, now) <= now + self.timing.answer_timeout
        };
        let due: Vec<_> = self.living().filter(is_due).map(|(id, _)| id).collect();
        for id in due {
            self.awaited.entry(id).or_insert(now);
        }
    }

    /// Cancels the timeouts that began at `since` or later.
    pub(super) fn stop_awaiting(&mut self, since: Instant) {
        self.awaited.retain(|_, began| *began < since);
    }

    /// In a mixed mesh, the next time at which the heartbeat of a node that is not awaited yet is overdue.
    pub(super) fn next_overdue_at(&self, now: Instant) -> Option<Instant> {
        if !self.is_mixed {
            return None;
        }
        let trusted = self.living().filter(|(id, _)| !self.awaited.contains_key(id));
        trusted.map(|(id, member)| self.overdue_at(id, member, now)).min()
    }

    fn overdue_at(&self, id: NodeId, member: &Member, now: Instant) -> Instant {
        let is_suspected = self.suspicions.is_suspected(id, now);
        member.silence.since() + member.silence.limit(&self.config, self.extra_delay, is_suspected)
    }

    /// Extends all timeouts by a pause of this node, during which it could not receive.
    pub(super) fn extend_timeouts(&mut self, pause: Duration, now: Instant) {
        self.awaited.values_mut().for_each(|since| *since = now.min(*since + pause));
        for member in self.known.values_mut() {
            member.silence.restart(now.min(member.silence.since() + pause));
        }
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
        let alive: BTreeSet<_> = self.living().map(|(id, _)| id).collect();
        let is_mixed = self.living().any(|(_, member)| !member.answers_roll_calls);
        self.needs_review |= self.is_mixed && !is_mixed;
        (self.live_count, self.is_mixed) = (alive.len(), is_mixed);
        Some(alive)
    }

    /// Whether a change since the last call may have left a listed node dead or partitioned without a lost
    /// session: a node has left, restarted or become alive, or heartbeats have stopped counting.
    pub(super) fn take_needs_review(&mut self) -> bool {
        std::mem::take(&mut self.needs_review)
    }

    /// Whether a live node runs a version without roll calls.
    pub(super) const fn is_mixed(&self) -> bool {
        self.is_mixed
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

    /// Whether the node is known to understand the failure detector's messages.
    pub(super) fn answers_roll_calls(&self, id: NodeId) -> bool {
        self.known.get(&id).is_some_and(|member| member.answers_roll_calls)
    }

    pub(super) fn all_answer_roll_calls(&self) -> bool {
        self.known.values().all(|member| member.answers_roll_calls)
    }

    /// Whether the node is alive, and no answer is missing from it.
    pub(super) fn is_trusted(&self, id: NodeId) -> bool {
        self.is_alive(id) && !self.awaited.contains_key(&id)
    }

    pub(super) fn is_alive(&self, id: NodeId) -> bool {
        self.known.get(&id).is_some_and(|member| member.state == State::Alive)
    }

    pub(super) fn trusted(&self) -> BTreeSet<NodeId> {
        self.living().map(|(id, _)| id).filter(|id| !self.awaited.contains_key(id)).collect()
    }

    pub(super) fn may_probe(&self, id: NodeId, now: Instant) -> bool {
        self.known.get(&id).is_some_and(|member| {
            member.state == State::Alive && member.skipped_until.is_none_or(|until| until <= now)
        })
    }

    /// The live and dead nodes that answer roll calls, in the order of the ring of ids after `id`.
    pub(super) fn after(&self, id: NodeId) -> impl Iterator<Item = NodeId> {
        let ring = self.known.range((Bound::Excluded(id), Bound::Unbounded)).chain(self.known.range(..=id));
        ring.filter(|(_, member)| member.answers_roll_calls).map(|(id, _)| *id)
    }

    fn living(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        self.known.iter().filter(|(_, member)| member.state == State::Alive).map(|(id, member)| (*id, member))
    }
}
