//! Carries gossip between nodes on one thread. Every message on a session arrives after a fixed delay.
//!
//! Sessions follow the runtime's rules: a node keeps them with its seed and its neighbours, or with all nodes of a
//! small mesh. A session with a killed node stays open until it is idle, so it does not help to detect the failure.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use qmesh_discovery::{Carrier, FULL_MESH_MAX, GopherMap, SESSION_IDLE_TIMEOUT, neighbours};
use qmesh_transport::NodeId;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until},
};

use super::traffic::{Channel, Traffic};

/// The delay of each message.
const DELAY: Duration = Duration::from_millis(1);
/// The time within which a requested session opens.
const DIAL_TIME: Duration = Duration::from_millis(10);

/// The messages in flight, and the [`GopherMap`] (gossip layer) of each live node.
#[derive(Default)]
pub(super) struct Network {
    queue: Mutex<VecDeque<Message>>,
    /// Notified when a message is added to `queue`.
    queued: Notify,
    live_nodes: Mutex<BTreeMap<NodeId, GopherMap>>,
    /// Each session in both directions.
    sessions: Mutex<BTreeMap<NodeId, BTreeMap<NodeId, Session>>>,
    traffic: Mutex<Traffic>,
    seeds: Mutex<Vec<(NodeId, NodeId)>>,
    dials: Mutex<Vec<(NodeId, NodeId)>>,
}

struct Session {
    needed_at: Instant,
    channel: Channel,
}

struct Message {
    arrives_at: Instant,
    from: NodeId,
    to: NodeId,
    bytes: Bytes,
}

/// The connection of one node to the network.
pub(super) struct Link {
    pub(super) from: NodeId,
    pub(super) network: Arc<Network>,
}

impl Network {
    pub(super) fn attach(&self, id: NodeId, map: GopherMap, seed: Option<NodeId>) {
        self.live_nodes.lock().insert(id, map);
        if let Some(seed) = seed {
            self.seeds.lock().push((id, seed));
            self.connect(id, seed);
        }
    }

    pub(super) fn detach(&self, id: NodeId) {
        self.live_nodes.lock().remove(&id);
    }

    pub(super) fn traffic(&self) -> Traffic {
        *self.traffic.lock()
    }

    /// Opens a session, or keeps it open.
    fn connect(&self, one: NodeId, other: NodeId) {
        let [Some(first), Some(second)] = [one, other].map(|id| self.live_nodes.lock().get(&id).cloned())
        else {
            return;
        };
        let mut sessions = self.sessions.lock();
        let mut is_new = true;
        for (from, to) in [(one, other), (other, one)] {
            let peers = sessions.entry(from).or_default();
            let channel = peers.remove(&to).map(|session| session.channel);
            is_new &= channel.is_none();
            peers.insert(to, Session { needed_at: Instant::now(), channel: channel.unwrap_or_default() });
        }
        drop(sessions);
        if is_new {
            first.greet(other);
            second.greet(one);
        }
    }

    /// Opens and closes sessions forever.
    pub(super) async fn maintain_sessions(self: Arc<Self>) {
        let (mut versions, mut swept_at) = (BTreeMap::new(), Instant::now());
        loop {
            sleep(DIAL_TIME).await;
            let mut needed = std::mem::take(&mut *self.dials.lock());
            if swept_at.elapsed() >= SESSION_IDLE_TIMEOUT / 4 {
                (versions, swept_at) = (BTreeMap::new(), Instant::now());
                needed.extend(&*self.seeds.lock());
                self.sessions.lock().values_mut().for_each(|peers| {
                    peers.retain(|_, session| session.needed_at.elapsed() < SESSION_IDLE_TIMEOUT)
                });
            }
            for (id, map) in &*self.live_nodes.lock() {
                let version = map.directory().version();
                if versions.insert(*id, version) != Some(version) {
                    let snapshot = map.directory().snapshot();
                    let others = snapshot.nodes().map(|record| record.id).filter(|other| other != id);
                    let is_small = snapshot.nodes().len() <= FULL_MESH_MAX;
                    let peers = if is_small { others.collect() } else { neighbours(*id, others) };
                    needed.extend(peers.into_iter().map(|peer| (*id, peer)));
                }
            }
            needed.into_iter().for_each(|(one, other)| self.connect(one, other));
        }
    }

    /// Delivers messages forever.
    pub(super) async fn deliver(self: Arc<Self>) {
        loop {
            let next = self.queue.lock().pop_front();
            let Some(message) = next else {
                self.queued.notified().await;
                continue;
            };
            sleep_until(message.arrives_at).await;
            let map = self.live_nodes.lock().get(&message.to).cloned();
            if let Some(map) = map {
                map.received(message.from, message.bytes);
            }
        }
    }
}

// === impl Link ===

impl Carrier for Link {
    fn send(&self, to: NodeId, bytes: Bytes) {
        let mut sessions = self.network.sessions.lock();
        let Some(session) = sessions.get_mut(&self.from).and_then(|peers| peers.get_mut(&to)) else { return };
        let bytes = session.channel.carry(bytes, &mut self.network.traffic.lock());
        let arrives_at = Instant::now() + DELAY;
        self.network.queue.lock().push_back(Message { arrives_at, from: self.from, to, bytes });
        self.network.queued.notify_one();
    }

    fn send_to_any(&self, preferred: NodeId, bytes: Bytes) {
        let nearest = self
            .network
            .sessions
            .lock()
            .get(&self.from)
            .and_then(|peers| peers.range(preferred..).chain(peers).next().map(|(peer, _)| *peer));
        self.send(nearest.unwrap_or(preferred), bytes);
    }

    fn reaches(&self, peer: NodeId) -> bool {
        self.network.sessions.lock().get(&self.from).is_some_and(|peers| peers.contains_key(&peer))
    }

    fn dial(&self, peer: NodeId) {
        self.network.dials.lock().push((self.from, peer));
    }
}
