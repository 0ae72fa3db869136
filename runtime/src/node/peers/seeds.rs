//! The loop that contacts the seeds for as long as the node runs. The first contact finds the mesh, and later
//! contacts merge a partitioned mesh.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use parking_lot::Mutex;
use qmesh_discovery::{FULL_MESH_MAX, SeedSource};
use qmesh_transport::{Address, NodeId};
use tokio::time::{sleep, timeout};

use crate::{
    events::{self, MeshEvent},
    node::{
        NodeInner,
        diagnostics::Novelty,
        peers::{
            attempts,
            dial::DialProblem,
            peer::{DialFailure, DialFailureKind},
        },
    },
};

/// Maximum addresses dialled per seed source and round. The rest are skipped.
const DIALS_MAX: usize = 32;
/// If a source lists more than 16 addresses, a round stops after this many new sessions. Gossip finds the
/// other nodes at far less cost.
const SESSIONS_ENOUGH: usize = 2;
/// Time to wait for a new session with a seed to become the peer's current session. After it, the next
/// address is dialled.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay before the next address is dialled in parallel. Live nodes respond within this time.
const STAGGER: Duration = Duration::from_millis(100);
/// Roughly how many members of a large mesh dial their seeds per seed interval. To achieve that, each node's
/// own interval grows with the mesh, from 16 members on. An isolated node starts with an eighth of the
/// interval.
const MEMBERS_PER_ROUND: usize = 8;
/// Maximum unresponsive seeds to track, so that each is reported once. Further ones are only logged at debug
/// level.
const UNRESPONSIVE_MAX: usize = 256;
/// Advice for a node that is alone, and whose handshake with a seed ends in a refusal.
const JOIN_HINT: &str = "if this host is new to that mesh, run `qmesh ca invite NAME` there, and \
                         `qmesh join TOKEN` here, with an empty data directory";

pub(crate) async fn run(node: Arc<NodeInner>, sources: Arc<Vec<SeedSource>>) -> Result<(), String> {
    // The node at each address. This node's own addresses map to its own id.
    let mut known: BTreeMap<Address, NodeId> = BTreeMap::new();
    let mut rounds_alone = 0;
    // Nodes that start together must not all dial the first addresses of a long list.
    let offset = usize::from(u16::from_be_bytes([node.id().as_bytes()[0], node.id().as_bytes()[1]]));
    for round in 0..=usize::MAX {
        let mut contacted = BTreeSet::new();
        // Resolve all sources concurrently, so that a slow one, such as an unresponsive name server, does not
        // delay the rest.
        let node_ref = &node;
        let mut resolving: FuturesUnordered<_> =
            sources.iter().map(|source| async move { (source, resolve(node_ref, source).await) }).collect();
        while let Some((source, addresses)) = resolving.next().await {
            match addresses {
                Ok(addresses) => {
                    if round == 0 {
                        node.gopher_map().expect_nodes(addresses.len());
                    }
                    let addresses = addresses_of_round(addresses, offset, round);
                    contacted.extend(addresses.iter().map(Address::to_string));
                    for SeedResult { address, result } in contact_all(&node, &known, addresses).await {
                        report(&node, is_configured(source), &address.to_string(), result.as_ref().err());
                        if let Ok(Contact::Known(id) | Contact::Dialled(id)) = result {
                            known.insert(address, id);
                        }
                    }
                }
                Err(problem) => {
                    let seed = name_of(source);
                    // Unlike a stale address in a file, a file that cannot be read needs the user.
                    let is_file = matches!(source, SeedSource::Files(_));
                    report(&node, is_configured(source) || is_file, &seed, Some(&problem));
                    contacted.insert(seed);
                }
            }
        }
        node.unresponsive_seeds().retain(&contacted);
        known.retain(|_, id| *id == node.id() || is_member(&node, *id));
        // An isolated node retries more often at first.
        let is_alone = node.snapshot().nodes().len() <= 1;
        rounds_alone = if is_alone { rounds_alone + 1 } else { 0 };
        let speedup = if is_alone { 8 >> (rounds_alone / 8).min(3) } else { 1 };
        sleep(node.round_interval() / speedup).await;
    }
    Ok(())
}

