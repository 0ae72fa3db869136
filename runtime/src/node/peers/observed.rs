//! Nodes tell each other from which address they get the other's packets. Behind a NAT, that is the address
//! of the router.
//!
//! An observed address is in no record: a dial that `punch` has not prepared would spoil the hole.

use std::net::IpAddr;
use std::{cmp::Reverse, collections::BTreeMap, convert::Infallible, future::pending, time::Duration};

use qmesh_discovery::NodeRecord;
use qmesh_transport::Address;
use tokio::time::sleep;

use crate::{
    events::MeshEvent,
    node::{NodeInner, Peer},
    wire::{control, link::Link, messages::control::Kind},
};

/// How often a node looks whether the packets of a peer come from another address.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum observed addresses used per node. Addresses that the most peers report are preferred.
pub(super) const OBSERVED_MAX: usize = 4;

/// Tells the peer its address, and each later one.
pub(super) async fn report(node: &NodeInner, link: &Link) -> Infallible {
    let (id, mut told) = (link.session().peer().id(), None);
    while let Some(address) = observed_on(link) {
        node.parts.peer_store.note_observed(id, &address);
        if told.as_ref() != Some(&address) {
            control::send(&link.control, Kind::Observed(address.to_string()));
            told = Some(address);
        }
        sleep(CHECK_INTERVAL).await;
    }
    pending().await
}

fn observed_on(link: &Link) -> Option<Address> {
    Some(link.session().remote_address()).filter(is_punchable)
}

/// Whether this is the UDP port of another host. Only QUIC dials from the port on which it listens.
pub(super) fn is_punchable(address: &Address) -> bool {
    let ip = address.socket().filter(|socket| socket.port() != 0).map(|socket| socket.ip().to_canonical());
    let is_routed = |ip| match ip {
        IpAddr::V4(ip) => !ip.is_link_local() && !ip.is_broadcast(),
        IpAddr::V6(ip) => !ip.is_unicast_link_local(),
    };
    matches!(address, Address::Quic { .. })
        && ip.is_some_and(|ip| {
            is_routed(ip) && !ip.is_loopback() && !ip.is_unspecified() && !ip.is_multicast()
        })
}

/// Whether a node is seen elsewhere than it announces. A host name may stand for any address.
fn is_translated(observed: &Address, announced: &[Address]) -> bool {
    !announced.contains(observed) && announced.iter().any(|address| address.socket().is_some())
}

impl NodeInner {
    /// Takes the address at which a peer sees this node.
    pub(super) fn hear_observed(&self, peer: &Peer, text: &str) {
        let Some(address) = text.parse().ok().filter(is_punchable) else { return };
        if is_translated(&address, &self.addresses()) && !self.observed_addresses().contains(&address) {
            let event =
                || MeshEvent::AddressObserved { peer: self.name_of(peer.id()), address: address.to_string() };
            self.events().tell_at(&self.events().sessions, event);
            // Attempts that failed without this address say nothing of the next one.
            self.peers_by_id().iter().for_each(|other| other.nat.reset_backoff());
        }
        *peer.nat.observed.lock() = Some(address);
    }

    /// Where the connected peers see this node: first the address that most of them name.
    pub(super) fn observed_addresses(&self) -> Vec<Address> {
        let mut counts = BTreeMap::<Address, usize>::new();
        let connected = self.peers_by_id().into_iter().filter(|peer| peer.is_connected());
        for address in connected.filter_map(|peer| peer.nat.observed.lock().clone()) {
            *counts.entry(address).or_default() += 1;
        }
        let mut counts = Vec::from_iter(counts);
        counts.sort_by_key(|(_, count)| Reverse(*count));
        counts.into_iter().take(OBSERVED_MAX).map(|(address, _)| address).collect()
    }

    /// Where a node is seen, apart from the addresses that it announces.
    pub(crate) fn translated_addresses(&self, record: &NodeRecord, link: Option<&Link>) -> Vec<String> {
        let own = if record.id == self.id() { self.observed_addresses() } else { Vec::new() };
        let observed = own.into_iter().chain(link.and_then(observed_on));
        observed.filter(|seen| is_translated(seen, &record.addresses)).map(|seen| seen.to_string()).collect()
    }
}
