//! The failure detector. Sans-I/O.
//!
//! ```text
//!   at rest     each node probes its successor on the ring of ids         two small messages per period
//!   roll call   a missing response or a lost session makes all nodes      the answers are merged and
//!               prove that they are alive                                 forwarded to the neighbours
//!   verdict     each node declares dead the nodes that did not answer
//! ```
//!
//! **One ring is enough.** Whichever nodes die, one of them has a live predecessor, and one roll call finds
//! all of them. The same holds on each side of a partition. A node that cannot probe its successor, for
//! example because of a firewall, starts a roll call after a change of the members instead.
//!
//! **Messages only report life.** No message says that a node is dead, so a malicious member can start roll
//! calls and keep a dead node listed, but cannot remove a live one. An answer takes any path of sessions, so
//! a broken link removes no node either.
//!
//! **Delays extend the timeouts.** A verdict waits until answers have stopped arriving. A node whose own
//! timers fire late waits longer, as in Lifeguard. So does a node that has just seen many nodes join, or
//! a new one that has met few of the nodes that its seeds list. Short timeouts also grow with the mesh.
//!
//! **Probes carry a hash of the directory.** A difference starts a chitchat exchange, which is why periodic
//! exchanges can be rare.

mod joins;
mod members;
mod prober;
mod review;
mod roll_call;
mod timing;
mod views;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use qmesh_transport::NodeId;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::{
    members::Members, prober::Prober, review::Review, roll_call::RollCall, timing::Timing, views::Views,
};
use super::liveness::{Liveness, Request};
use crate::{Config, neighbours};

/// Once in this many probe periods, a node also probes another connected peer, which may be one that it has
/// declared dead.
const PERIODS_PER_EXTRA_PROBE: usize = 8;

/// The number of connected peers that receive a changed view, in addition to the neighbours.
const EXTRA_VIEW_PEERS: usize = 4;

/// The number of nodes to dial each time a roll call stalls without the answers of two thirds of the mesh.
/// This node's neighbours may all have died.
const RESCUE_DIALS: usize = 6;

/// Grace periods extend a timeout to at most this multiple, so that a busy node still detects failures.
const TIMEOUT_FACTOR_MAX: u32 = 8;

/// One node's failure detector. Call [`poll`](Self::poll) after each input, and at
/// [`wakes_at`](Self::wakes_at).
pub(super) struct Detector {
    own: NodeId,
    /// The durations for a small mesh, and those that apply now.
    configured: Timing,
    timing: Timing,
    /// The number of nodes that a new node expects to meet, and until when.
    expected: (usize, Instant),
    /// The size that the durations follow, and until when it stands if the mesh shrinks.
    size: (usize, Instant),
    nodes_max: usize,
    members: Members,
    prober: Prober,
    review: Review,
    views: Views,
    /// The latest roll call, which may be over.
    roll_call: Option<RollCall>,
    roll_calls: u64,
    wants_roll_call: bool,
    /// When a roll call is due even without a sign of a failure.
    audit_at: Instant,
    /// The peers that get new answers although they may not be neighbours, and until when.
    listeners: BTreeMap<NodeId, Instant>,
    /// The peers that get the next batch of the roll call in any case.
    lacking: BTreeSet<NodeId>,
    next_batch_at: Instant,
    /// The peers whose probes need a response.
    probed_by: BTreeSet<NodeId>,
    lists: Lists,
    /// The greeted peers whose records are missing.
    strangers: BTreeSet<NodeId>,
    /// The last peer in the rotation through all sessions.
    cursor: NodeId,
    /// Timeouts are suspended until this time, because this node ran late.
    grace_until: Instant,
    /// Reports about other nodes are ignored until this time, because they may have been queued during a long
    /// pause of this node.
    stale_until: Instant,
    wakes_at: Instant,
}

/// The pending messages that list the live nodes.
struct Lists {
    peers: BTreeSet<NodeId>,
    /// Whether the neighbours get the list too, because it has grown.
    has_news: bool,
    due_at: Option<Instant>,
    allowed_at: Instant,
}

/// The surroundings of one poll.
pub(super) struct Context<'a> {
    pub(super) now: Instant,
    /// The hash of this node's directory.
    pub(super) view: u64,
    /// Returns whether there is a session with a peer.
    pub(super) reaches: &'a dyn Fn(NodeId) -> bool,
}

