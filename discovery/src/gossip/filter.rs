//! Decides which parts of a message chitchat may see.
//!
//! chitchat trusts everything that a member reports about any node. A single malicious member could remove a
//! healthy node's services, make it look dead in every view, or crash every gossip loop. The filter therefore
//! checks each message first. It removes data about a node that the node did not sign, and data that no
//! honest node would send. A *run* is one generation of a node. A message's *digest* lists runs with their
//! heartbeats and versions, and its *delta* carries records.
//!
//! | part of a message | passes if |
//! |---|---|
//! | a record | its owner signed exactly this record, with this generation and version; the record is the node's only key-value entry and is never deleted |
//! | a node in a digest | a record of that generation has been verified, or the node itself sent the message on its own session |
//! | a heartbeat | it is plausible for the age of the run |
//! | an update about the local node | never; but our own record with a newer generation restarts gossip |
//!
//! **Heartbeats are not signed.** A malicious member can make a dead node look alive for as long as the
//! member keeps lying. It cannot make a live node look dead by reporting too high a heartbeat: the affected
//! node sees that value in the next digests, and raises its own heartbeat above it. Only members can lie like
//! this, and each has a certificate from the CA.

mod eviction;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use qmesh_transport::{Credentials, NodeId};
use rustls_pki_types::UnixTime;
use tokio::time::Instant;

use self::eviction::EvictedNode;
pub(super) use self::eviction::SilenceLimits;
use super::{
    member::{NAME, node_of},
    wire::{DigestEntry, Entry, MemberId, Message, NodeDelta, Status},
};
use crate::{
    NodeRecord, Rejection,
    config::FAILURES_PER_MESSAGE_MAX,
    now::Now,
    record::{self, RecordError},
};

/// The only chitchat key of every node. Its value is the node's record.
pub(super) const KEY: &str = "r";

/// Maximum runs (generations) to track per node. Beyond it, earlier runs are [evicted](Filter::evict).
const RUNS_PER_NODE_MAX: usize = 64;

/// Maximum heartbeats per millisecond of a node's age. Higher values are dropped and counted. This is far
/// above any real rate, and would not overflow in a thousand years.
const HEARTBEATS_PER_MS_MAX: u64 = 10;

/// Clock skew tolerated when a node's age is computed from its generation. Updates beyond it are dropped and
/// counted.
const CLOCK_ERROR_MAX: Duration = Duration::from_hours(24 * 30);

/// The result of filtering a message.
#[derive(Debug, Default)]
pub(super) struct FilterResult {
    /// The part of the message that chitchat may see.
    pub(super) message: Option<Message>,
    /// Records that were verified for the first time.
    pub(super) records: Vec<Arc<NodeRecord>>,
    /// Why parts were removed.
    pub(super) rejected: Vec<Rejection>,
    /// The number of nodes in the digest for which no record has been verified.
    pub(super) unproven: u64,
    /// The highest heartbeat that the message reports for our current run.
    pub(super) own_heartbeat: Option<u64>,
}

/// Checks messages against earlier, verified ones. It tracks exactly the nodes that chitchat may know.
pub(super) struct Filter {
    credentials: Credentials,
    /// The generation of this node's current run.
    own_generation: u64,
    /// The newest generation among our own records that other nodes have sent us; 0 if none.
    newest_own_generation: u64,
    nodes_max: usize,
    nodes: BTreeMap<NodeId, KnownNode>,
    /// The total number of runs across all `nodes`.
    runs: usize,
    /// Whether a new run has found little or no capacity since the last eviction.
    needs_eviction: bool,
    /// The size of the digest that the last eviction has left.
    size_after_eviction: usize,
    /// Evicted dead nodes. Other nodes still report them, and those reports are ignored until they contain a
    /// new heartbeat.
    evicted: BTreeMap<NodeId, EvictedNode>,
}

/// The filter's state for one node.
#[derive(Default)]
struct KnownNode {
    newest: Option<VerifiedRecord>,
    /// The version of our record that this node has acknowledged.
    acked_version: u64,
    /// When the node was last known to be in the directory.
    alive_at: Option<Instant>,
    /// The node's runs, by generation.
    runs: BTreeMap<u64, Run>,
}

