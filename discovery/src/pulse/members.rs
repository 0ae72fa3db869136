//! The membership table: each node's newest record, and when it was last heard from. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
    time::Duration,
};

use qmesh_transport::NodeId;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::wire::{Age, BUCKETS_MAX, Bucket, Entry, SentRecord, Unit};
use crate::{NodeRecord, NodeState, neighbours, record::Sealed, suspicions::Suspicions};

/// The approximate number of nodes in a bucket, a group of nodes whose ids share a prefix. If two peers
/// disagree about a bucket's members, neither can use the ages in that bucket.
const BUCKET_NODES: usize = 64;

/// All known nodes, including this one while it gossips.
pub(super) struct Members {
    own: NodeId,
    limits: Limits,
    known: BTreeMap<NodeId, Member>,
    /// The number of live members.
    living: usize,
    suspicions: Suspicions,
    /// Whether a node was heard from after a long silence. Other nodes may be about to declare it dead.
    is_urgent: bool,
}

/// The failure detector's timeouts, measured from when a node was last heard from.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// After this time, the node is dead.
    pub(super) silence: Duration,
    /// After this time, the node is dead if its session was also lost.
    pub(super) suspect_silence: Duration,
    /// After this time, the next liveness report about the node is forwarded immediately.
    pub(super) urgent: Duration,
    /// After this time, the node is forgotten.
    pub(super) retention: Duration,
    /// How long other nodes may keep reporting a stopped node as alive.
    pub(super) lateness: Duration,
}

/// The state of one member.
pub(super) struct Member {
    pub(super) record: Arc<NodeRecord>,
    pub(super) text: Arc<str>,
    /// The latest time at which the node is known to have sent something.
    heard_at: Option<Instant>,
    first_seen: Instant,
    /// Whether the node was alive at the last check.
    is_alive: bool,
    /// When its record was last forwarded.
    pub(super) relayed_at: Option<Instant>,
    /// A hash of the id and the generation.
    presence: u64,
    /// A hash of the id, the generation and the version.
    state: u64,
}

/// The result of checking which members are alive.
pub(super) struct AliveCheck {
    /// All live nodes, if the set has changed.
    pub(super) alive: Option<BTreeSet<NodeId>>,
    pub(super) forgotten: Vec<NodeId>,
    /// When the next live node will be declared dead, unless it is heard from first.
    pub(super) next_death: Option<Instant>,
}