/// The actions that a poll requests.
#[derive(Debug, Default)]
pub(super) struct Effects {
    pub(super) messages: BTreeMap<NodeId, Liveness>,
    /// A peer with which to start a chitchat exchange.
    pub(super) exchange: Option<NodeId>,
    pub(super) dials: Vec<NodeId>,
}

// === impl Detector: inputs ===

impl Detector {
    pub(super) fn new(own: NodeId, config: &Config, now: Instant) -> Self {
        let timing = Timing::new(config);
        Self {
            own,
            configured: timing,
            timing,
            expected: (0, now),
            size: (0, now),
            nodes_max: config.nodes_max,
            members: Members::new(config.nodes_max, timing, now),
            prober: Prober::new(now),
            review: Review::default(),
            views: Views::default(),
            roll_call: None,
            roll_calls: 0,
            wants_roll_call: false,
            audit_at: now + timing.audit_period,
            listeners: BTreeMap::new(),
            lacking: BTreeSet::new(),
            next_batch_at: now,
            probed_by: BTreeSet::new(),
            lists: Lists { peers: BTreeSet::new(), has_news: false, due_at: None, allowed_at: now },
            strangers: BTreeSet::new(),
            cursor: own,
            grace_until: now,
            stale_until: now,
            wakes_at: now,
        }
    }

    /// Handles a verified record of another node.
    pub(super) fn register(&mut self, id: NodeId, generation: u64, now: Instant) {
        self.lists.has_news |= self.members.register(id, generation, now);
        if self.strangers.remove(&id) {
            self.greet(id, now);
        }
    }

    /// Forgets a node that has left, was revoked or was evicted.
    pub(super) fn remove(&mut self, id: NodeId) {
        self.members.remove(id);
        self.strangers.remove(&id);
    }

    /// Handles the start of this node's gossip.
    pub(super) const fn start_run(&mut self, generation: u64) {
        self.members.joins.own_generation = generation;
    }

    /// Handles the number of nodes that the seeds list when this node starts.
    pub(super) fn expect_nodes(&mut self, count: usize, now: Instant) {
        let until = now + self.configured.forming_time(count);
        self.expected = (count.max(self.expected.0), until.max(self.expected.1));
    }

    /// Handles a new session.
    pub(super) fn greet(&mut self, peer: NodeId, now: Instant) {
        self.members.suspicions.clear(peer);
        if self.members.contains(peer) {
            self.lists.peers.insert(peer);
            self.include_in_roll_calls(peer, now);
        } else {
            self.strangers.insert(peer);
        }
    }

    /// Handles a lost session, of this node or of another one.
    pub(super) fn suspect(&mut self, peer: NodeId, now: Instant) {
        if self.members.is_alive(peer) {
            self.wants_roll_call |= self.members.is_trusted(peer);
            self.members.suspicions.suspect(peer, now, self.timing.stale_report_window);
        }
    }

    /// Handles the confirmed exit of a process. Nodes on other hosts learn of it through a roll call.
    pub(super) fn bury(&mut self, peer: NodeId, now: Instant) {
        if self.members.is_alive(peer) {
            self.wants_roll_call |= self.members.is_trusted(peer);
            self.members.bury(peer, self.timing.stale_report_window, now);
        }
    }

    /// Handles data of any kind that arrived from a peer at `at` or later.
    pub(super) fn heard(&mut self, peer: NodeId, at: Instant, now: Instant) {
        self.prober.heard(peer, at);
        self.members.skip_until(peer, None);
        // The data is no answer to a roll call that started after it arrived.
        if self.running(now).is_none_or(|roll_call| roll_call.started_at <= at) {
            self.lists.has_news |= self.answer(peer, now);
        }
    }

    /// Handles a chitchat message.
    pub(super) fn received_digest(&mut self, from: NodeId, now: Instant) {
        self.members.suspicions.heard(from);
        self.heard(from, now, now);
    }

    /// Handles a message of another failure detector.
    pub(super) fn received(&mut self, from: NodeId, mut message: Liveness, now: Instant) {
        self.compensate_for_delay(now);
        self.members.suspicions.heard(from);
        if now < self.stale_until {
            message.alive.clear();
            message.present.retain(|id| *id == from);
        }
        if !message.present.is_empty() {
            self.merge_roll_call(from, &message, now);
        }
        self.heard(from, now, now);
        message.alive.remove(&self.own);
        self.lists.has_news |= self.members.introduce(&message.alive, now);
        if message.alive.iter().any(|id| self.members.is_presumed_dead(*id, now)) {
            // Either the peer has missed a roll call, or a node has returned.
            self.wants_roll_call = true;
            self.include_in_roll_calls(from, now);
        }
        if message.request >= Request::Compare {
            self.views.report(from, message.view);
        }
        if message.request == Request::Probe {
            self.probed_by.insert(from);
        }
    }

