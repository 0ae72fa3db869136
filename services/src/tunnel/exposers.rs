//! Who exposes a tunnel, and which of them gets the next connection.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use qmesh::{CallError, Node, NodeId, NodeRecord, ServiceClient as _, stream};
use tokio::time::{Instant, timeout, timeout_at};

use crate::tunnel::{
    ConnectError, Origin, TunnelClient,
    relay::{CHUNKS, Streams},
};

/// How long a connection waits for somebody to expose the tunnel.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long an exposer may take to connect with its server, before the next one is tried.
const ATTEMPT_MAX: Duration = Duration::from_secs(7);

/// The exposers that a forwarder connects with.
#[derive(Debug)]
pub(super) struct Exposers {
    node: Node,
    open: Arc<Mutex<OpenConnections>>,
    /// Takes equal exposers in turn.
    turn: AtomicUsize,
}

/// How many connections of this forwarder each exposer has.
type OpenConnections = BTreeMap<NodeId, usize>;

/// A connection with a server, from which nothing was read yet.
#[derive(Debug)]
pub(super) struct Connected {
    pub(super) exposer: Arc<NodeRecord>,
    pub(super) streams: Streams,
    pub(super) place: Place,
}

/// Counts a connection of an exposer until it is dropped.
#[derive(Debug)]
pub(super) struct Place {
    open: Arc<Mutex<OpenConnections>>,
    exposer: NodeId,
}

/// Why there is no connection with any server.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum NotConnected {
    #[error("no node exposes {0}")]
    NoExposer(String),
    #[error("{exposer} has no connection for {tunnel}: {why}")]
    Failed { tunnel: String, exposer: String, why: CallError<ConnectError> },
    #[error("{exposer} did not connect {tunnel} with its server in time")]
    Late { tunnel: String, exposer: String },
}

impl Exposers {
    pub(super) fn new(node: Node) -> Self {
        Self { node, open: Arc::default(), turn: AtomicUsize::new(0) }
    }

    /// Connects with the server behind one exposer after another, the `preferred` one first. Waits if there
    /// is none.
    pub(super) async fn connect(
        &self,
        tunnel: &str,
        preferred: Option<NodeId>,
        origin: Origin,
    ) -> Result<Connected, NotConnected> {
        let deadline = Instant::now() + PATIENCE;
        let mut directory = self.node.directory().watch();
        let (mut tried, mut last) = (Vec::new(), None);
        loop {
            let snapshot = self.node.directory().snapshot();
            let next = self.pick(snapshot.endpoints(tunnel), tunnel, preferred, &tried);
            if let Some(exposer) = next {
                tried.push(exposer.id);
                match self.connect_by(exposer, tunnel, origin).await {
                    Ok(connected) => return Ok(connected),
                    Err(why) => last = Some(why),
                }
            } else if let Some(last) = last {
                return Err(last);
            } else if timeout_at(deadline, directory.next()).await.is_err() {
                return Err(NotConnected::NoExposer(tunnel.to_owned()));
            }
        }
    }

    /// Whether this node exposes the tunnel now.
    pub(super) fn has(&self, tunnel: &str, exposer: NodeId) -> bool {
        self.node.directory().snapshot().endpoints(tunnel).iter().any(|record| record.id == exposer)
    }

    fn pick(
        &self,
        exposers: &[Arc<NodeRecord>],
        tunnel: &str,
        preferred: Option<NodeId>,
        tried: &[NodeId],
    ) -> Option<Arc<NodeRecord>> {
        let left: Vec<_> = exposers.iter().filter(|exposer| !tried.contains(&exposer.id)).collect();
        let open = self.open.lock();
        let candidate = |exposer: &&Arc<NodeRecord>| Candidate {
            is_first: preferred == Some(exposer.id),
            is_own: exposer.id == self.node.id(),
            connections: open.get(&exposer.id).copied().unwrap_or_default(),
            weight: exposer.services.iter().find(|one| one.name == tunnel).map_or(0, |one| one.weight),
        };
        let candidates: Vec<_> = left.iter().map(candidate).collect();
        let picked = pick(&candidates, self.turn.fetch_add(1, Relaxed))?;
        left.get(picked).map(|exposer| Arc::clone(exposer))
    }

    async fn connect_by(
        &self,
        exposer: Arc<NodeRecord>,
        tunnel: &str,
        origin: Origin,
    ) -> Result<Connected, NotConnected> {
        let (to, sent) = stream(CHUNKS);
        let place = Place::take(&self.open, exposer.id);
        let client = self.node.client_named::<TunnelClient>(tunnel).at(&exposer.id.to_string());
        let answer = timeout(ATTEMPT_MAX, client.connect(origin, sent).fail_fast()).await;
        let (tunnel, name) = (tunnel.to_owned(), exposer.name.clone());
        match answer {
            Ok(Ok(from)) => Ok(Connected { exposer, streams: Streams { to, from }, place }),
            Ok(Err(why)) => Err(NotConnected::Failed { tunnel, exposer: name, why }),
            Err(_late) => Err(NotConnected::Late { tunnel, exposer: name }),
        }
    }
}

/// What decides between exposers.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    is_first: bool,
    /// On the node of the forwarder.
    is_own: bool,
    connections: usize,
    weight: u32,
}

/// Picks the exposer with the fewest connections for its weight. One on the same node comes before all
/// others, and one that was asked for before that one. Of equal ones, each has its `turn`.
fn pick(candidates: &[Candidate], turn: usize) -> Option<usize> {
    let count = candidates.len().max(1);
    let weighty = candidates.iter().enumerate().filter(|(_, one)| one.weight > 0 || one.is_first);
    let best = weighty.min_by_key(|(number, one)| {
        let connections = u128::try_from(one.connections + 1).unwrap_or(u128::MAX >> 32);
        let load = (connections << 32) / u128::from(one.weight.max(1));
        (!one.is_first, !one.is_own, load, (number + turn) % count)
    });
    best.map(|(number, _)| number)
}

// === impl Place ===

impl Place {
    fn take(open: &Arc<Mutex<OpenConnections>>, exposer: NodeId) -> Self {
        *open.lock().entry(exposer).or_default() += 1;
        Self { open: Arc::clone(open), exposer }
    }
}

impl Drop for Place {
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

    const ONE: Candidate = Candidate { is_first: false, is_own: false, connections: 0, weight: 1 };

    #[test]
    fn connections_spread_by_weight() {
        let mut exposers = [ONE, ONE, Candidate { weight: 2, ..ONE }, Candidate { weight: 0, ..ONE }];
        for turn in 0..400 {
            exposers[pick(&exposers, turn).unwrap()].connections += 1;
        }
        assert_eq!(exposers.map(|one| one.connections), [100, 100, 200, 0]);
    }

    #[test]
    fn equal_exposers_have_their_turns() {
        let picked: Vec<_> = (0..6).filter_map(|turn| pick(&[ONE; 3], turn)).collect();
        assert_eq!(picked, [0, 2, 1, 0, 2, 1]);
    }

    #[test]
    fn an_exposer_that_is_asked_for_comes_first_and_then_the_nearest() {
        let near = Candidate { is_own: true, connections: 9, ..ONE };
        let asked_for = Candidate { is_first: true, connections: 99, ..ONE };
        assert_eq!(pick(&[ONE, near, asked_for], 0), Some(2));
        assert_eq!(pick(&[ONE, near], 0), Some(1));
        assert_eq!(pick(&[], 0), None);
    }
}