/// The newest verified record of a node, and its signed and encoded form (`text`). If the same text arrives
/// again, it need not be verified again.
pub(super) struct VerifiedRecord {
    pub(super) text: String,
    pub(super) record: Arc<NodeRecord>,
}

/// A run of a node that chitchat may know.
struct Run {
    known_since: Instant,
    /// The highest heartbeat that was reported for the run.
    heartbeat: u64,
    /// When its heartbeat last increased.
    heard_at: Option<Instant>,
    /// When the node itself last reported a higher heartbeat.
    heard_directly_at: Option<Instant>,
    /// Whether a record of the run was verified.
    has_verified_record: bool,
}

impl Filter {
    pub(super) fn new(credentials: Credentials, nodes_max: usize) -> Self {
        Self {
            credentials,
            own_generation: 0,
            newest_own_generation: 0,
            nodes_max,
            nodes: BTreeMap::new(),
            runs: 0,
            needs_eviction: false,
            size_after_eviction: 0,
            evicted: BTreeMap::new(),
        }
    }

    /// Starts a new run of this node.
    pub(super) const fn start_run(&mut self, generation: u64) {
        self.own_generation = generation;
    }

    /// Replaces the credentials for later checks. Earlier results stay valid.
    pub(super) fn renew(&mut self, credentials: Credentials) {
        self.credentials = credentials;
    }

    /// Forgets the records whose certificates were revoked. Returns their nodes.
    pub(super) fn forget_revoked(&mut self, now: UnixTime) -> Vec<NodeId> {
        let mut revoked = Vec::new();
        for (id, known) in &mut self.nodes {
            let is_revoked =
                |newest: &mut VerifiedRecord| record::is_revoked(&newest.text, &self.credentials, now);
            if known.newest.take_if(is_revoked).is_some() {
                revoked.push(*id);
            }
        }
        revoked
    }

    /// The newest generation among our own records that other nodes have sent us; 0 if none.
    pub(super) const fn newest_own_generation(&self) -> u64 {
        self.newest_own_generation
    }