    /// The live nodes, if they have changed since the last call.
    pub(super) fn take_change(&mut self) -> Option<BTreeSet<NodeId>> {
        self.members.take_change()
    }

    /// The time from the record of a live node to the first report that it is alive.
    pub(super) fn confirmation_time(&self, now: Instant) -> Duration {
        let grace = self.verdicts_suspended_until(now).saturating_duration_since(now);
        self.timing.probe_period * 2 + grace
    }

    /// Whether answers to a roll call are missing.
    fn awaits_answers(&self) -> bool {
        !self.members.awaited().is_empty()
    }

    /// The number of roll calls in which this node has taken part.
    pub(super) const fn roll_calls(&self) -> u64 {
        self.roll_calls
    }

    pub(super) const fn wakes_at(&self) -> Instant {
        self.wakes_at
    }

    fn running(&self, now: Instant) -> Option<&RollCall> {
        self.roll_call.as_ref().filter(|roll_call| !roll_call.is_over(&self.timing, now))
    }

    fn include_in_roll_calls(&mut self, peer: NodeId, now: Instant) {
        self.listeners.insert(peer, now + self.timing.lifetime());
        self.lacking.insert(peer);
    }

    fn join_roll_call(&mut self, number: u64, now: Instant) -> &mut RollCall {
        self.roll_calls += 1;
        (self.wants_roll_call, self.audit_at) = (false, now + self.timing.audit_period);
        self.members.await_answers(now);
        self.roll_call.insert(RollCall::new(number, self.own, now))
    }

    fn merge_roll_call(&mut self, from: NodeId, message: &Liveness, now: Instant) {
        if self.running(now).is_none_or(|roll_call| roll_call.number < message.roll_call) {
            self.adopt_number(message.roll_call, now);
        }
        let Some(roll_call) = &self.roll_call else { return };
        let is_current = roll_call.first_number <= message.roll_call;
        let is_in_sync = is_current && roll_call.present().is_subset(&message.present);
        let news = message.present.difference(roll_call.present()).copied();
        let news: Vec<_> = news.filter(|_| is_current).collect();
        if !news.is_empty() || !is_in_sync {
            self.include_in_roll_calls(from, now);
        }
        for id in news {
            self.answer(id, now);
        }
        if let Some(roll_call) = &mut self.roll_call {
            roll_call.set_in_sync(from, is_in_sync);
        }
    }

    /// Joins a peer's roll call. If it comes too early, the running one continues under its number instead,
    /// unless it yields early.
    ///
    /// Ignoring the number would be unsafe: a malicious member could keep neighbours at different numbers, so
    /// that their answers never merge.
    fn adopt_number(&mut self, number: u64, now: Instant) {
        let awaits_answers = self.awaits_answers();
        let unfinished =
            self.roll_call.as_mut().filter(|it| now < it.replaceable_at(&self.timing, awaits_answers));
        let unfinished_since = unfinished.as_ref().map(|it| it.started_at);
        if let Some(roll_call) = unfinished.filter(|it| !it.yields_early_to(number)) {
            roll_call.renumber(number, now);
            // The answers may be older than the failure that the peer has noticed.
            self.wants_roll_call = true;
        } else {
            // The new roll call would postpone the verdicts that are due.
            self.declare_deaths(now);
            if let Some(since) = unfinished_since {
                // The answers that are still in flight no longer count.
                self.members.stop_awaiting(since);
            }
            self.join_roll_call(number, now).started_early = unfinished_since.is_some();
        }
    }

    /// Records that a node is alive, also as its answer to the running roll call. Returns whether it was not
    /// alive before.
    fn answer(&mut self, id: NodeId, now: Instant) -> bool {
        if let Some(roll_call) = &mut self.roll_call
            && !roll_call.is_over(&self.timing, now)
        {
            // Forward the answers of unknown nodes too, since peers may know them. Invented ids must not
            // displace members' answers.
            let limit = if self.members.contains(id) { self.nodes_max * 2 } else { self.nodes_max };
            if roll_call.present().len() < limit {
                roll_call.add(id);
            }
            if self.members.awaited().contains_key(&id) {
                roll_call.progress_at = now;
            }
        }
        self.members.confirm(id, now)
    }
}

// === impl Detector: timers and outputs ===

