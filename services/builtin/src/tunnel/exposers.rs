//! Finds the exposers of a tunnel (the nodes that serve it) and balances connections among them.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use qmesh::{CallError, Node, NodeRef, directory::NodeRecord, identity::NodeId, stream};
use tokio::time::{Instant, timeout, timeout_at};

use crate::tunnel::{
    ConnectError, Origin, TunnelClient,
    relay::{CHUNKS, Streams},
};

/// Time that a connection waits for an exposer before it is reset.
const EXPOSER_WAIT_MAX: Duration = Duration::from_secs(10);
/// Timeout for an exposer to connect to its server.
const ATTEMPT_MAX: Duration = Duration::from_secs(7);
/// After this time without a reply, the next exposer is tried concurrently.
const HEDGE_DELAY: Duration = Duration::from_millis(500);

type Exposer = qmesh::calls::Candidate<TunnelClient>;

/// The exposers that a forwarder connects with.
#[derive(Debug)]
pub(super) struct Exposers {
    node: Node,
    /// The number of open connections through each exposer.
    open: Arc<Mutex<OpenConnections>>,
    /// The round-robin counter, incremented for each pick.
    turn: AtomicUsize,
}

/// How many connections of this forwarder each exposer has.
type OpenConnections = BTreeMap<NodeId, usize>;

/// A connection to a server, from which nothing has been read yet.
#[derive(Debug)]
pub(super) struct Connected {
    pub(super) exposer: Arc<NodeRecord>,
    pub(super) streams: Streams,
    pub(super) guard: ConnectionGuard,
}

/// Keeps a connection in its exposer's count until dropped.
#[derive(Debug)]
pub(super) struct ConnectionGuard {
    open: Arc<Mutex<OpenConnections>>,
    exposer: NodeId,
}

/// The reason why no server could be reached.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum ConnectFailure {
    #[error("no node exposes {0}")]
    NoExposer(String),
    #[error("{exposer} failed to connect {tunnel} to its server: {why}")]
    Failed { tunnel: String, exposer: String, why: CallError<ConnectError> },
    #[error("{exposer} did not connect {tunnel} with its server in time")]
    TimedOut { tunnel: String, exposer: String },
}

impl Exposers {
    pub(super) fn new(node: Node) -> Self {
        Self { node, open: Arc::default(), turn: AtomicUsize::new(0) }
    }

    /// Tries the exposers in turn, starting with `preferred`, until one connects to its server. Waits if
    /// there is no exposer.
    pub(super) async fn connect(
        &self,
        tunnel: &str,
        preferred: Option<NodeId>,
        origin: Origin,
    ) -> Result<Connected, ConnectFailure> {
        let node = NodeRef::from(&self.node);
        let deadline = node.policy_timeout(tunnel, "connect").map(|time| Instant::now() + time);
        let wait_end = deadline.unwrap_or_else(|| Instant::now() + EXPOSER_WAIT_MAX);
        let retries = node.policy_retries(tunnel, "connect").map_or(usize::MAX, |retries| retries as usize);
        let mut directory = self.node.directory().watch();
        let (mut tried, mut last_error, mut attempts) = (Vec::new(), None, FuturesUnordered::new());
        loop {
            let may_try = tried.len() <= retries && deadline.is_none_or(|deadline| Instant::now() < deadline);
            if may_try && let Some(exposer) = self.pick(tunnel, preferred, &tried) {
                tried.push(exposer.node.id);
                let end = deadline.unwrap_or_else(|| Instant::now() + ATTEMPT_MAX);
                attempts.push(self.connect_via(exposer, tunnel, origin, end));
            } else if tried.is_empty() {
                node.diagnostics().note_unserved(tunnel);
            }
            // The preferred exposer may be the only one that can serve the connection, so give it the full
            // timeout.
            let hedge_delay = if preferred.is_some() { ATTEMPT_MAX } else { HEDGE_DELAY };
            match timeout(hedge_delay, attempts.next()).await {
                Ok(Some(Ok(connected))) => return Ok(connected),
                // Another exposer would multiply the rate limit.
                Ok(Some(Err(why))) if why.is_rate_limit() && attempts.is_empty() => return Err(why),
                Ok(Some(Err(why))) => last_error = Some(why),
                Err(_hedge_due) => {}
                Ok(None) if last_error.is_none() && timeout_at(wait_end, directory.next()).await.is_ok() => {}
                Ok(None) => {
                    return Err(last_error.unwrap_or_else(|| ConnectFailure::NoExposer(tunnel.to_owned())));
                }
            }
        }
    }

    /// Whether the node `exposer` currently exposes the tunnel, and takes new connections.
    pub(super) fn is_exposed_by(&self, tunnel: &str, exposer: NodeId) -> bool {
        self.node.candidates(tunnel).iter().any(|one: &Exposer| one.node.id == exposer && one.is_eligible)
    }

    fn pick(&self, tunnel: &str, preferred: Option<NodeId>, tried: &[NodeId]) -> Option<Exposer> {
        let mut untried = self.node.candidates(tunnel);
        untried.retain(|exposer| !tried.contains(&exposer.node.id));
        let open = self.open.lock();
        let candidate = |Exposer { node, rank, weight, .. }: &Exposer| Candidate {
            is_preferred: preferred == Some(node.id),
            rank: *rank,
            is_local: node.id == self.node.id(),
            connections: open.get(&node.id).copied().unwrap_or_default(),
            weight: *weight,
        };
        let candidates: Vec<_> = untried.iter().map(candidate).collect();
        Some(untried.swap_remove(pick(&candidates, self.turn.fetch_add(1, Relaxed))?))
    }

