//! The pulse protocol as a pure state machine: it takes messages and the time, and returns messages and
//! events. A *pulse* is the periodic message that reports when each live node was last heard from.

use std::{collections::BTreeSet, ops::Bound, sync::Arc, time::Duration};

use bytes::Bytes;
use qmesh_transport::{Credentials, NodeId};
use rustls_pki_types::UnixTime;
use tokio::time::Instant;

use super::{
    members::{AliveCheck, Member, Members, Timeouts},
    response_limit::{ResponseKind, ResponseLimit},
    wire::{AgeUnit, Bucket, Detail, Message, Pulse, Purpose, RecordBatch, Records, SentRecord},
};
use crate::{
    Config, GossipStopped, NodeRecord, NodeState, Rejection,
    config::FAILURES_PER_MESSAGE_MAX,
    membership::Event,
    now::Now,
    record::{self, RecordError, Sealed},
};

/// How many pulses a node sends per interval, each to a different peer.
const PULSES_PER_INTERVAL: u32 = 3;

/// The number of gossip intervals that an urgent liveness report (one that ends a node's long silence) may
/// take to reach the farthest node. This time is added to the allowed silence.
const TRAVEL_INTERVALS: u32 = 1;

/// The grace period after a start or a pause, in intervals. During it, no silent node is declared dead.
const GRACE_INTERVALS: u32 = 5;

/// Of the pulses that go to non-neighbours, one in this many goes to a dead node. That node may be alive
/// again, or behind a partition that has healed.
const ROUNDS_PER_DEAD_PROBE: usize = 4;

/// The protocol state of one node.
pub(super) struct Machine {
    credentials: Credentials,
    /// The id of the local node.
    own: NodeId,
    interval: Duration,
    nodes_max: usize,
    timeouts: Timeouts,
    /// The unit in which this node encodes ages (times since a node was last heard from).
    unit: AgeUnit,
    members: Members,
    neighbours: Vec<NodeId>,
    /// The peers with which we have a session, as far as the runtime has reported.
    connected: BTreeSet<NodeId>,
    rotation: PeerRotation,
    response_limit: ResponseLimit,
    /// Nodes whose newest records are forwarded with the next pulse rather than at once, because a record of
    /// the same node was forwarded very recently.
    relay_pending: BTreeSet<NodeId>,
    /// When a pulse was last sent to all neighbours at once.
    broadcast_at: Option<Instant>,
    /// Whether a broadcast (a pulse to all neighbours) is needed. It waits for the next regular pulse if the
    /// previous broadcast was very recent.
    broadcast_pending: bool,
    run: Option<Run>,
    /// The newest generation among our own records that other nodes have sent us; 0 if none.
    newest_own_generation: u64,
}

/// One run of gossip, from a start to the next stop.
struct Run {
    generation: u64,
    next_pulse: Instant,
    /// When the next live node will be declared dead, unless it is heard from first.
    next_death: Option<Instant>,
    grace: GracePeriod,
    /// Whether a peer has sent a record of this node that is newer than our own. If so, the run stops.
    is_superseded: bool,
}

/// A period in which silence is not counted: a node that was alive at `since` stays alive until
/// `until`.
struct GracePeriod {
    since: Instant,
    until: Instant,
}

/// Tracks which peer gets the next pulse.
struct PeerRotation {
    /// How many times a recipient has been picked.
    pulses: usize,
    /// The number of completed rounds. A round sends a pulse to each neighbour and to one other peer.
    rounds: usize,
    /// The connected non-neighbour that was picked most recently.
    last_connected: NodeId,
    /// The dead node that was picked most recently.
    last_dead: NodeId,
}

/// The messages, events and rejections that a step produces.
#[derive(Default)]
pub(super) struct Effects {
    pub(super) messages: Vec<(NodeId, Message)>,
    pub(super) events: Vec<Event>,
    pub(super) rejected: Vec<Rejection>,
}

impl Effects {
    /// Adds a message unless one is already queued for the peer, because the transport (`Carrier`) queues
    /// only one message per peer.
    fn push_if_first(&mut self, peer: NodeId, message: &Message) {
        if self.messages.iter().all(|(to, _)| *to != peer) {
            self.messages.push((peer, message.clone()));
        }
    }
}