impl NodeInner {
    /// Returns the interval between dial rounds that look for the other side of a partition. In a large mesh
    /// the members share this work, because one successful dial is enough.
    pub(super) fn round_interval(&self) -> Duration {
        let interval_factor =
            u32::try_from(self.snapshot().nodes().len() / MEMBERS_PER_ROUND).unwrap_or(u32::MAX);
        let jitter = self.random().share(0.75..1.25);
        self.config().seed_interval.saturating_mul(interval_factor.max(1)).mul_f64(jitter)
    }
}

/// Returns the addresses of a seed source that this node's sockets can send to. If there are none, returns
/// the source's other addresses, so that dialling them reports the reason. Literal addresses are always
/// returned.
async fn resolve(node: &NodeInner, source: &SeedSource) -> Result<Vec<Address>, DialFailure> {
    let failed = |why: String| DialFailure { why: events::why(why), kind: DialFailureKind::Other };
    #[cfg(feature = "mdns")]
    if let SeedSource::Mdns(mdns) = source {
        mdns.renew(&node.current_credentials()).map_err(|error| failed(error.to_string()))?;
    }
    let found = source.resolve().await.map_err(|error| failed(error.to_string()))?;
    if found.is_empty() && !source.is_known().await {
        return Err(failed("the name does not exist in DNS".to_owned()));
    }
    if matches!(source, SeedSource::Addresses(_)) {
        return Ok(found);
    }
    let (reachable, others): (Vec<_>, _) = found.into_iter().partition(|address| node.can_reach(address));
    Ok(if reachable.is_empty() { others } else { reachable })
}

/// Returns the addresses to dial in a round. If there are too many, rounds rotate through them, so that dead
/// addresses cannot hide live ones.
fn addresses_of_round(mut addresses: Vec<Address>, offset: usize, round: usize) -> Vec<Address> {
    if addresses.len() > DIALS_MAX {
        let first = round.wrapping_mul(DIALS_MAX).wrapping_add(offset) % addresses.len();
        addresses.rotate_left(first);
        addresses.truncate(DIALS_MAX);
    }
    addresses
}

/// Returns the name under which events report a source that could not be resolved.
fn name_of(source: &SeedSource) -> String {
    match source {
        SeedSource::Dns { host, port, .. } => format!("{host}:{port}"),
        SeedSource::Files(path) => path.display().to_string(),
        #[cfg(feature = "mdns")]
        SeedSource::Mdns(_) => "multicast DNS".to_owned(),
        _ => "a source of seeds".to_owned(),
    }
}

/// The unresponsive seeds, with reasons. Each reason is reported once.
#[derive(Debug, Default)]
pub(crate) struct UnresponsiveSeeds(Mutex<BTreeMap<String, SeedFailure>>);

#[derive(Debug)]
struct SeedFailure {
    why: DialFailure,
    /// Whether the seed is configured explicitly, in which case a failure is reported.
    is_configured: bool,
}

impl UnresponsiveSeeds {
    /// Removes a seed that has responded. Returns whether it was listed as unresponsive.
    fn remove(&self, seed: &str) -> bool {
        self.0.lock().remove(seed).is_some()
    }

    /// Records why a seed did not respond.
    fn record(&self, seed: &str, problem: SeedFailure) -> Novelty {
        let mut unresponsive = self.0.lock();
        let known = unresponsive.get(seed);
        if known.is_none() && unresponsive.len() >= UNRESPONSIVE_MAX {
            return Novelty::Known;
        }
        let novelty = match known {
            None => Novelty::First,
            Some(known) if known.why.has_same_reason(&problem.why) => Novelty::Known,
            Some(known) if known.why.kind != problem.why.kind => Novelty::First,
            Some(_) => Novelty::NewReason,
        };
        unresponsive.insert(seed.to_owned(), problem);
        novelty
    }

    /// Whether the last dial to this seed was refused, by either side.
    pub(crate) fn has_refused(&self, seed: &str) -> bool {
        self.0.lock().get(seed).is_some_and(|problem| problem.why.kind == DialFailureKind::Refused)
    }