impl Detector {
    /// Performs the work that is due.
    pub(super) fn poll(&mut self, cx: &Context<'_>) -> Effects {
        let (now, mut effects) = (cx.now, Effects::default());
        self.follow_size(now);
        self.compensate_for_delay(now);
        self.declare_deaths(now);
        self.probe(cx, &mut effects);
        self.review_ring(now);
        if self.next_roll_call_at(now).is_some_and(|at| at <= now) {
            let number = self.roll_call.as_ref().map_or(1, |last| last.number.wrapping_add(1));
            tracing::debug!(target: "qmesh::discovery", number, "starting a roll call");
            self.join_roll_call(number, now);
        }
        self.repeat_roll_call(cx, &mut effects);
        self.forward_roll_call(cx, &mut effects);
        self.compare_views(cx, &mut effects);
        self.send_lists(cx, &mut effects);
        effects.messages.values_mut().for_each(|message| message.view = self.views.own());
        self.wakes_at = self.next_deadline(now);
        effects
    }

    /// Whether this node is new, and has met few of the nodes that its seeds list.
    fn is_forming(&self, now: Instant) -> bool {
        // A node may have two addresses.
        now < self.expected.1 && (self.members.live_count() + 1) * 2 < self.expected.0
    }

    /// Adapts the durations to the size of the mesh. They shrink late, so that deaths under overload do not
    /// cause further ones.
    fn follow_size(&mut self, now: Instant) {
        let size = if self.is_forming(now) { self.expected.0 } else { self.members.live_count() + 1 };
        if size >= self.size.0 || now >= self.size.1 {
            if size != self.size.0 {
                self.timing = self.configured.for_size(size);
                self.members.timing = self.timing;
            }
            self.size = (size, now + self.timing.join_window());
        }
    }

    fn next_deadline(&self, now: Instant) -> Instant {
        let running = self.running(now);
        let has_batch = running.is_some_and(|roll_call| roll_call.has_grown || !self.lacking.is_empty());
        let deadlines = [
            self.probe_deadline().map(|(_, at)| at),
            self.next_roll_call_at(now),
            running.filter(|_| self.awaits_answers()).map(|roll_call| self.stalls_at(roll_call)),
            has_batch.then_some(self.next_batch_at),
            self.verdicts(now).map(|(_, at)| at).min(),
            self.review.due_at(),
            self.views.announce_at(),
            self.lists.due_at,
        ];
        deadlines.into_iter().flatten().fold(self.prober.wakes_at(&self.timing), Instant::min)
    }

    /// Starts a grace period if this node runs late, because it is overloaded or was paused. The silence of
    /// other nodes then means little.
    fn compensate_for_delay(&mut self, now: Instant) {
        let late = now.saturating_duration_since(self.wakes_at);
        if late <= self.timing.interval / 2 {
            return;
        }
        self.wakes_at = now;
        self.grace_until = self.grace_until.max(now + self.timing.grace(late, self.members.live_count()));
        if late > self.timing.quiet() {
            self.members.extend_timeouts(late, now);
            self.prober.restart_timeout(now.min(self.prober.silent_since() + late));
        }
        if late > self.timing.answer_timeout {
            self.stale_until = now + self.timing.batch();
        }
    }

    /// When a roll call without progress is repeated.
    fn stalls_at(&self, roll_call: &RollCall) -> Instant {
        let (since, stall) = (roll_call.idle_since(), self.timing.stall());
        // Even a busy mesh repeats a roll call before it is over.
        self.members.joins.busy_until.clamp(since + stall, since + self.timing.answer_timeout)
    }

    fn verdicts_suspended_until(&self, now: Instant) -> Instant {
        let forming_until = if self.is_forming(now) { self.expected.1 } else { self.grace_until };
        self.grace_until.max(self.members.joins.settled_at).max(forming_until)
    }

    /// When each awaited node will be declared dead.
    fn verdicts(&self, now: Instant) -> impl Iterator<Item = (NodeId, Instant)> {
        let quiet_at = self.roll_call.as_ref().map_or(now, |last| last.progress_at + self.timing.quiet());
        let grace_until = self.verdicts_suspended_until(now);
        self.members.awaited().iter().map(move |(id, since)| {
            let is_suspected = self.members.suspicions.is_suspected(*id, now);
            let timeout = if is_suspected { self.timing.suspect_timeout } else { self.timing.answer_timeout };
            (*id, deadline(*since, timeout, grace_until).max(quiet_at))
        })
    }