impl Machine {
    pub(super) fn new(config: &Config, credentials: Credentials) -> Self {
        let (own, interval) = (credentials.id(), config.interval);
        let timeouts = Timeouts {
            silence: config.silence().max(config.silence_min + interval * TRAVEL_INTERVALS),
            suspect_silence: config.silence_min + interval / 2,
            urgent: config.silence_min,
            retention: config.dead_grace,
            stale_report_window: config.stale_report_window(),
        };
        Self {
            credentials,
            own,
            interval,
            nodes_max: config.nodes_max,
            timeouts,
            unit: AgeUnit::new(interval, timeouts.silence),
            members: Members::new(own, timeouts),
            neighbours: Vec::new(),
            connected: BTreeSet::new(),
            rotation: PeerRotation { pulses: 0, rounds: 0, last_connected: own, last_dead: own },
            response_limit: ResponseLimit::new(interval / 4),
            relay_pending: BTreeSet::new(),
            broadcast_at: None,
            broadcast_pending: false,
            run: None,
            newest_own_generation: 0,
        }
    }

    /// Starts a run, and stops the previous one.
    pub(super) fn start(&mut self, own: Sealed, now: Instant) -> Effects {
        let grace = GracePeriod { since: now, until: now + self.interval * GRACE_INTERVALS };
        // Stagger the first pulses of nodes that start together.
        let phase = self.pulse_interval() * u32::from(self.own.as_bytes()[15]) / 256;
        self.run = Some(Run {
            generation: own.record.generation,
            next_pulse: now + phase,
            next_death: None,
            grace,
            is_superseded: false,
        });
        self.announce(own, now)
    }

    /// Replaces our own record.
    pub(super) fn announce(&mut self, own: Sealed, now: Instant) -> Effects {
        let mut effects = Effects::default();
        let Some(run) = &self.run else { return effects };
        let newest = self.members.get(self.own).map(|member| member.record.order());
        // Ignore the record if it belongs to another run, or if a newer one is already stored.
        if own.record.generation != run.generation || newest >= Some(own.record.order()) {
            return effects;
        }
        self.members.store_record(own, now);
        self.check_alive(now, &mut effects);
        self.relay([self.own], None, now, &mut effects);
        effects
    }

    pub(super) fn stop(&mut self) {
        self.run = None;
        self.members.remove_own();
    }

    /// Why the run stopped; `None` while it is running.
    pub(super) fn stop_reason(&self) -> Option<GossipStopped> {
        match &self.run {
            // `InOrder` means a graceful stop.
            None => Some(GossipStopped::InOrder),
            Some(run) if run.is_superseded => {
                Some(GossipStopped::Superseded { generation: self.newest_own_generation })
            }
            Some(_) => None,
        }
    }

    /// When to call [`tick`](Self::tick) next.
    pub(super) fn wakes_at(&self) -> Option<Instant> {
        let run = self.run.as_ref()?;
        Some(run.next_death.map_or(run.next_pulse, |death| death.min(run.next_pulse)))
    }

    pub(super) const fn newest_own_generation(&self) -> u64 {
        self.newest_own_generation
    }

    pub(super) fn renew(&mut self, credentials: Credentials) {
        self.credentials = credentials;
    }

    pub(super) fn signed_record(&self, id: NodeId) -> Option<Arc<str>> {
        Some(Arc::clone(&self.members.get(id)?.text))
    }

    /// Forgets the nodes whose certificates were revoked.
    pub(super) fn forget_revoked(&mut self, now: UnixTime) -> Effects {
        let credentials = &self.credentials;
        let is_revoked = |member: &Member| record::is_revoked(&member.text, credentials, now);
        let revoked = self.members.remove(is_revoked);
        let mut effects = Effects::default();
        if !revoked.is_empty() {
            self.neighbours = self.members.neighbours();
            effects.events.push(Event::Revoked(revoked));
        }
        effects
    }

    pub(super) fn nodes(&self) -> usize {
        self.members.len()
    }

    /// Whether a node was alive at the last call of `check_alive`.
    #[cfg(any(test, feature = "__fuzzing"))]
    pub(super) fn is_alive(&self, id: NodeId) -> bool {
        self.members.is_alive(id)
    }

