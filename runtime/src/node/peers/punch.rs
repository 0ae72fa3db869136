//! Hole punching: two nodes that cannot dial each other coordinate their dials through other members.
//!
//! ```text
//! initiator                                 peer
//!   |--- Ask, with its observed addresses --->|  opens its own NAT, with a packet that expires just past it
//!   |<-- Ready, with its observed addresses --|
//!   |=== dials, which opens its own NAT =====>|
//!   |--- Dialling --------------------------->|
//!   |<== dials too, if no session has come ===|  for a peer behind several NATs, or with random ports
//! ```

use std::{future::pending, pin::pin, sync::Arc, time::Duration};

use qmesh_discovery::FULL_MESH_MAX;
use qmesh_transport::{Address, NodeId};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    node::{
        NodeInner, Peer,
        peers::{
            attempts::Dialled,
            dial::DialProblem,
            hello::GreetedSession,
            observed::{OBSERVED_MAX, is_punchable},
        },
    },
    task,
    wire::{
        control,
        link::Link,
        messages::{Rendezvous, Step, control::Kind},
        path_kind::PathKind,
    },
};

/// How long a dial may be pending before hole punching starts. If the dial fails sooner, hole punching starts
/// at once, and is given this long before the failure is reported.
const PUNCH_DELAY: Duration = Duration::from_secs(1);
/// After the rendezvous, the responder waits this long before it dials, so that the initiator dials first.
const HEAD_START: Duration = Duration::from_millis(500);
/// Maximum members that forward a rendezvous message before it is dropped. In a full mesh, the limit is 2.
const HOPS_MAX: u32 = 8;
/// Maximum addresses of a peer tried in one attempt.
const CANDIDATES_MAX: usize = 12;
/// Maximum size of the signature of a rendezvous message. A message with a larger one is dropped.
const SIGNATURE_BYTES_MAX: usize = 1024;

type DialResult = Dialled<GreetedSession, DialProblem>;

/// Dials a peer, and starts hole punching if the peer does not respond. A session that results from hole
/// punching is not returned, but passed to the peer's connection loop like an incoming session.
pub(super) async fn dial(node: &NodeInner, peer: &Peer, addresses: Vec<Address>) -> DialResult {
    let mut dialling = pin!(node.dial(addresses, Some(peer.id())));
    let Ok(dialled) = timeout(PUNCH_DELAY, &mut dialling).await else {
        start_attempt(node, peer);
        return dialling.await;
    };
    let is_refused =
        dialled.failed.iter().any(|failed| matches!(failed.error, Some(DialProblem::Refused(_))));
    if dialled.session.is_none() && !is_refused && start_attempt(node, peer) {
        sleep(PUNCH_DELAY).await;
    }
    dialled
}

/// Retries hole punching for as long as the session is relayed.
pub(super) async fn while_relayed(node: &NodeInner, peer: &Peer, link: &Link) -> ! {
    if link.rank().path != PathKind::Relay {
        pending::<!>().await;
    }
    loop {
        start_attempt(node, peer);
        sleep(PUNCH_DELAY).await;
    }
}

/// Starts a hole punching attempt, if one is due. Returns whether an attempt was started.
fn start_attempt(node: &NodeInner, peer: &Peer) -> bool {
    let (mut backoff, now) = (peer.nat.backoff.lock(), Instant::now());
    let is_on_other_host = |link: &Arc<Link>| {
        let address = link.session().remote_address();
        address.host_and_port().is_some() && !address.is_loopback()
    };
    if !backoff.is_due(now) || node.is_draining() || !node.links().iter().any(is_on_other_host) {
        return false;
    }
    backoff.record_attempt(now);
    drop(backoff);
    peer.nat.ready.start(now);
    send(node, peer.id(), Step::Ask, &node.observed_addresses());
    true
}

fn send(node: &NodeInner, to: NodeId, step: Step, observed: &[Address]) {
    // Send through all members except the peer itself, which may have lost its side of a direct session.
    flood(node, &signed(node, to, step, observed), to);
}

fn signed(node: &NodeInner, to: NodeId, step: Step, observed: &[Address]) -> Rendezvous {
    let message = Rendezvous {
        from: node.id().as_bytes().to_vec(),
        to: to.as_bytes().to_vec(),
        step: step.into(),
        addresses: observed.iter().map(Address::to_string).collect(),
        number: node.random().next(),
        hops: if node.snapshot().nodes().len() <= FULL_MESH_MAX { 2 } else { HOPS_MAX },
        signature: Vec::new(),
    };
    Rendezvous { signature: node.current_credentials().sign(&message.signed_bytes()), ..message }
}

/// Sends a message to all connected peers other than `except`.
fn flood(node: &NodeInner, message: &Rendezvous, except: NodeId) {
    for link in node.links().iter().filter(|link| link.session().peer().id() != except) {
        send_on(link, message);
    }
}

/// Sends a message, unless the control channel is full. Dropping it is harmless, because the next attempt
/// sends a new one.
fn send_on(link: &Link, message: &Rendezvous) {
    if !link.control.is_full() {
        control::send(&link.control, Kind::Rendezvous(message.clone()));
    }
}

