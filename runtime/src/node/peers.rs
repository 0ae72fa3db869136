//! The peer loop, which maintains one connection per peer. It starts and stops connection actors in response
//! to the directory and to incoming sessions.

pub(crate) mod accept;
pub(crate) mod admissions;
pub(crate) mod alone;
mod arrivals;
pub(crate) mod attempts;
pub(crate) mod connection;
pub(crate) mod control_channel;
pub(crate) mod dial;
pub(crate) mod ends;
pub(crate) mod gossip;
pub(crate) mod guest;
pub(crate) mod handshakes;
pub(crate) mod hello;
mod idle;
pub(crate) mod known;
pub(crate) mod listener;
pub(crate) mod locality;
pub(crate) mod nat;
mod observed;
pub(crate) mod path_upgrade;
pub(crate) mod paths;
pub(crate) mod peer;
pub(crate) mod peer_store;
pub(crate) mod proof;
mod punch;
pub(crate) mod redial;
pub(crate) mod relay;
pub(crate) mod seeds;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use dashmap::DashMap;
use qmesh_discovery::{Change, NodeState};
use qmesh_transport::{CloseCode, NodeId};
use tokio::{sync::mpsc, time::MissedTickBehavior};

use crate::{
    events::{self, MeshEvent},
    node::{NodeInner, Peer, ROOT, peers::hello::GreetedSession},
    supervisor::{ActorKind, ChildSpec, SupervisorRef, looper},
    wire::link::Link,
};

/// Events for the peer loop. Its queue is bounded: a sender that finds it full tries again later.
#[derive(Debug)]
pub(crate) enum PeerEvent {
    /// A session with this peer is needed: for a call, for gossip, or to keep the mesh fully connected.
    SessionRequested(NodeId),
    /// A new session has completed its hello exchange: a peer dialled this node, or this node dialled a seed.
    SessionGreeted(GreetedSession),
    /// The peer's connection can be removed: the peer has left, or has long been absent from the directory.
    Unused(NodeId),
    /// The session was closed because neither node needs it.
    ClosedIdle(NodeId),
}

/// Capacity of the peer loop's queue. When it is full, events are dropped and their senders retry.
pub(crate) const EVENTS: usize = 1024;
/// Interval between checks for members without a session.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The nodes that this node knows, with and without a session.
#[derive(Debug, Default)]
pub(crate) struct Peers(DashMap<NodeId, Arc<Peer>>);

impl Peers {
    /// Closes the sessions that are still queued for their peers' connection loops, after the node has
    /// stopped.
    pub(super) fn close_waiting_sessions(&self) {
        for peer in &self.0 {
            peer.close_waiting_sessions();
        }
    }
}

impl NodeInner {
    pub(crate) fn peer(&self, id: NodeId) -> Arc<Peer> {
        if let Some(peer) = self.peers.0.get(&id) {
            return Arc::clone(&peer);
        }
        Arc::clone(&self.peers.0.entry(id).or_insert_with(|| Arc::new(Peer::new(id))))
    }

    pub(crate) fn known_peer(&self, id: NodeId) -> Option<Arc<Peer>> {
        self.peers.0.get(&id).map(|peer| Arc::clone(&peer))
    }

    /// Removes the peers that are not in the directory and have no session.
    pub(crate) fn remove_unused_peers(&self) {
        let snapshot = self.snapshot();
        self.peers.0.retain(|id, peer| snapshot.node(*id).is_some() || peer.is_in_use());
    }

    /// Sends an event to the peer loop. False if its queue is full.
    pub(crate) fn send_peer_event(&self, event: PeerEvent) -> bool {
        self.parts.peer_events.try_send(event).is_ok()
    }

    /// Passes a new session to its peer's connection loop, which *adopts* it: uses it, or closes it as a
    /// duplicate.
    pub(crate) async fn adopt_session(&self, greeted: GreetedSession) {
        // Ignore the error: the peer loop has stopped with the node, and the session is dropped.
        drop(self.parts.peer_events.send(PeerEvent::SessionGreeted(greeted)).await);
    }