    /// The other nodes in our digest.
    pub(super) fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.keys().copied()
    }

    /// The number of nodes in our digest, including this one.
    pub(super) const fn digest_nodes(&self) -> usize {
        self.runs + 1
    }

    /// The newest verified record of a node, and its text.
    pub(super) fn newest(&self, id: NodeId) -> Option<&VerifiedRecord> {
        self.nodes.get(&id)?.newest.as_ref()
    }

    /// The version of our record that a peer has acknowledged; 0 if none.
    pub(super) fn version_acked_by(&self, peer: NodeId) -> u64 {
        self.nodes.get(&peer).map_or(0, |known| known.acked_version)
    }

    /// When each node last reported a higher heartbeat itself, on its own session.
    pub(super) fn heard_directly_at(&self) -> BTreeMap<NodeId, Instant> {
        let latest = |known: &KnownNode| known.runs.values().filter_map(|run| run.heard_directly_at).max();
        self.nodes.iter().filter_map(|(id, known)| Some((*id, latest(known)?))).collect()
    }

    /// Filters a message from `from`.
    pub(super) fn check_message(&mut self, from: NodeId, message: Message, now: Now) -> FilterResult {
        let mut filtered = FilterResult::default();
        // Check records first, since they prove that the nodes in the digest exist.
        filtered.message = match message {
            Message::Syn { mesh, .. } if mesh != self.credentials.mesh() => {
                filtered.rejected.push(Rejection::OtherMesh);
                None
            }
            Message::BadCluster => {
                filtered.rejected.push(Rejection::OtherMesh);
                None
            }
            Message::Syn { digest, mesh } => {
                Some(Message::Syn { digest: self.filter_digest(from, digest, now, &mut filtered), mesh })
            }
            Message::SynAck { digest, delta } => {
                let delta = self.filter_delta(delta, now, &mut filtered);
                Some(Message::SynAck { digest: self.filter_digest(from, digest, now, &mut filtered), delta })
            }
            Message::Ack { delta } => {
                Some(Message::Ack { delta: self.filter_delta(delta, now, &mut filtered) })
            }
        };
        filtered
    }

    fn filter_digest(
        &mut self,
        from: NodeId,
        digest: Vec<DigestEntry>,
        now: Now,
        filtered: &mut FilterResult,
    ) -> Vec<DigestEntry> {
        let mut acked_version = 0;
        let kept = digest
            .into_iter()
            .filter(|entry| match self.check_digest_entry(from, entry, now) {
                Ok(DigestVerdict::Known) => true,
                Ok(DigestVerdict::Ourselves) => {
                    filtered.own_heartbeat = filtered.own_heartbeat.max(Some(entry.heartbeat));
                    acked_version = entry.version;
                    true
                }
                Ok(DigestVerdict::Superseded) => false,
                Ok(DigestVerdict::Unproven) => {
                    filtered.unproven += 1;
                    false
                }
                Err(rejection) => {
                    filtered.rejected.push(rejection);
                    false
                }
            })
            .collect();
        // Record the acknowledged version only now: the sender may be unknown until its own entry is read,
        // which can come after ours.
        if let Some(known) = self.nodes.get_mut(&from) {
            known.acked_version = known.acked_version.max(acked_version);
        }
        kept
    }

    fn check_digest_entry(
        &mut self,
        from: NodeId,
        entry: &DigestEntry,
        now: Now,
    ) -> Result<DigestVerdict, Rejection> {
        let id = node_id_of(&entry.member)?;
        let generation = entry.member.generation;
        if entry.gc_version != 0 {
            return Err(Rejection::Collected);
        }
        let is_ours = id == self.credentials.id();
        if is_ours && generation != self.own_generation {
            return Ok(DigestVerdict::Superseded);
        }
        // Allow twice the clock skew for our own heartbeat. Other nodes check it against their own clocks,
        // and we must be able to exceed every value that they accept.
        let clock_error = if is_ours { CLOCK_ERROR_MAX * 2 } else { CLOCK_ERROR_MAX };
        if entry.heartbeat > heartbeat_max(generation, clock_error, now.wall) {
            return Err(Rejection::Heartbeat);
        }
        if is_ours {
            return Ok(DigestVerdict::Ourselves);
        }
        if let Some(run) = self.nodes.get_mut(&id).and_then(|known| known.runs.get_mut(&generation)) {
            run.record_heartbeat(entry.heartbeat, id == from, now.instant);
            return Ok(DigestVerdict::Known);
        }
        if self.nodes.get(&id).is_some_and(|known| known.is_superseded(generation)) {
            return Ok(DigestVerdict::Superseded);
        }
        if let Some(evicted) = self.evicted.get_mut(&id)
            && (id == from || advance_heartbeat(&mut evicted.heartbeat, entry.heartbeat))
        {
            self.evicted.remove(&id);
        }
        if id != from || self.needs_eviction_first(id, generation) {
            return Ok(DigestVerdict::Unproven);
        }
        self.admit(id, generation, now.instant)?.record_heartbeat(entry.heartbeat, true, now.instant);
        Ok(DigestVerdict::Known)
    }

    fn filter_delta(
        &mut self,
        delta: Vec<NodeDelta>,
        now: Now,
        filtered: &mut FilterResult,
    ) -> Vec<NodeDelta> {
        let mut failures = 0;
        let mut kept = Vec::new();
        for node in delta {
            match self.check_node_delta(node, now) {
                Ok(Some(PassedDelta { node, new_record })) => {
                    filtered.records.extend(new_record);
                    kept.push(node);
                }
                Ok(None) => {}
                Err(rejection) => {
                    filtered.rejected.push(rejection);
                    failures += usize::from(matches!(rejection, Rejection::Unverified | Rejection::AboutUs));
                }
            }
            if failures > FAILURES_PER_MESSAGE_MAX {
                break;
            }
        }
        kept
    }

    /// Checks one node's part of a delta. Returns `Ok(None)` for a part that an honest peer may
    /// send but chitchat does not need.
    fn check_node_delta(&mut self, node: NodeDelta, now: Now) -> Result<Option<PassedDelta>, Rejection> {
        let id = node_id_of(&node.member)?;
        let generation = node.member.generation;
        let is_ours = id == self.credentials.id();
        if is_ours && generation == self.own_generation {
            return if self.is_echo_of_own_record(&node, now) { Ok(None) } else { Err(Rejection::AboutUs) };
        }
        let Some(entry) = only_entry(&node)? else { return Ok(None) };
        if self.evicted.get(&id).is_some_and(|evicted| evicted.generation >= generation) {
            return Ok(None);
        }
        // Peers repeat a superseded run until they evict it, even if its certificate is no longer valid.
        if (is_ours && generation < self.own_generation)
            || self.nodes.get(&id).is_some_and(|known| known.is_superseded(generation))
        {
            return Ok(None);
        }
        if let Some(newest) = self.nodes.get(&id).and_then(|known| known.newest.as_ref())
            && newest.text == entry.value
            && newest.record.order() == (generation, entry.version)
        {
            self.admit(id, generation, now.instant)?;
            return Ok(Some(PassedDelta { node: NodeDelta { from: 0, ..node }, new_record: None }));
        }
        let record = match record::open(&entry.value, &self.credentials, now.wall) {
            Ok(record) => record,
            // Do not count this as a rejection: honest nodes keep forwarding the record until they learn of
            // the revocation.
            Err(RecordError::Revoked) => return Ok(None),
            Err(_refused) => return Err(Rejection::Unverified),
        };
        if record.id != id {
            return Err(Rejection::Unverified);
        }
        if record.order() != (generation, entry.version) {
            return Err(Rejection::Version);
        }
        if is_ours {
            self.newest_own_generation = self.newest_own_generation.max(generation);
            return Ok(None);
        }
        if self.nodes.get(&id).is_some_and(|known| known.is_outdated(&record)) {
            return Ok(None);
        }
        if self.needs_eviction_first(id, generation) {
            return Ok(None);
        }
        self.admit(id, generation, now.instant)?.has_verified_record = true;
        let (text, record) = (entry.value.clone(), Arc::new(record));
        let verified = VerifiedRecord { text, record: Arc::clone(&record) };
        self.nodes.get_mut(&id).expect("the node was just admitted").newest = Some(verified);
        // Set the delta's base version (`from`) to 0: the single entry is the node's whole state, so the
        // delta applies regardless of chitchat's earlier state.
        Ok(Some(PassedDelta { node: NodeDelta { from: 0, ..node }, new_record: Some(record) }))
    }

    /// Whether a delta about our current run contains only data that we signed. Honest peers send such deltas
    /// when they forward updates to all their peers, or respond to a digest that predates our newest record.
    fn is_echo_of_own_record(&self, node: &NodeDelta, now: Now) -> bool {
        let is_ours = |entry: &Entry| match record::open(&entry.value, &self.credentials, now.wall) {
            Ok(record) => {
                record.id == self.credentials.id() && record.order() == (self.own_generation, entry.version)
            }
            Err(error) => matches!(error, RecordError::Revoked),
        };
        only_entry(node).is_ok_and(|entry| entry.is_none_or(is_ours))
    }

    fn admit(&mut self, id: NodeId, generation: u64, now: Instant) -> Result<&mut Run, Rejection> {
        let known = self.nodes.get(&id);
        let is_new = known.is_none_or(|known| !known.runs.contains_key(&generation));
        if is_new {
            let runs_of_node = known.map_or(0, |known| known.runs.len());
            if self.digest_nodes() >= self.nodes_max || runs_of_node >= RUNS_PER_NODE_MAX {
                self.needs_eviction = true;
                return Err(Rejection::Full);
            }
            self.runs += 1;
            self.keep_headroom();
        }
        Ok(self.nodes.entry(id).or_default().runs.entry(generation).or_insert_with(|| Run::new(now)))
    }
}

