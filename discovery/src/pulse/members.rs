//! The membership table: each node's newest record, and when it was last heard from. Sans-I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
    time::Duration,
};

use qmesh_transport::NodeId;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::wire::{Age, AgeUnit, BUCKETS_MAX, Bucket, Entry, SentRecord};
use crate::{NodeRecord, NodeState, neighbours, record::Sealed, suspicions::Suspicions};

/// The approximate number of nodes in a bucket, a group of nodes whose ids share a prefix. If two peers
/// disagree about a bucket's members, neither can use the other's liveness reports for that bucket.
const BUCKET_NODES: usize = 64;

/// All known nodes. This node is included while its gossip runs.
pub(super) struct Members {
    /// The id of the local node.
    own: NodeId,
    timeouts: Timeouts,
    known: BTreeMap<NodeId, Member>,
    /// The number of live members.
    live_count: usize,
    suspicions: Suspicions,
    /// Whether a node was heard from after a long silence. Other nodes may be about to declare it dead.
    is_urgent: bool,
}

/// The failure detector's timeouts, measured from when a node was last heard from.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    /// After this time, the node is dead.
    pub(super) silence: Duration,
    /// After this time, the node is dead if its session was also lost.
    pub(super) suspect_silence: Duration,
    /// After this time, the next liveness report about the node is forwarded immediately.
    pub(super) urgent: Duration,
    /// After this time, the node is forgotten.
    pub(super) retention: Duration,
    /// How long other nodes may keep reporting a stopped node as alive.
    pub(super) stale_report_window: Duration,
}