    /// The seeds at which a node responded, but one side refused the other.
    pub(crate) fn refusing(&self) -> Vec<String> {
        let unresponsive = self.0.lock();
        let refusing =
            unresponsive.iter().filter(|(_, problem)| problem.why.kind == DialFailureKind::Refused);
        refusing.map(|(seed, _)| seed.clone()).collect()
    }

    /// Removes the seeds that were not contacted in this round, because no source lists them any longer.
    fn retain(&self, contacted: &BTreeSet<String>) {
        self.0.lock().retain(|seed, _| contacted.contains(seed));
    }

    /// Describes the unresponsive seeds: those from all sources if `all` is set, or else only the configured
    /// ones.
    pub(crate) fn describe<T>(&self, all: bool, describe: impl Fn(String, DialFailure) -> T) -> Vec<T> {
        let unresponsive = self.0.lock();
        let listed = unresponsive.iter().filter(|(_, problem)| all || problem.is_configured);
        listed.map(|(seed, problem)| describe(seed.clone(), problem.why.clone())).collect()
    }
}

/// Whether the user has named the source's nodes. Files and multicast DNS routinely list nodes that are gone.
const fn is_configured(source: &SeedSource) -> bool {
    matches!(source, SeedSource::Addresses(_) | SeedSource::Dns { .. })
}

/// Reports each change in whether a seed responds. Of a seed that the user has not configured, it reports only a refusal.
fn report(node: &NodeInner, is_configured: bool, seed: &str, problem: Option<&DialFailure>) {
    let Some(why) = problem else {
        if node.unresponsive_seeds().remove(seed) {
            node.events().emit(MeshEvent::SeedAnswers { address: seed.to_owned() });
        }
        return;
    };
    let is_refused = why.kind == DialFailureKind::Refused;
    // Two nodes that refuse each other also dial each other. Report that only once.
    let is_reported = is_refused && node.diagnostics().refused_peers.has_refused(seed);
    let should_report = (is_configured || is_refused)
        && node
            .unresponsive_seeds()
            .record(seed, SeedFailure { why: why.clone(), is_configured })
            .should_report(is_reported);
    if should_report {
        let may_be_new = is_configured && is_refused && node.snapshot().nodes().len() <= 1;
        let why = if may_be_new { events::why(format!("{}; {JOIN_HINT}", why.why)) } else { why.why.clone() };
        node.events().emit(MeshEvent::SeedSilent { address: seed.to_owned(), why });
    } else {
        tracing::debug!(target: "qmesh::runtime", seed, why = why.why, "a seed does not answer");
    }
}

/// An address, with the node found there or the reason why the dial failed.
struct SeedResult {
    address: Address,
    result: Result<Contact, DialFailure>,
}

/// The result of contacting an address.
enum Contact {
    /// Nothing to record.
    Unchanged,
    /// This node itself, or a member that needed no dial.
    Known(NodeId),
    /// A node with which there is a new session.
    Dialled(NodeId),
}

/// Contacts the addresses in order. A dead address delays the next by at most [`STAGGER`].
async fn contact_all(
    node: &Arc<NodeInner>,
    known: &BTreeMap<Address, NodeId>,
    addresses: Vec<Address>,
) -> Vec<SeedResult> {
    let (mut contacting, mut results) = (FuturesUnordered::new(), Vec::new());
    let is_large = addresses.len() > FULL_MESH_MAX;
    for address in addresses {
        let is_session = |seed: &&SeedResult| matches!(seed.result, Ok(Contact::Dialled(_)));
        if is_large && results.iter().filter(is_session).count() >= SESSIONS_ENOUGH {
            break;
        }
        contacting.push(async move {
            let result = contact(node, known, &address).await;
            SeedResult { address, result }
        });
        if let Ok(Some(result)) = timeout(STAGGER, contacting.next()).await {
            results.push(result);
        }
    }
    results.extend(contacting.collect::<Vec<_>>().await);
    results
}