    /// Adds a live node, as a starting point for tests.
    #[cfg(any(test, feature = "__fuzzing"))]
    pub(super) fn add_live_node(&mut self, sealed: Sealed, now: Instant) -> Effects {
        let (id, mut effects) = (sealed.record.id, Effects::default());
        self.members.store_record(sealed, now);
        self.members.record_liveness(id, Duration::ZERO, now);
        self.check_alive(now, &mut effects);
        effects
    }

    /// The size of a pulse, in bytes.
    pub(super) fn pulse_bytes(&self, now: Instant) -> usize {
        self.pulse(false, now).encode().len()
    }

    /// Handles evidence of liveness other than a gossip message.
    pub(super) fn heard(&mut self, peer: NodeId, at: Instant, now: Instant) -> Effects {
        let mut effects = Effects::default();
        if self.record_liveness(peer, now.saturating_duration_since(at), now) {
            self.check_alive(now, &mut effects);
        }
        effects
    }

    /// Handles a new session with a peer.
    pub(super) fn greet(&mut self, peer: NodeId, now: Instant) -> Effects {
        let mut effects = Effects::default();
        self.members.clear_suspicion(peer);
        self.connected.insert(peer);
        if self.run.is_some() {
            self.check_alive(now, &mut effects);
            effects.messages.push((peer, self.pulse(false, now)));
        }
        effects
    }

    /// Handles the loss of a session with a peer.
    pub(super) fn suspect(&mut self, peer: NodeId, now: Instant) -> Effects {
        let mut effects = Effects::default();
        self.connected.remove(&peer);
        self.members.suspect(peer, now);
        self.check_alive(now, &mut effects);
        effects
    }

    /// Handles the closing of an idle session.
    pub(super) fn part(&mut self, peer: NodeId) {
        self.connected.remove(&peer);
    }

    /// Handles the confirmed exit of a peer.
    pub(super) fn bury(&mut self, peer: NodeId, now: Instant) -> Effects {
        let mut effects = Effects::default();
        self.connected.remove(&peer);
        self.members.bury(peer, now);
        self.check_alive(now, &mut effects);
        effects
    }

    /// Performs the work that is due.
    pub(super) fn tick(&mut self, now: Instant) -> Effects {
        let mut effects = Effects::default();
        self.check_alive(now, &mut effects);
        let gap = self.pulse_interval();
        let Some(run) = &mut self.run else { return effects };
        if now >= run.next_pulse {
            run.next_pulse = (run.next_pulse + gap).max(now);
            self.response_limit.clean(now);
            self.send_pulse(now, &mut effects);
        }
        effects
    }

    /// Handles a message from an authenticated peer.
    pub(super) fn received(&mut self, from: NodeId, message: Bytes, now: Now) -> Effects {
        let mut effects = Effects::default();
        if self.run.is_none() || from == self.own {
            return effects;
        }
        let message = match Message::decode(message) {
            Ok(message) => message,
            Err(rejection) => {
                effects.rejected.push(rejection);
                return effects;
            }
        };
        self.members.clear_suspicion(from);
        let mut needs_alive_check = self.record_liveness(from, Duration::ZERO, now.instant);
        match message {
            Message::Pulse(pulse) => self.handle_pulse(from, &pulse, now.instant, &mut effects),
            Message::Detail(detail) => {
                needs_alive_check |= self.handle_detail(from, &detail, now.instant, &mut effects)
            }
            Message::Records(records) => self.handle_records(from, records, now, &mut effects),
        }
        if needs_alive_check {
            self.check_alive(now.instant, &mut effects);
        }
        self.broadcast_pending |= self.members.take_urgent();
        self.broadcast_pulse(Some(from), now.instant, &mut effects);
        effects
    }