/// The state of one member.
pub(super) struct Member {
    pub(super) record: Arc<NodeRecord>,
    /// The record in its signed and encoded form.
    pub(super) text: Arc<str>,
    /// The latest time at which the node is known to have sent something.
    heard_at: Option<Instant>,
    first_seen: Instant,
    /// Whether the node was alive at the last check.
    is_alive: bool,
    /// When the node's record was last forwarded.
    pub(super) relayed_at: Option<Instant>,
    /// A hash of the id and the generation. It contributes to the bucket's `members_hash`.
    members_hash: u64,
    /// A hash of the id, the generation and the version. It contributes to the bucket's `records_hash`.
    records_hash: u64,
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
    pub(super) fn new(own: NodeId, timeouts: Timeouts) -> Self {
        Self {
            own,
            timeouts,
            known: BTreeMap::new(),
            live_count: 0,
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
        // `Sealed` holds the record in both its decoded and its signed form.
        let Sealed { record, text } = sealed;
        let run = [&record.id.as_bytes()[..], &record.generation.to_be_bytes()].concat();
        let members_hash = xxh3_64_with_seed(&run, 0);
        let records_hash = xxh3_64_with_seed(&record.version.to_be_bytes(), members_hash);
        let previous = self.known.get(&record.id);
        let member = Member {
            heard_at: previous.and_then(|previous| previous.heard_at),
            first_seen: previous.map_or(now, |previous| previous.first_seen),
            is_alive: previous.is_some_and(|previous| previous.is_alive),
            relayed_at: previous.and_then(|previous| previous.relayed_at),
            text,
            members_hash,
            records_hash,
            record,
        };
        self.known.insert(member.record.id, member);
    }

    /// Evicts the node that has been dead longest. Returns `None` if no node is dead.
    pub(super) fn evict(&mut self, now: Instant) -> Option<NodeId> {
        let last_seen_at = |member: &Member| member.heard_at.unwrap_or(member.first_seen);
        let is_dead = |id: &NodeId, member: &Member| {
            let silence = now.saturating_duration_since(last_seen_at(member));
            !member.is_alive && *id != self.own && silence >= self.timeouts.silence
        };
        let dead = self.known.iter().filter(|(id, member)| is_dead(id, member));
        let (id, _) = dead.min_by_key(|(_, member)| last_seen_at(member))?;
        let id = *id;
        self.known.remove(&id);
        self.clear_suspicion(id);
        Some(id)
    }

    /// Removes the other nodes to which `should_remove` applies. Returns their ids.
    pub(super) fn remove(&mut self, should_remove: impl Fn(&Member) -> bool) -> Vec<NodeId> {
        let own = self.own;
        let removed = self.known.extract_if(.., |id, member| *id != own && should_remove(member));
        let removed: Vec<_> = removed.map(|(id, _)| id).collect();
        self.live_count = self.living().count();
        removed
    }

    /// Removes this node from the members.
    pub(super) fn remove_own(&mut self) {
        if self.known.remove(&self.own).is_some_and(|own| own.is_alive) {
            self.live_count -= 1;
        }
    }

    /// Records that a node was heard from `age` ago, unless a more recent report is known.
    pub(super) fn record_liveness(&mut self, id: NodeId, age: Duration, now: Instant) {
        if let Some(member) = self.known.get_mut(&id) {
            self.is_urgent |= member.record_liveness(age, now, self.timeouts.urgent);
        }
    }

    /// Whether an urgent liveness report was recorded since the last call.
    pub(super) fn take_urgent(&mut self) -> bool {
        std::mem::take(&mut self.is_urgent)
    }

    pub(super) fn suspect(&mut self, id: NodeId, now: Instant) {
        if self.known.contains_key(&id) {
            self.suspicions.suspect(id, now, self.timeouts.stale_report_window);
        }
    }

    /// Marks a node as exited ("buried"). The node counts as dead until `clear_suspicion` is called or the
    /// mark expires.
    pub(super) fn bury(&mut self, id: NodeId, now: Instant) {
        if let Some(member) = self.known.get(&id) {
            self.suspicions.bury(id, member.record.generation, now, self.timeouts.stale_report_window);
        }
    }

    pub(super) fn clear_suspicion(&mut self, id: NodeId) {
        self.suspicions.clear(id);
    }

    /// Merges a pulse's ages (times since each node was last heard from) into the live members. The callback
    /// `age` receives a node's bucket and its position in that bucket, in id order.
    pub(super) fn merge_ages(
        &mut self,
        prefix_bits: u8,
        age: impl Fn(usize, usize) -> Option<Duration>,
        now: Instant,
    ) {
        let mut positions = vec![0; 1 << prefix_bits];
        for (id, member) in self.known.iter_mut().filter(|(_, member)| member.is_alive) {
            let bucket = bucket_of(*id, prefix_bits);
            if let Some(age) = age(bucket, positions[bucket]) {
                self.is_urgent |= member.record_liveness(age, now, self.timeouts.urgent);
            }
            positions[bucket] += 1;
        }
    }

    /// Determines which nodes are alive, measuring their silence up to `as_of`. During a grace period,
    /// `as_of` is earlier than `now`. Also forgets the nodes that, at `now`, have been silent for longer than
    /// the retention time.
    pub(super) fn check_alive(&mut self, now: Instant, as_of: Instant) -> AliveCheck {
        let (own, timeouts, suspicions) = (self.own, self.timeouts, &self.suspicions);
        let (mut has_changed, mut next_death) = (false, None);
        self.live_count = 0;
        for (id, member) in &mut self.known {
            let silence =
                if suspicions.is_suspected(*id, now) { timeouts.suspect_silence } else { timeouts.silence };
            let dies_at = member.heard_at.filter(|_| *id != own).map(|at| at + silence);
            let is_recent = *id == own || dies_at.is_some_and(|at| at > as_of);
            let is_alive = is_recent
                && member.record.state != NodeState::Gone
                && !suspicions.is_buried(*id, member.record.generation, now);
            has_changed |= is_alive != member.is_alive;
            member.is_alive = is_alive;
            if is_alive {
                self.live_count += 1;
                next_death = next_death.into_iter().chain(dies_at).min();
            }
        }
        let is_forgotten = |id: &NodeId, member: &mut Member| {
            let seen = member.heard_at.unwrap_or(member.first_seen);
            *id != own && !member.is_alive && now.saturating_duration_since(seen) > timeouts.retention
        };
        let forgotten: Vec<_> = self.known.extract_if(.., is_forgotten).map(|(id, _)| id).collect();
        let alive = has_changed.then(|| self.living().map(|(id, _)| *id).collect());
        AliveCheck { alive, forgotten, next_death }
    }

    fn living(&self) -> impl Iterator<Item = (&NodeId, &Member)> {
        self.known.iter().filter(|(_, member)| member.is_alive)
    }

    /// This node's neighbours, to which it sends most of its pulses.
    pub(super) fn neighbours(&self) -> Vec<NodeId> {
        // Check that this node is known, not that it is alive: after leaving, it still needs neighbours to
        // announce its departure.
        if !self.known.contains_key(&self.own) {
            return Vec::new();
        }
        neighbours(self.own, self.living().map(|(id, _)| *id))
    }

    /// The next dead node after `last` in id order, wrapping around. Nodes that left gracefully are skipped.
    pub(super) fn next_dead(&self, last: NodeId) -> Option<NodeId> {
        let after = (Bound::Excluded(last), Bound::Unbounded);
        let candidates = self.known.range(after).chain(self.known.range(..=last));
        let is_dead = |id: &NodeId, member: &Member| {
            !member.is_alive && *id != self.own && member.record.state != NodeState::Gone
        };
        candidates.filter(|(id, member)| is_dead(id, member)).map(|(id, _)| *id).next()
    }

    /// How many leading bits of an id determine its bucket.
    pub(super) fn prefix_bits(&self) -> u8 {
        let buckets = self.live_count.div_ceil(BUCKET_NODES).next_power_of_two().min(BUCKETS_MAX);
        u8::try_from(buckets.ilog2()).expect("there are 256 buckets at most")
    }

    /// The live nodes by bucket, with the information that a pulse contains about each.
    pub(super) fn buckets(&self, prefix_bits: u8, unit: AgeUnit, now: Instant) -> Vec<Bucket> {
        let empty = Bucket { members_hash: 0, records_hash: 0, ages: Vec::new() };
        let mut buckets = vec![empty; 1 << prefix_bits];
        for (id, member) in self.living() {
            let bucket = &mut buckets[bucket_of(*id, prefix_bits)];
            bucket.members_hash = bucket.members_hash.wrapping_add(low_32_bits(member.members_hash));
            bucket.records_hash = bucket.records_hash.wrapping_add(low_32_bits(member.records_hash));
            bucket.ages.push(self.age(*id, member, unit, now));
        }
        buckets
    }

    /// All known nodes in these buckets, including dead ones.
    pub(super) fn entries(&self, buckets: &[u8], prefix_bits: u8, unit: AgeUnit, now: Instant) -> Vec<Entry> {
        self.in_buckets(buckets, prefix_bits).map(|(id, member)| self.entry(*id, member, unit, now)).collect()
    }

    pub(super) fn in_buckets(
        &self,
        buckets: &[u8],
        prefix_bits: u8,
    ) -> impl Iterator<Item = (&NodeId, &Member)> {
        let mut is_selected = [false; BUCKETS_MAX];
        buckets.iter().for_each(|bucket| is_selected[usize::from(*bucket)] = true);
        self.known.iter().filter(move |(id, _)| is_selected[bucket_of(**id, prefix_bits)])
    }

    /// A record in the form in which it is sent.
    pub(super) fn sent_record(&self, id: NodeId, unit: AgeUnit, now: Instant) -> Option<SentRecord> {
        let member = self.known.get(&id)?;
        Some(SentRecord { entry: self.entry(id, member, unit, now), text: Arc::clone(&member.text) })
    }

    fn entry(&self, id: NodeId, member: &Member, unit: AgeUnit, now: Instant) -> Entry {
        let (generation, version) = member.record.order();
        Entry { id, generation, version, age: self.age(id, member, unit, now) }
    }

    fn age(&self, id: NodeId, member: &Member, unit: AgeUnit, now: Instant) -> Age {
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
    fn record_liveness(&mut self, age: Duration, now: Instant, threshold: Duration) -> bool {
        let (previous, heard) = (self.heard_at, now.checked_sub(age));
        self.heard_at = previous.max(heard);
        let was_silent = |at: Instant| now.saturating_duration_since(at) >= threshold;
        previous.is_some_and(was_silent) && heard.is_some_and(|at| !was_silent(at))
    }
}

/// The bucket of an id.
fn bucket_of(id: NodeId, prefix_bits: u8) -> usize {
    usize::from(id.as_bytes()[0]) >> (8 - prefix_bits)
}

fn low_32_bits(hash: u64) -> u32 {
    let [_, _, _, _, low @ ..] = hash.to_be_bytes();
    u32::from_be_bytes(low)
}

#[cfg(test)]
mod tests;