/// Whether the node is in the same mesh: either there is a session, or gossip reports it alive and no session
/// was lost.
fn is_member(node: &NodeInner, id: NodeId) -> bool {
    let peer = node.known_peer(id);
    peer.as_ref().is_some_and(|peer| peer.is_connected())
        || (node.snapshot().node(id).is_some() && peer.is_none_or(|peer| peer.is_usable()))
}

/// Tells the gossip component (`GopherMap`) to start gossip with the node `id`, if there is a session with
/// it but it is not in the directory.
fn greet(node: &NodeInner, id: NodeId) {
    if node.snapshot().node(id).is_none() && node.known_peer(id).is_some_and(|peer| peer.is_connected()) {
        node.gopher_map().greet(id);
    }
}

/// Contacts the node at `address`.
async fn contact(
    node: &Arc<NodeInner>,
    known: &BTreeMap<Address, NodeId>,
    address: &Address,
) -> Result<Contact, DialFailure> {
    if node.addresses().contains(address) {
        return Ok(Contact::Unchanged);
    }
    match known.get(address) {
        Some(id) if *id == node.id() => return Ok(Contact::Unchanged),
        Some(id) if is_member(node, *id) => {
            greet(node, *id);
            return Ok(Contact::Unchanged);
        }
        _ => {}
    }
    // Do not dial the address of a known member, because the connection loop for that member already dials
    // it.
    let snapshot = node.snapshot();
    let announced = snapshot.nodes().find(|record| record.addresses.contains(address));
    if let Some(record) = announced
        && is_member(node, record.id)
    {
        greet(node, record.id);
        return Ok(Contact::Known(record.id));
    }
    let dialled = {
        let (node, address) = (Arc::clone(node), address.clone());
        async move { node.dial(attempts::with_tcp_fallback(&address), None).await.into_result() }
    };
    match node.shards().next().run(dialled).await {
        Ok(greeted) => {
            let id = greeted.link.session().peer().id();
            node.adopt_session(greeted).await;
            // Wait for the session, because the next address may belong to the same node.
            let adopted = node.changes.until(|| node.peer(id).current().is_some() || node.has_ended());
            let _elapsed = timeout(ADOPTION_TIMEOUT, adopted).await;
            Ok(Contact::Dialled(id))
        }
        Err(Some(DialProblem::Itself)) => Ok(Contact::Known(node.id())),
        Err(Some(DialProblem::HasSession)) => Ok(Contact::Unchanged),
        Err(problem) => Err(DialFailure::new(&problem.unwrap_or_else(DialProblem::no_address))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_seed_addresses_are_dialled_in_rotation() {
        let all: Vec<_> = (0..100).map(|number| Address::memory(format!("{number:03}"))).collect();
        let rounds: Vec<_> = (0..4).map(|round| addresses_of_round(all.clone(), 7, round)).collect();
        assert!(rounds.iter().all(|round| round.len() == DIALS_MAX));
        assert_eq!(rounds.into_iter().flatten().collect::<BTreeSet<_>>(), all.iter().cloned().collect());
        assert_eq!(addresses_of_round(all.clone(), 7, 0)[0], all[7]);
        assert_eq!(addresses_of_round(all[..3].to_vec(), 7, 7), all[..3]);
    }

    #[test]
    fn a_reason_with_a_changing_timestamp_is_reported_once() {
        let unresponsive = UnresponsiveSeeds::default();
        let record = |why: &str, kind| {
            let why = DialFailure { why: why.to_owned(), kind };
            unresponsive.record("hub", SeedFailure { why, is_configured: true })
        };
        let (before, after) = (
            "its certificate is not valid yet, as the time here is 23:49:56",
            "its certificate is not valid yet, as the time here is 23:49:57",
        );
        assert_eq!(record(before, DialFailureKind::Refused), Novelty::First);
        assert_eq!(record(after, DialFailureKind::Refused), Novelty::Known);
        assert_eq!(record("it belongs to another mesh", DialFailureKind::Refused), Novelty::NewReason);
        assert_eq!(record("no answer", DialFailureKind::Silent), Novelty::First);
        unresponsive.retain(&BTreeSet::new());
        assert!(unresponsive.describe(true, |seed, _why| seed).is_empty());
    }
}