    /// Handles a pulse, which groups the live nodes into buckets by id. Merges its ages for the buckets in
    /// which both sides have the same members, and responds with a `Detail` message for the buckets whose
    /// members or records differ.
    fn handle_pulse(&mut self, from: NodeId, pulse: &Pulse, now: Instant, effects: &mut Effects) {
        let prefix_bits = u8::try_from(pulse.buckets.len().ilog2()).expect("there are 256 buckets at most");
        let ours = self.members.buckets(prefix_bits, self.unit, now);
        let same_members = |theirs: &Bucket, ours: &Bucket| {
            theirs.members_hash == ours.members_hash && theirs.ages.len() == ours.ages.len()
        };
        let age_of = |bucket: usize, position: usize| {
            let theirs = &pulse.buckets[bucket];
            same_members(theirs, &ours[bucket])
                .then(|| pulse.unit.decode_age(theirs.ages[position]))
                .flatten()
        };
        self.members.merge_ages(prefix_bits, age_of, now);
        let differ = |(theirs, ours): &(&Bucket, &Bucket)| {
            !same_members(theirs, ours) || theirs.records_hash != ours.records_hash
        };
        let pairs = (0..=u8::MAX).zip(pulse.buckets.iter().zip(&ours));
        let differing: Vec<_> = pairs.filter(|(_, pair)| differ(pair)).map(|(at, _)| at).collect();
        if !differing.is_empty() && self.response_limit.allows(from, ResponseKind::Detail, now) {
            let entries = self.members.entries(&differing, prefix_bits, self.unit, now);
            let detail = Detail { unit: self.unit, prefix_bits, buckets: differing, entries };
            effects.messages.push((from, Message::Detail(detail)));
        } else if pulse.wants_response && self.response_limit.allows(from, ResponseKind::Pulse, now) {
            effects.messages.push((from, self.pulse(false, now)));
        }
    }

    /// Handles a `Detail` message: requests the records that we lack, and sends the records that the peer
    /// lacks. Returns whether the set of live nodes may have changed.
    fn handle_detail(&mut self, from: NodeId, detail: &Detail, now: Instant, effects: &mut Effects) -> bool {
        let (mut needs_alive_check, mut wanted, mut peer_lacks) = (false, Vec::new(), BTreeSet::new());
        for entry in &detail.entries {
            let age = detail.unit.decode_age(entry.age);
            let ours = self.members.get(entry.id).map(|member| member.record.order());
            match ours {
                None if age.is_some_and(|age| age < self.timeouts.silence) => wanted.push(entry.id),
                None => {}
                Some(ours) if ours < entry.order() => wanted.push(entry.id),
                Some(ours) if ours > entry.order() => peer_lacks.extend([entry.id]),
                Some(_) => {}
            }
            if let (Some(age), true) = (age, ours.is_some_and(|ours| ours.0 == entry.generation)) {
                needs_alive_check |= self.record_liveness(entry.id, age, now);
            }
        }
        let theirs: BTreeSet<_> = detail.entries.iter().map(|entry| entry.id).collect();
        let ours = self.members.in_buckets(&detail.buckets, detail.prefix_bits).map(|(id, _)| *id);
        peer_lacks.extend(ours.filter(|id| !theirs.contains(id) && self.members.is_alive(*id)));
        if !(wanted.is_empty() && peer_lacks.is_empty())
            && self.response_limit.allows(from, ResponseKind::Records, now)
        {
            effects.messages.push((from, self.records(wanted, peer_lacks, now)));
        }
        needs_alive_check
    }

    /// Handles a `Records` message: stores and forwards new records, and sends the requested records.
    fn handle_records(&mut self, from: NodeId, message: Records, now: Now, effects: &mut Effects) {
        let Records { unit, purpose, wanted, records } = message;
        let (mut new_records, mut failures) = (Vec::new(), 0);
        for record in records {
            match self.accept_record(record, unit, now, effects) {
                Ok(Some(record)) => new_records.push(record),
                Ok(None) => {}
                Err(rejection) => {
                    effects.rejected.push(rejection);
                    failures += usize::from(rejection == Rejection::Unverified);
                }
            }
            if failures > FAILURES_PER_MESSAGE_MAX {
                break;
            }
        }
        // Forward the records that were pushed as updates (`News`), and the sender's own record.
        let to_forward: Vec<_> = new_records
            .iter()
            .map(|record| record.id)
            .filter(|id| purpose == Purpose::News || *id == from)
            .collect();
        if !new_records.is_empty() {
            effects.events.push(Event::Records(new_records));
        }
        self.check_alive(now.instant, effects);
        self.relay(to_forward, Some(from), now.instant, effects);
        if !wanted.is_empty() && self.response_limit.allows(from, ResponseKind::Records, now.instant) {
            effects.messages.push((from, self.records(Vec::new(), wanted, now.instant)));
        } else if purpose == Purpose::TruncatedResponse
            && self.response_limit.allows(from, ResponseKind::Pulse, now.instant)
        {
            // The response was truncated. Send a pulse, so that the peer sees which records we still lack.
            effects.messages.push((from, self.pulse(false, now.instant)));
        }
    }