impl NodeInner {
    /// Handles a message that the peer `via` has sent or forwarded.
    pub(super) fn handle_rendezvous(self: &Arc<Self>, via: NodeId, mut message: Rendezvous) {
        let id = |bytes: &[u8]| bytes.try_into().ok().map(NodeId::from_bytes);
        let (Some(from), Some(to)) = (id(&message.from), id(&message.to)) else { return };
        if from == self.id()
            || message.signature.len() > SIGNATURE_BYTES_MAX
            || !self.rendezvous.admit(message.number, Instant::now())
        {
            return;
        }
        let observed = message.addresses.iter().take(OBSERVED_MAX).filter_map(|text| text.parse().ok());
        let observed: Vec<_> = observed.filter(is_punchable).collect();
        if to == self.id() {
            if self.is_authentic(from, &message) {
                return self.handle_step(from, message.step(), observed);
            }
            return tracing::debug!(target: "qmesh::runtime", %from, %via, "a rendezvous has no valid signature");
        }
        message.addresses = observed.iter().map(Address::to_string).collect();
        message.hops = message.hops.min(HOPS_MAX).saturating_sub(1);
        match self.known_peer(to).and_then(|peer| peer.current()) {
            Some(link) => send_on(&link, &message),
            None if message.hops > 0 => flood(self, &message, via),
            None => {}
        }
    }

    /// Whether `from` has signed the message.
    fn is_authentic(&self, from: NodeId, message: &Rendezvous) -> bool {
        let sender = self.gopher_map().identity_of(from);
        sender.is_some_and(|sender| sender.verify_signature(&message.signed_bytes(), &message.signature))
    }

    fn handle_step(self: &Arc<Self>, from: NodeId, step: Step, mut addresses: Vec<Address>) {
        let snapshot = self.snapshot();
        let Some(record) = snapshot.node(from).filter(|_| !self.is_draining()) else { return };
        let peer = self.peer(from);
        // Withhold this node's observed addresses from a peer that sent no observed addresses. This node
        // cannot open its NAT for such a peer, so the peer must not send packets to this node yet.
        let own = if addresses.is_empty() { Vec::new() } else { self.observed_addresses() };
        let mut announced = peer.paths.lock().order(&record.addresses, Instant::now());
        announced.retain(|address| !addresses.contains(address));
        addresses.extend(announced);
        addresses.truncate(CANDIDATES_MAX);
        match step {
            Step::Ask => {
                peer.nat.backoff.lock().record_attempt(Instant::now());
                let sockets = self.sockets();
                let ports = addresses.iter().filter(|address| is_punchable(address));
                ports.filter_map(Address::socket).for_each(|port| sockets.punch(port));
                peer.nat.dial_notice.start(Instant::now());
                send(self, from, Step::Ready, &own);
            }
            Step::Ready if peer.nat.ready.finish(Instant::now()) => {
                self.dial_through_hole(peer, addresses, Duration::ZERO);
                send(self, from, Step::Dialling, &own);
            }
            Step::Dialling if peer.nat.dial_notice.finish(Instant::now()) => {
                self.dial_through_hole(peer, addresses, HEAD_START);
            }
            Step::Ready | Step::Dialling | Step::Unspecified => {}
        }
    }

    /// Dials the peer after `delay`, in a background task. Does nothing if such a dial to this peer is
    /// already running.
    fn dial_through_hole(self: &Arc<Self>, peer: Arc<Peer>, addresses: Vec<Address>, delay: Duration) {
        let Ok(guard) = Arc::clone(&peer.nat.dialling).try_lock_owned() else { return };
        let node = Arc::clone(self);
        task::spawn_in(self.tasks(), async move {
            let _guard = guard;
            sleep(delay).await;
            if node.direct_link(peer.id()).is_some() {
                return;
            }
            let Dialled { session, failed } =
                node.dial_unless(addresses, Some(peer.id()), Some(peer.id()), Self::is_redundant).await;
            match session {
                Some(greeted) => node.adopt_session(greeted).await,
                None => {
                    tracing::debug!(
                        target: "qmesh::runtime", peer = %peer.id(), missed = ?failed,
                        "hole punching failed"
                    )
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Authority, Identity, MemoryNetwork, Node};

    #[tokio::test(start_paused = true)]
    async fn only_signed_steps_in_their_order_are_obeyed() {
        let (network, authority) = (MemoryNetwork::new(1), Authority::ephemeral("home").unwrap());
        let start = async |name| {
            let identity = Identity::issued_by(&authority);
            Node::builder(name)
                .identity(identity)
                .memory(&network)
                .seed(Address::memory("a"))
                .start()
                .await
                .unwrap()
        };
        let nodes = [start("a").await, start("b").await, start("c").await];
        let [node, sender, other] = nodes.each_ref().map(Node::inner);
        while node.snapshot().nodes().len() < 3 {
            sleep(PUNCH_DELAY).await;
        }
        let peer = node.peer(sender.id());
        let message = |step| signed(sender, node.id(), step, &[]);
        let dials_after = |messages: &[Rendezvous]| {
            messages.iter().for_each(|message| node.handle_rendezvous(other.id(), message.clone()));
            peer.nat.dialling.try_lock().is_err()
        };
        assert!(!dials_after(&[message(Step::Ready), message(Step::Dialling)]), "nobody has asked");
        for invalid in [
            Rendezvous { signature: Vec::new(), ..message(Step::Ask) },
            Rendezvous { addresses: vec!["memory://c".to_owned()], ..message(Step::Ask) },
            Rendezvous { from: sender.id().as_bytes().to_vec(), ..signed(other, node.id(), Step::Ask, &[]) },
        ] {
            assert!(!dials_after(&[invalid, message(Step::Dialling)]));
        }
        assert!(dials_after(&[Rendezvous { hops: 1, ..message(Step::Ask) }, message(Step::Dialling)]));
    }
}