    async fn connect_via(
        &self,
        Exposer { node: exposer, client, .. }: Exposer,
        tunnel: &str,
        origin: Origin,
        deadline: Instant,
    ) -> Result<Connected, ConnectFailure> {
        let (to, sent) = stream(CHUNKS);
        let guard = ConnectionGuard::take(&self.open, exposer.id);
        let reply = timeout_at(deadline, client.connect(origin, sent).fail_fast()).await;
        let (tunnel, name) = (tunnel.to_owned(), exposer.name.clone());
        match reply {
            Ok(Ok(from)) => Ok(Connected { exposer, streams: Streams { to, from }, guard }),
            Ok(Err(why)) => Err(ConnectFailure::Failed { tunnel, exposer: name, why }),
            Err(_late) => Err(ConnectFailure::TimedOut { tunnel, exposer: name }),
        }
    }
}

/// The properties by which an exposer is chosen.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    is_preferred: bool,
    /// The rank by health and distance. Lower is better.
    rank: u32,
    /// Whether the exposer is on the forwarder's node.
    is_local: bool,
    connections: usize,
    weight: u32,
}

/// Picks the preferred exposer, or else one with the best rank. The counter `turn` drives a weighted round
/// robin. Among equal weights, the local exposer comes first, then the exposer with the fewest connections.
fn pick(candidates: &[Candidate], turn: usize) -> Option<usize> {
    if let Some(preferred) = candidates.iter().position(|one| one.is_preferred) {
        return Some(preferred);
    }
    let weighted = candidates.iter().enumerate().filter(|(_, one)| one.weight > 0);
    let rank = weighted.clone().map(|(_, one)| one.rank).min()?;
    let best = weighted.filter(|(_, one)| one.rank == rank);
    let (point, mut sum) = (interleave(turn, best.clone().map(|(_, one)| one.weight as usize).sum()), 0);
    let weight = best.clone().map(|(_, one)| one.weight).find(|weight| {
        sum += *weight as usize;
        sum > point
    })?;
    let equal = best.filter(|(_, one)| one.weight == weight);
    let picked = equal
        .min_by_key(|(number, one)| (!one.is_local, one.connections, (number + turn) % candidates.len()));
    picked.map(|(number, _)| number)
}

/// Maps the counter `turn` to a point in `0..total`. Any `total` consecutive turns visit each point once,
/// each far from the previous point, so that large weights do not cause bursts.
fn interleave(turn: usize, total: usize) -> usize {
    let is_coprime = |stride: &usize| {
        let (mut one, mut other) = (*stride, total);
        while other > 0 {
            (one, other) = (other, one % other);
        }
        one == 1
    };
    // A stride near the golden ratio spreads the points most evenly.
    let stride = (total * 618 / 1000..total).find(is_coprime).unwrap_or(1);
    ((turn % total) as u128 * stride as u128 % total as u128) as usize
}

// === impl ConnectFailure ===

impl ConnectFailure {
    fn is_rate_limit(&self) -> bool {
        matches!(self, Self::Failed { why: CallError::Failed(failure), .. } if failure.retry_after().is_some())
    }
}

// === impl ConnectionGuard ===

impl ConnectionGuard {
    fn take(open: &Arc<Mutex<OpenConnections>>, exposer: NodeId) -> Self {
        *open.lock().entry(exposer).or_default() += 1;
        Self { open: Arc::clone(open), exposer }
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        let mut open = self.open.lock();
        if let Some(count) = open.get_mut(&self.exposer) {
            *count -= 1;
            if *count == 0 {
                open.remove(&self.exposer);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT: Candidate =
        Candidate { is_preferred: false, rank: 2, is_local: false, connections: 0, weight: 1 };

    #[test]
    fn connections_spread_by_weight() {
        let mut exposers =
            [DEFAULT, DEFAULT, Candidate { weight: 2, ..DEFAULT }, Candidate { weight: 0, ..DEFAULT }];
        for turn in 0..400 {
            exposers[pick(&exposers, turn).unwrap()].connections += 1;
        }
        assert_eq!(exposers.map(|one| one.connections), [100, 100, 200, 0]);
    }

    #[test]
    fn short_connections_spread_by_weight_among_the_best_rank() {
        let exposers =
            [Candidate { weight: 19, ..DEFAULT }, DEFAULT, Candidate { rank: 8, is_local: true, ..DEFAULT }];
        let mut counts = [0; 3];
        (0..100).for_each(|turn| counts[pick(&exposers, turn).unwrap()] += 1);
        assert_eq!(counts, [95, 5, 0]);
    }

    #[test]
    fn large_weights_split_even_a_few_connections_proportionally() {
        let exposers = [Candidate { weight: 900, ..DEFAULT }, Candidate { weight: 100, ..DEFAULT }];
        let second = (0..50).filter(|turn| pick(&exposers, *turn) == Some(1)).count();
        assert!((4..=6).contains(&second), "{second}");
    }

    #[test]
    fn equal_exposers_are_used_round_robin() {
        let picked: Vec<_> = (0..6).filter_map(|turn| pick(&[DEFAULT; 3], turn)).collect();
        assert_eq!(picked, [0, 2, 1, 0, 2, 1]);
    }

    #[test]
    fn the_preferred_exposer_comes_first_and_then_the_local_one() {
        let near = Candidate { is_local: true, connections: 9, ..DEFAULT };
        let preferred = Candidate { is_preferred: true, connections: 99, ..DEFAULT };
        assert_eq!(pick(&[DEFAULT, near, preferred], 0), Some(2));
        assert_eq!(pick(&[DEFAULT, near], 0), Some(1));
        assert_eq!(pick(&[], 0), None);
    }
}