    /// Verifies and stores a record if it is new. Returns the record if it was stored.
    fn accept_record(
        &mut self,
        SentRecord { entry, text }: SentRecord,
        unit: AgeUnit,
        now: Now,
        effects: &mut Effects,
    ) -> Result<Option<Arc<NodeRecord>>, Rejection> {
        let age = unit.decode_age(entry.age);
        let known = self.members.get(entry.id).map(|member| member.record.order());
        if known >= Some(entry.order()) {
            if let (Some(age), true) = (age, known.is_some_and(|known| known.0 == entry.generation)) {
                self.record_liveness(entry.id, age, now.instant);
            }
            return Ok(None);
        }
        // Do not store a node that is unknown and already dead.
        if known.is_none() && age.is_none_or(|age| age >= self.timeouts.silence) {
            return Ok(None);
        }
        // Decode the record and verify its signature.
        let opened = match record::open(&text, &self.credentials, now.wall) {
            Ok(opened) => opened,
            // Do not count this as a rejection: honest nodes keep forwarding the record until they learn of
            // the revocation.
            Err(RecordError::Revoked) => return Ok(None),
            Err(_refused) => return Err(Rejection::Unverified),
        };
        if opened.id != entry.id {
            return Err(Rejection::Unverified);
        }
        if opened.order() != entry.order() {
            return Err(Rejection::Version);
        }
        if entry.id == self.own {
            self.newest_own_generation = self.newest_own_generation.max(entry.generation);
            if let Some(run) = &mut self.run {
                run.is_superseded = true;
            }
            return Ok(None);
        }
        if known.is_none() && opened.state == NodeState::Gone {
            return Ok(None);
        }
        if known.is_none() && self.members.len() >= self.nodes_max {
            let forgotten = self.members.evict(now.instant).ok_or(Rejection::Full)?;
            effects.events.push(Event::Forgotten(vec![forgotten]));
        }
        let record = Arc::new(opened);
        self.members.store_record(Sealed { text, record: Arc::clone(&record) }, now.instant);
        if let Some(age) = age {
            self.members.record_liveness(entry.id, age, now.instant);
        }
        Ok(Some(record))
    }

    /// Records a liveness report. Returns whether it may change the set of live nodes.
    fn record_liveness(&mut self, id: NodeId, age: Duration, now: Instant) -> bool {
        self.members.record_liveness(id, age, now);
        !self.members.is_alive(id)
    }

    /// Forwards the pending records, sends a pending broadcast, and sends a pulse to the next peer.
    fn send_pulse(&mut self, now: Instant, effects: &mut Effects) {
        let relay_pending = std::mem::take(&mut self.relay_pending);
        self.relay(relay_pending, None, now, effects);
        self.broadcast_pulse(None, now, effects);
        let Some(peer) = self.next_peer() else { return };
        // Request a response only from non-neighbours. Neighbours send their pulses anyway.
        let wants_response = !self.neighbours.contains(&peer);
        effects.push_if_first(peer, &self.pulse(wants_response, now));
    }

    /// Picks the next pulse's recipient: each neighbour in turn, and then one other peer, which is either
    /// connected or dead.
    fn next_peer(&mut self) -> Option<NodeId> {
        let rotation = &mut self.rotation;
        let at = rotation.pulses % (self.neighbours.len() + 1);
        rotation.pulses += 1;
        if let Some(neighbour) = self.neighbours.get(at) {
            return Some(*neighbour);
        }
        rotation.rounds += 1;
        if rotation.rounds.is_multiple_of(ROUNDS_PER_DEAD_PROBE)
            && let Some(dead) = self.members.next_dead(rotation.last_dead)
        {
            rotation.last_dead = dead;
            return Some(dead);
        }
        let after = (Bound::Excluded(rotation.last_connected), Bound::Unbounded);
        let mut candidates =
            self.connected.range(after).chain(self.connected.range(..=rotation.last_connected));
        let next = candidates.find(|id| self.members.is_alive(**id) && !self.neighbours.contains(id));
        rotation.last_connected = *next?;
        Some(rotation.last_connected)
    }