    fn declare_deaths(&mut self, now: Instant) {
        let dead: Vec<_> = self.verdicts(now).filter(|(_, at)| *at <= now).collect();
        dead.into_iter().for_each(|(id, _)| self.members.declare_dead(id));
    }

    fn probe_deadline(&self) -> Option<(NodeId, Instant)> {
        let (target, grace_until) =
            (self.prober.target()?, self.grace_until.max(self.members.joins.busy_until));
        Some((target, deadline(self.prober.silent_since(), self.timing.probe_timeout, grace_until)))
    }

    fn probe(&mut self, cx: &Context<'_>, effects: &mut Effects) {
        let now = cx.now;
        if let Some((silent, _)) = self.probe_deadline().filter(|(_, at)| *at <= now) {
            tracing::debug!(target: "qmesh::discovery", peer = %silent, "a peer does not respond to probes");
            self.wants_roll_call |= self.members.is_trusted(silent);
            // Watch the next node instead. This one may be alive behind a broken link.
            self.members.skip_until(silent, Some(now + self.timing.lifetime() * 2));
        }
        let successor = self.peers_after(self.own, cx).find(|id| self.members.may_probe(*id, now));
        self.prober.watch(successor, now);
        effects.request(self.prober.take_probe(&self.timing, now), Request::Probe);
        effects.request(std::mem::take(&mut self.probed_by), Request::Compare);
        let Some(period) = self.prober.take_period(&self.timing, now) else { return };
        if successor.is_none() || period.is_multiple_of(PERIODS_PER_EXTRA_PROBE) {
            effects.request(self.rotate(1, cx), Request::Probe);
        }
        self.members.expire_early_reports(now);
        self.listeners.retain(|_, until| *until > now);
        // Repeat the first exchange with a peer, which must have been lost. No real view is 0.
        self.strangers.retain(|peer| (cx.reaches)(*peer));
        self.strangers.iter().for_each(|peer| self.views.report(*peer, 0));
    }

    /// Brings the next roll call forward if the members have changed and this node cannot probe its
    /// successor. Among any nodes that are dead or partitioned, one has a live predecessor, so the other
    /// nodes need no roll call.
    fn review_ring(&mut self, now: Instant) {
        if self.members.take_needs_review() {
            // By then, a leaving node has stopped forwarding answers, and new neighbours have connected.
            self.review.request(now, self.timing.probe_timeout);
        }
        if !self.review.take(now) {
            return;
        }
        if self.members.after(self.own).find(|id| self.members.is_alive(*id)) == self.prober.target() {
            return;
        }
        if now < self.members.joins.busy_until {
            // The successor is probably new, and its session still opening.
            self.review.request(now, self.timing.probe_timeout);
        } else {
            let spacing = self.timing.review_spacing();
            let allowed_at = self.roll_call.as_ref().map_or(now, |last| now.max(last.started_at + spacing));
            self.audit_at = self.audit_at.min(allowed_at);
        }
    }

    fn next_roll_call_at(&self, now: Instant) -> Option<Instant> {
        let last = self.roll_call.as_ref();
        let causes = [
            self.wants_roll_call.then_some(now),
            (self.members.live_count() > 0).then_some(self.audit_at),
            // A grace period may outlast a roll call.
            last.filter(|_| self.awaits_answers()).map(|last| last.ends_at(&self.timing)),
        ];
        let wanted_at = causes.into_iter().flatten().min()?;
        Some(last.map_or(wanted_at, |last| wanted_at.max(last.next_allowed_at(&self.timing))))
    }

    /// Repeats a stalled roll call on all sessions. A message may have been lost, or the neighbours alone may
    /// not connect the mesh.
    fn repeat_roll_call(&mut self, cx: &Context<'_>, effects: &mut Effects) {
        let (now, awaited) = (cx.now, self.members.awaited().len());
        if awaited == 0 || self.running(now).is_none_or(|roll_call| now < self.stalls_at(roll_call)) {
            return;
        }
        let peers: Vec<_> = self.peers_after(self.own, cx).collect();
        self.lacking.extend(peers);
        let Some(roll_call) = &mut self.roll_call else { return };
        roll_call.repeat(now);
        if awaited * 3 >= self.members.live_count() * 2 && self.grace_until <= now {
            // Each node and each repetition picks different nodes.
            let seed =
                xxh3_64_with_seed(self.own.as_bytes(), (now - roll_call.started_at).subsec_millis().into());
            effects.dials = self.members.awaited().keys().copied().filter(|id| !(cx.reaches)(*id)).collect();
            effects.dials.sort_by_cached_key(|id| xxh3_64_with_seed(id.as_bytes(), seed));
            effects.dials.truncate(RESCUE_DIALS);
        }
    }