    /// The current sessions, by peer.
    pub(crate) fn links(&self) -> Vec<Arc<Link>> {
        self.peers_by_id().iter().filter_map(|peer| peer.current()).collect()
    }

    /// All sessions with peers, including replaced ones.
    pub(super) fn all_links(&self) -> Vec<Arc<Link>> {
        self.peers_by_id().iter().flat_map(|peer| peer.links()).collect()
    }

    fn peers_by_id(&self) -> Vec<Arc<Peer>> {
        let mut peers: Vec<_> = self.peers.0.iter().map(|peer| Arc::clone(&peer)).collect();
        peers.sort_by_key(|peer| peer.id());
        peers
    }
}

pub(crate) async fn run(
    node: Arc<NodeInner>,
    events: Arc<tokio::sync::Mutex<mpsc::Receiver<PeerEvent>>>,
    watch: Arc<tokio::sync::Mutex<qmesh_discovery::Watch>>,
) -> Result<(), String> {
    let mut events = events.lock().await;
    let mut watch = watch.lock().await;
    let mut sweep = tokio::time::interval(SWEEP_INTERVAL);
    sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            changes = watch.next() => {
                for change in changes {
                    if change.record().id != node.id() {
                        apply_change(&node, change);
                    }
                }
                // Only the node with the lower id dials now. The other node dials in its next sweep if there
                // is still no session.
                node.update_persistent_peers(|peer| node.id() < peer);
                node.notify_change();
            }
            _ = sweep.tick() => {
                node.update_persistent_peers(|_any| true);
                node.remove_unused_peers();
            }
            event = events.recv() => match event {
                Some(event) => handle_event(&node, event).await,
                None => return Ok(()),
            },
        }
    }
}

async fn handle_event(node: &Arc<NodeInner>, event: PeerEvent) {
    match event {
        PeerEvent::SessionRequested(id) => {
            let peer = node.peer(id);
            match node.snapshot().node(id) {
                Some(record) => {
                    start_connection(node, &peer, &record.name).await;
                    // Repeat the request, because a connection loop that was stopped in the meantime has
                    // dropped it.
                    peer.repeat_request();
                }
                // The peer is not in the directory, so its addresses are unknown.
                None => peer.clear_request(),
            }
        }
        PeerEvent::SessionGreeted(greeted) => {
            let peer = node.peer(greeted.link.session().peer().id());
            start_connection(node, &peer, &greeted.name).await;
            if let Err(error) = peer.adoptions.try_send(Box::new(greeted)) {
                let link = error.into_inner().link;
                link.close(CloseCode::LIMIT, "too many new sessions with one node at a time");
            }
        }
        PeerEvent::Unused(id) => {
            let peer = node.peer(id);
            if node.snapshot().node(id).is_none() && is_idle(node, &peer) {
                node.peers.0.remove(&id);
                stop_connection(node, &peer).await;
            }
        }
        PeerEvent::ClosedIdle(id) => {
            let peer = node.peer(id);
            if !peer.is_requested() && is_idle(node, &peer) {
                stop_connection(node, &peer).await;
            }
        }
    }
}

/// Whether a peer's connection has neither a session nor channels. Running channels still have to report
/// their results.
fn is_idle(node: &NodeInner, peer: &Peer) -> bool {
    let has_channels = |own: &SupervisorRef| node.tree().has_below(own.path(), ActorKind::Channel);
    peer.current().is_none() && !peer.supervisor.lock().as_ref().is_some_and(has_channels)
}

/// Stops the actor of a connection, if it is running.
async fn stop_connection(node: &NodeInner, peer: &Peer) {
    let supervisor = peer.supervisor.lock().take();
    let name = supervisor.as_ref().and_then(|own| own.path().strip_prefix(ROOT)?.strip_prefix('/'));
    if let Some(name) = name {
        node.supervisor().stop(name).await;
    }
}