    fn pulse(&self, wants_response: bool, now: Instant) -> Message {
        let buckets = self.members.buckets(self.members.prefix_bits(), self.unit, now);
        Message::Pulse(Pulse { unit: self.unit, wants_response, buckets })
    }

    fn records(&self, wanted: Vec<NodeId>, ids: impl IntoIterator<Item = NodeId>, now: Instant) -> Message {
        let sent = ids.into_iter().filter_map(|id| self.members.sent_record(id, self.unit, now));
        let RecordBatch { records, is_complete } = Records::fit(wanted.len(), sent);
        let purpose = if is_complete { Purpose::Response } else { Purpose::TruncatedResponse };
        Message::Records(Records { unit: self.unit, purpose, wanted, records })
    }

    /// Sends new records to the neighbours. Each record is sent at most once between two pulses.
    fn relay(
        &mut self,
        ids: impl IntoIterator<Item = NodeId>,
        except: Option<NodeId>,
        now: Instant,
        effects: &mut Effects,
    ) {
        let gap = self.pulse_interval();
        let mut sent = Vec::new();
        for id in ids {
            let Some(member) = self.members.get_mut(id) else { continue };
            if member.relayed_at.is_some_and(|at| now.saturating_duration_since(at) < gap) {
                self.relay_pending.insert(id);
                continue;
            }
            member.relayed_at = Some(now);
            sent.extend(self.members.sent_record(id, self.unit, now));
        }
        // Omit the records that do not fit. Peers detect the gap from the hashes in later pulses.
        let records = Records::fit(0, sent.into_iter()).records;
        if records.is_empty() {
            return;
        }
        let new_records = Records { unit: self.unit, purpose: Purpose::News, wanted: Vec::new(), records };
        let peers = self.neighbours.iter().filter(|peer| Some(**peer) != except);
        effects.messages.extend(peers.map(|peer| (*peer, Message::Records(new_records.clone()))));
    }

    /// Sends a pulse to all neighbours if a broadcast is pending, but at most once between two regular
    /// pulses.
    fn broadcast_pulse(&mut self, except: Option<NodeId>, now: Instant, effects: &mut Effects) {
        let is_due =
            self.broadcast_at.is_none_or(|at| now.saturating_duration_since(at) >= self.pulse_interval());
        if !(self.broadcast_pending && is_due) {
            return;
        }
        (self.broadcast_pending, self.broadcast_at) = (false, Some(now));
        let pulse = self.pulse(false, now);
        for peer in self.neighbours.iter().filter(|peer| Some(**peer) != except) {
            effects.push_if_first(*peer, &pulse);
        }
    }

    /// Updates which nodes are alive.
    fn check_alive(&mut self, now: Instant, effects: &mut Effects) {
        let Some(run) = &mut self.run else { return };
        if now.saturating_duration_since(run.next_pulse) > self.interval {
            // This node was paused and may have missed liveness reports, so start a grace period.
            run.grace = GracePeriod { since: run.next_pulse, until: now + self.interval * GRACE_INTERVALS };
            // Send a pulse to all neighbours, because they have not heard from this node during the pause.
            self.broadcast_pending = true;
        }
        let as_of = if now < run.grace.until { run.grace.since } else { now };
        let AliveCheck { alive, forgotten, next_death } = self.members.check_alive(now, as_of);
        run.next_death =
            next_death.map(|at| if now < run.grace.until { at.max(run.grace.until) } else { at });
        if let Some(alive) = alive {
            self.neighbours = self.members.neighbours();
            effects.events.push(Event::Alive(alive));
        }
        if !forgotten.is_empty() {
            effects.events.push(Event::Forgotten(forgotten));
        }
    }

    /// The time between two pulses.
    fn pulse_interval(&self) -> Duration {
        self.interval / PULSES_PER_INTERVAL
    }
}

#[cfg(test)]
mod tests;