    fn forward_roll_call(&mut self, cx: &Context<'_>, effects: &mut Effects) {
        let Some(has_grown) = self.running(cx.now).map(|roll_call| roll_call.has_grown) else {
            return self.lacking.clear();
        };
        if cx.now < self.next_batch_at {
            return;
        }
        let mut peers = std::mem::take(&mut self.lacking);
        if has_grown {
            peers.extend(self.neighbours(cx).into_iter().chain(self.listeners.keys().copied()));
        }
        let Some(roll_call) = &mut self.roll_call else { return };
        roll_call.has_grown = false;
        for peer in peers.into_iter().filter(|peer| !roll_call.is_in_sync(*peer) && (cx.reaches)(*peer)) {
            let message = effects.messages.entry(peer).or_default();
            message.roll_call = roll_call.number;
            message.present.clone_from(roll_call.present());
            self.next_batch_at = cx.now + self.timing.batch();
        }
    }

    /// Reports a changed view, and repairs a difference: a list shows the peer's missing nodes to be alive,
    /// and an exchange delivers missing records.
    fn compare_views(&mut self, cx: &Context<'_>, effects: &mut Effects) {
        let spacing = self.timing.repair_spacing(self.members.live_count());
        self.views.set_own(cx.view, cx.now + spacing);
        if self.views.take_announcement(cx.now) {
            effects.request(self.neighbours(cx), Request::Compare);
            effects.request(self.rotate(EXTRA_VIEW_PEERS, cx), Request::Compare);
        }
        // Views differ briefly while nodes reach their verdicts. Under steady churn, some verdict is always pending.
        if self.awaits_answers() {
            self.views.postpone_repair(self.timing.lifetime(), cx.now);
        } else if self.running(cx.now).is_none() {
            self.views.stop_postponing();
        }
        effects.exchange = self.views.take_repair(spacing, cx.now);
        self.lists.peers.extend(effects.exchange.filter(|peer| self.members.contains(*peer)));
    }

    fn send_lists(&mut self, cx: &Context<'_>, effects: &mut Effects) {
        if self.lists.peers.is_empty() && !self.lists.has_news {
            return;
        }
        // Wait briefly, so that the list does not replace a record or a digest in the carrier's queue.
        let earliest = self.lists.allowed_at.max(cx.now + self.timing.interval / 20);
        if cx.now < *self.lists.due_at.get_or_insert(earliest) {
            return;
        }
        (self.lists.due_at, self.lists.allowed_at) = (None, cx.now + self.timing.interval / 2);
        let mut peers = std::mem::take(&mut self.lists.peers);
        peers.retain(|peer| (cx.reaches)(*peer));
        // A peer whose view still differs responds with its own list.
        effects.request(peers.iter().copied(), Request::Compare);
        if std::mem::take(&mut self.lists.has_news) {
            peers.extend(self.neighbours(cx));
        }
        let alive = self.members.trusted();
        peers.into_iter().for_each(|peer| effects.messages.entry(peer).or_default().alive.clone_from(&alive));
    }

    /// The connected peers, in the order of the ring of ids after `id`.
    fn peers_after(&self, id: NodeId, cx: &Context<'_>) -> impl Iterator<Item = NodeId> {
        self.members.after(id).filter(|id| (cx.reaches)(*id))
    }

    fn neighbours(&self, cx: &Context<'_>) -> Vec<NodeId> {
        neighbours(self.own, self.peers_after(self.own, cx).filter(|id| self.members.is_alive(*id)))
    }

    /// The next peers in the rotation through all sessions.
    fn rotate(&mut self, count: usize, cx: &Context<'_>) -> Vec<NodeId> {
        let peers: Vec<_> = self.peers_after(self.cursor, cx).take(count).collect();
        self.cursor = peers.last().copied().unwrap_or(self.cursor);
        peers
    }
}

/// The end of a timeout that a grace period may extend.
fn deadline(since: Instant, timeout: Duration, grace_until: Instant) -> Instant {
    grace_until.clamp(since + timeout, since + timeout * TIMEOUT_FACTOR_MAX)
}

// === impl Effects ===

impl Effects {
    fn request(&mut self, peers: impl IntoIterator<Item = NodeId>, request: Request) {
        for peer in peers {
            let message = self.messages.entry(peer).or_default();
            message.request = message.request.max(request);
        }
    }
}

#[cfg(test)]
mod tests;