/// Starts the actor of the connection, unless it is already running.
async fn start_connection(node: &Arc<NodeInner>, peer: &Arc<Peer>, name: &str) {
    if peer.supervisor.lock().is_some() {
        return;
    }
    let mut child = format!("connection/{name}");
    if node.supervisor().has(&child) {
        // Another node has the same name, so append the id.
        child = format!("{child}~{}", peer.id().short());
    }
    let spec = connection_spec(node, peer, child);
    if let Err(why) = node.supervisor().start(spec).await {
        tracing::error!(target: "qmesh::runtime", peer = %peer.id(), why, "the connection cannot be started");
    }
}

fn connection_spec(node: &Arc<NodeInner>, peer: &Arc<Peer>, name: String) -> ChildSpec {
    let (node, peer) = (Arc::downgrade(node), Arc::clone(peer));
    let child = name.clone();
    let spawn = move |parent: ractor::ActorCell| {
        let (node, peer, child) = (node.clone(), Arc::clone(&peer), child.clone());
        let spawned: futures_util::future::BoxFuture<'static, _> = Box::pin(async move {
            let stopped = || ractor::SpawnErr::StartupFailed("the node has stopped".into());
            let upgraded = node.upgrade().ok_or_else(stopped)?;
            let supervisor = SupervisorRef::below(parent, upgraded.supervisor(), &child).await?;
            *peer.supervisor.lock() = Some(supervisor.clone());
            let executor = upgraded.shards().of(peer.id().as_bytes());
            let probed_peer = Arc::clone(&peer);
            // `looper` creates an actor that runs the connection loop, and creates a new loop on each
            // restart.
            let spawn = looper(executor, move || match node.upgrade() {
                Some(node) => Box::pin(connection::run(node, Arc::clone(&peer))),
                None => Box::pin(std::future::ready(Ok(()))),
            });
            let mut session = ChildSpec::permanent("session".to_owned(), ActorKind::Session, spawn);
            session.probe = Some(Arc::new(move |now| probed_peer.report(now)));
            supervisor.start(session).await.map_err(|why| ractor::SpawnErr::StartupFailed(why.into()))?;
            Ok(supervisor.cell())
        });
        spawned
    };
    ChildSpec::permanent(name, ActorKind::Connection, Box::new(spawn))
}

/// Applies a change of the directory.
fn apply_change(node: &Arc<NodeInner>, change: Change) {
    node.track_deaths(&change);
    node.history().mark_change(&change, node.incarnation());
    node.remember_peer(&change);
    match change {
        Change::Joined(record) => {
            node.events().emit(MeshEvent::Joined {
                peer: record.name.clone(),
                id: record.id.to_string(),
                addresses: events::addresses(&record.addresses),
            });
            let peer = node.peer(record.id);
            peer.has_left.store(false, Relaxed);
            peer.allow_calls();
            // Wake the path upgrade. A session may predate the record, and be waiting for the peer's
            // addresses.
            peer.addresses_changed.notify_one();
        }
        Change::Updated { before, after } => {
            let peer = || after.name.clone();
            if before.incarnation != after.incarnation {
                let incarnation = after.incarnation;
                node.events().emit(MeshEvent::Restarted { peer: peer(), incarnation });
                node.peer(after.id).allow_calls();
            }
            if after.state == NodeState::Draining && before.state != after.state {
                node.events().emit(MeshEvent::Draining { peer: peer() });
            }
            if before.addresses != after.addresses
                && let Some(peer) = node.known_peer(after.id)
            {
                peer.addresses_changed.notify_one();
            }
        }
        Change::Left(record) => {
            node.events().emit(MeshEvent::Left { peer: record.name.clone() });
            if let Some(peer) = node.known_peer(record.id) {
                peer.has_left.store(true, Relaxed);
            }
            // If a session is still up, the connection sends this event when the session has ended.
            node.send_peer_event(PeerEvent::Unused(record.id));
        }
        Change::Died(record) => {
            node.events().emit(MeshEvent::Died { peer: record.name.clone() });
        }
    }
}