/// The part of a delta about one node, after the filter.
struct PassedDelta {
    node: NodeDelta,
    /// The node's record, if it was verified for the first time.
    new_record: Option<Arc<NodeRecord>>,
}

/// The classification of a digest entry.
enum DigestVerdict {
    /// A run that chitchat may know.
    Known,
    /// The current run of this node.
    Ourselves,
    /// A run that a newer one has replaced.
    Superseded,
    /// A run for which no signed record has been verified yet. Either its record arrives later, or the run
    /// does not exist.
    Unproven,
}

/// The node that a member id refers to.
fn node_id_of(member: &MemberId) -> Result<NodeId, Rejection> {
    node_of(member.address).filter(|_| member.name == NAME).ok_or(Rejection::Identity)
}

/// The single entry of an honest delta. It may be missing if the message was full.
fn only_entry(node: &NodeDelta) -> Result<Option<&Entry>, Rejection> {
    if node.gc_version != 0 {
        return Err(Rejection::Collected);
    }
    // chitchat sets `newest` (the node's highest version) only for a node without entries, but nodes of this
    // mesh always have one entry.
    if node.newest.is_some() {
        return Err(Rejection::Version);
    }
    for entry in &node.entries {
        match entry.status {
            _ if entry.key != KEY => return Err(Rejection::ForeignKey),
            Status::Deleted => return Err(Rejection::Tombstone),
            Status::Expiring => return Err(Rejection::TimeToLive),
            Status::Set => {}
        }
    }
    match &node.entries[..] {
        [] => Ok(None),
        [entry] => Ok(Some(entry)),
        [_, _, ..] => Err(Rejection::Version),
    }
}