impl Members {
    pub(super) fn new(own: NodeId, limits: Limits) -> Self {
        Self {
            own,
            limits,
            known: BTreeMap::new(),
            living: 0,
            suspicions: Suspicions::default(),
            is_urgent: false,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.known.len()
    }

    pub(super) fn get(&self, id: NodeId) -> Option<&Member> {
        self.known.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: NodeId) -> Option<&mut Member> {
        self.known.get_mut(&id)
    }

    pub(super) fn is_alive(&self, id: NodeId) -> bool {
        self.known.get(&id).is_some_and(|member| member.is_alive)
    }

    /// Stores a verified record. A known node keeps its liveness state.
    pub(super) fn store_record(&mut self, sealed: Sealed, now: Instant) {
        let Sealed { record, text } = sealed;
        let run = [&record.id.as_bytes()[..], &record.generation.to_be_bytes()].concat();
        let presence = xxh3_64_with_seed(&run, 0);
        let state = xxh3_64_with_seed(&record.version.to_be_bytes(), presence);
        let former = self.known.get(&record.id);
        let member = Member {
            heard_at: former.and_then(|former| former.heard_at),
            first_seen: former.map_or(now, |former| former.first_seen),
            is_alive: former.is_some_and(|former| former.is_alive),
            relayed_at: former.and_then(|former| former.relayed_at),
            text,
            presence,
            state,
            record,
        };
        self.known.insert(member.record.id, member);
    }

    /// Evicts the node that has been dead longest. Returns `None` if no node is dead.
    pub(super) fn evict(&mut self, now: Instant) -> Option<NodeId> {
        let last_seen_at = |member: &Member| member.heard_at.unwrap_or(member.first_seen);
        let is_dead = |id: &NodeId, member: &Member| {
            let silence = now.saturating_duration_since(last_seen_at(member));
            !member.is_alive && *id != self.own && silence >= self.limits.silence
        };
        let dead = self.known.iter().filter(|(id, member)| is_dead(id, member));
        let (id, _) = dead.min_by_key(|(_, member)| last_seen_at(member))?;
        let id = *id;
        self.known.remove(&id);
        self.clear_suspicion(id);
        Some(id)
    }

    /// Removes the other nodes to which `is_removed` applies. Returns their ids.
    pub(super) fn remove(&mut self, is_removed: impl Fn(&Member) -> bool) -> Vec<NodeId> {
        let own = self.own;
        let removed = self.known.extract_if(.., |id, member| *id != own && is_removed(member));
        let removed: Vec<_> = removed.map(|(id, _)| id).collect();
        self.living = self.living().count();
        removed
    }

    /// Removes this node from the members.
    pub(super) fn withdraw(&mut self) {
        if self.known.remove(&self.own).is_some_and(|own| own.is_alive) {
            self.living -= 1;
        }
    }

    /// Records that a node was heard from `age` ago, unless a more recent report is known.
    pub(super) fn note_heard(&mut self, id: NodeId, age: Duration, now: Instant) {
        if let Some(member) = self.known.get_mut(&id) {
            self.is_urgent |= member.note_heard(age, now, self.limits.urgent);
        }
    }

    /// Whether an urgent liveness report was recorded since the last call.
    pub(super) fn take_urgent(&mut self) -> bool {
        std::mem::take(&mut self.is_urgent)
    }

    pub(super) fn suspect(&mut self, id: NodeId, now: Instant) {
        if self.known.contains_key(&id) {
            self.suspicions.suspect(id, now, self.limits.lateness);
        }
    }

    /// Counts a node as dead until its suspicion is cleared.
    pub(super) fn bury(&mut self, id: NodeId, now: Instant) {
        if let Some(member) = self.known.get(&id) {
            self.suspicions.bury(id, member.record.generation, now, self.limits.lateness);
        }
    }

    pub(super) fn clear_suspicion(&mut self, id: NodeId) {
        self.suspicions.clear(id);
    }

    /// Merges the ages of all live nodes. The callback `age` receives a node's bucket and its position in
    /// that bucket, in id order.
    pub(super) fn merge_ages(
        &mut self,
        split: u8,
        age: impl Fn(usize, usize) -> Option<Duration>,
        now: Instant,
    ) {
        let mut positions = vec![0; 1 << split];
        for (id, member) in self.known.iter_mut().filter(|(_, member)| member.is_alive) {
            let bucket = bucket_of(*id, split);
            if let Some(age) = age(bucket, positions[bucket]) {
                self.is_urgent |= member.note_heard(age, now, self.limits.urgent);
            }
            positions[bucket] += 1;
        }
    }

    /// Determines which nodes are alive at `as_of`, and drops nodes that are long dead at `now`.
    pub(super) fn check_alive(&mut self, now: Instant, as_of: Instant) -> AliveCheck {
        let (own, limits, suspicions) = (self.own, self.limits, &self.suspicions);
        let (mut has_changed, mut next_death) = (false, None);
        self.living = 0;
        for (id, member) in &mut self.known {
            let silence =
                if suspicions.is_suspected(*id, now) { limits.suspect_silence } else { limits.silence };
            let dies_at = member.heard_at.filter(|_| *id != own).map(|at| at + silence);
            let is_recent = *id == own || dies_at.is_some_and(|at| at > as_of);
            let is_alive = is_recent
                && member.record.state != NodeState::Gone
                && !suspicions.is_buried(*id, member.record.generation, now);
            has_changed |= is_alive != member.is_alive;
            member.is_alive = is_alive;
            if is_alive {
                self.living += 1;
                next_death = next_death.into_iter().chain(dies_at).min();
            }
        }
        let is_forgotten = |id: &NodeId, member: &mut Member| {
            let seen = member.heard_at.unwrap_or(member.first_seen);
            *id != own && !member.is_alive && now.saturating_duration_since(seen) > limits.retention
        };
        let forgotten: Vec<_> = self.known.extract_if(.., is_forgotten).map(|(id, _)| id).collect();
        let alive = has_changed.then(|| self.living().map(|(id, _)| *id).collect());
        AliveCheck { alive, forgotten, next_death }
    }

    fn living(&self) -> impl Iterator<Item = (&NodeId, &Member)> {
        self.known.iter().filter(|(_, member)| member.is_alive)
    }

    /// The nodes to which this one sends most of its pulses.
    pub(super) fn neighbours(&self) -> Vec<NodeId> {
        // Check `known`, not liveness: a node that has left still needs neighbours to announce its departure.
        if !self.known.contains_key(&self.own) {
            return Vec::new();
        }
        neighbours(self.own, self.living().map(|(id, _)| *id))
    }

    /// The next node after `last` that is dead but remembered, and has not left.
    pub(super) fn next_dead(&self, last: NodeId) -> Option<NodeId> {
        let after = (Bound::Excluded(last), Bound::Unbounded);
        let candidates = self.known.range(after).chain(self.known.range(..=last));
        let is_dead = |id: &NodeId, member: &Member| {
            !member.is_alive && *id != self.own && member.record.state != NodeState::Gone
        };
        candidates.filter(|(id, member)| is_dead(id, member)).map(|(id, _)| *id).next()
    }

    /// How many leading bits of an id determine its bucket.
    pub(super) fn split(&self) -> u8 {
        let buckets = self.living.div_ceil(BUCKET_NODES).next_power_of_two().min(BUCKETS_MAX);
        u8::try_from(buckets.ilog2()).expect("there are 256 buckets at most")
    }

    /// The live nodes by bucket, with the information that a pulse contains about each.
    pub(super) fn buckets(&self, split: u8, unit: Unit, now: Instant) -> Vec<Bucket> {
        let empty = Bucket { presence: 0, state: 0, ages: Vec::new() };
        let mut buckets = vec![empty; 1 << split];
        for (id, member) in self.living() {
            let bucket = &mut buckets[bucket_of(*id, split)];
            bucket.presence = bucket.presence.wrapping_add(low(member.presence));
            bucket.state = bucket.state.wrapping_add(low(member.state));
            bucket.ages.push(self.age(*id, member, unit, now));
        }
        buckets
    }

    /// All known nodes in these buckets, including dead ones.
    pub(super) fn entries(&self, buckets: &[u8], split: u8, unit: Unit, now: Instant) -> Vec<Entry> {
        self.in_buckets(buckets, split).map(|(id, member)| self.entry(*id, member, unit, now)).collect()
    }

    pub(super) fn in_buckets(&self, buckets: &[u8], split: u8) -> impl Iterator<Item = (&NodeId, &Member)> {
        let mut is_within = [false; BUCKETS_MAX];
        buckets.iter().for_each(|bucket| is_within[usize::from(*bucket)] = true);
        self.known.iter().filter(move |(id, _)| is_within[bucket_of(**id, split)])
    }

    /// A record in the form in which it is sent.
    pub(super) fn sent_record(&self, id: NodeId, unit: Unit, now: Instant) -> Option<SentRecord> {
        let member = self.known.get(&id)?;
        Some(SentRecord { entry: self.entry(id, member, unit, now), text: Arc::clone(&member.text) })
    }

    fn entry(&self, id: NodeId, member: &Member, unit: Unit, now: Instant) -> Entry {
        let (generation, version) = member.record.order();
        Entry { id, generation, version, age: self.age(id, member, unit, now) }
    }

    fn age(&self, id: NodeId, member: &Member, unit: Unit, now: Instant) -> Age {
        if id == self.own {
            return Age::NOW;
        }
        let age = member.heard_at.map(|at| now.saturating_duration_since(at));
        age.map_or(Age::NEVER, |age| unit.encode_age(age))
    }
}

// === impl Member ===

impl Member {
    /// Records a liveness report. Returns whether it ends a silence of at least `threshold`.
    fn note_heard(&mut self, age: Duration, now: Instant, threshold: Duration) -> bool {
        let (former, heard) = (self.heard_at, now.checked_sub(age));
        self.heard_at = former.max(heard);
        let was_silent = |at: Instant| now.saturating_duration_since(at) >= threshold;
        former.is_some_and(was_silent) && heard.is_some_and(|at| !was_silent(at))
    }
}

/// The bucket of an id.
fn bucket_of(id: NodeId, split: u8) -> usize {
    usize::from(id.as_bytes()[0]) >> (8 - split)
}

fn low(hash: u64) -> u32 {
    let [_, _, _, _, low @ ..] = hash.to_be_bytes();
    u32::from_be_bytes(low)
}

#[cfg(test)]
mod tests;