/// The highest heartbeat that a run can have reached. The run's age is computed from its generation, which is
/// normally its start time in Unix milliseconds.
fn heartbeat_max(generation: u64, clock_error: Duration, now: UnixTime) -> u64 {
    let age = Duration::from_secs(now.as_secs()).saturating_sub(Duration::from_millis(generation));
    let age = u64::try_from((age + clock_error).as_millis()).unwrap_or(u64::MAX);
    age.saturating_mul(HEARTBEATS_PER_MS_MAX)
}

/// Raises the `highest` known heartbeat, and returns whether a report by any node is a sign of life. The first one is
/// only a baseline, since the node may have died long ago.
fn advance_heartbeat(highest: &mut u64, reported: u64) -> bool {
    let is_fresh = *highest != 0 && reported > *highest;
    *highest = reported.max(*highest);
    is_fresh
}

// === impl Run ===

impl Run {
    const fn new(now: Instant) -> Self {
        Self {
            known_since: now,
            heartbeat: 0,
            heard_at: None,
            heard_directly_at: None,
            has_verified_record: false,
        }
    }

    /// Records a reported heartbeat. The first one that the node reports itself is always a sign of life.
    fn record_heartbeat(&mut self, heartbeat: u64, is_direct: bool, now: Instant) {
        let has_grown = heartbeat > self.heartbeat;
        let is_fresh_and_direct = is_direct && (has_grown || self.heard_directly_at.is_none());
        let is_fresh = advance_heartbeat(&mut self.heartbeat, heartbeat) || is_fresh_and_direct;
        if is_fresh_and_direct {
            self.heard_directly_at = Some(now);
        }
        if is_fresh {
            self.heard_at = Some(now);
        }
    }

    fn last_seen_at(&self) -> Instant {
        self.heard_at.unwrap_or(self.known_since)
    }
}

// === impl KnownNode ===

impl KnownNode {
    /// Removes all runs except the newest one and the run of the newest record.
    fn forget_superseded(&mut self) {
        let current = self.current_generations();
        self.runs.retain(|generation, _| current.contains(&Some(*generation)));
    }

    /// The generations of the newest record and of the newest run.
    fn current_generations(&self) -> [Option<u64>; 2] {
        let verified = self.newest.as_ref().map(|newest| newest.record.generation);
        [verified, self.runs.last_key_value().map(|(generation, _)| *generation)]
    }

    /// Whether the node has reached its limit of runs, and more than one of these runs has a verified record.
    /// Forged runs have no verified record, so they alone cannot make this true.
    fn has_too_many_runs(&self) -> bool {
        self.runs.len() >= RUNS_PER_NODE_MAX
            && self.runs.values().filter(|run| run.has_verified_record).count() > 1
    }

    /// When the node was last known to be alive.
    fn last_seen_at(&self) -> Instant {
        let times = self.runs.values().map(Run::last_seen_at).chain(self.alive_at);
        times.max().expect("a node without runs is removed")
    }

    fn is_superseded(&self, generation: u64) -> bool {
        self.newest.as_ref().is_some_and(|newest| newest.record.generation > generation)
    }

    fn is_outdated(&self, record: &NodeRecord) -> bool {
        self.newest.as_ref().is_some_and(|newest| newest.record.order() > record.order())
    }
}

#[cfg(test)]
mod tests;
