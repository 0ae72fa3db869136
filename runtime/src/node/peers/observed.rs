//! Observed addresses: nodes report to each other the source address of the packets that they receive. Behind
//! a NAT, this is the router's address.
//!
//! Observed addresses are not published in the nodes' records. Other nodes would dial them without
//! coordinating through the `punch` module, and such a dial would break hole punching.

use std::{cmp::Reverse, collections::BTreeMap, future::pending, net::IpAddr, time::Duration};

use qmesh_discovery::NodeRecord;
use qmesh_transport::Address;
use tokio::time::sleep;

use crate::{
    events::MeshEvent,
    node::{NodeInner, Peer},
    wire::{control, link::Link, messages::control::Kind},
};

/// Interval between checks for a change in a peer's source address.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum observed addresses used per node. Addresses that the most peers report are preferred.
pub(super) const OBSERVED_MAX: usize = 4;

/// Reports to the peer the address at which this node sees it, initially and on every change.
pub(super) async fn report(node: &NodeInner, link: &Link) -> ! {
    let (id, mut reported) = (link.session().peer().id(), None);
    while let Some(address) = observed_on(link) {
        node.parts.peer_store.record_observed(id, &address);
        if reported.as_ref() != Some(&address) {
            control::send(&link.control, Kind::Observed(address.to_string()));
            reported = Some(address);
        }
        sleep(CHECK_INTERVAL).await;
    }
    pending().await
}

fn observed_on(link: &Link) -> Option<Address> {
    Some(link.session().remote_address()).filter(is_punchable)
}

/// Whether hole punching can use this address: it must be a QUIC address on another host. Only QUIC dials
/// from its listening port.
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

/// Whether a NAT has translated the address, because it differs from all announced addresses. False if only
/// host names are announced, since they may resolve to any address.
fn is_translated(observed: &Address, announced: &[Address]) -> bool {
    !announced.contains(observed) && announced.iter().any(|address| address.socket().is_some())
}

impl NodeInner {
    /// Records the address at which a peer sees this node.
    pub(super) fn handle_observed(&self, peer: &Peer, text: &str) {
        let Some(address) = text.parse().ok().filter(is_punchable) else { return };
        if is_translated(&address, &self.addresses()) && !self.observed_addresses().contains(&address) {
            let event =
                || MeshEvent::AddressObserved { peer: self.name_of(peer.id()), address: address.to_string() };
            self.events().emit_limited(&self.events().sessions, event);
            // Reset the hole punching backoffs, because an attempt with this new address may succeed where
            // earlier attempts failed.
            self.peers_by_id().iter().for_each(|other| other.nat.reset_backoff());
        }
        *peer.nat.observed.lock() = Some(address);
    }

    /// Returns this node's addresses as seen by connected peers, most frequently reported first.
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

    /// Returns the observed addresses of the node in `record` that differ from the addresses it announces.
    pub(crate) fn translated_addresses(&self, record: &NodeRecord, link: Option<&Link>) -> Vec<String> {
        let own = if record.id == self.id() { self.observed_addresses() } else { Vec::new() };
        let observed = own.into_iter().chain(link.and_then(observed_on));
        observed.filter(|seen| is_translated(seen, &record.addresses)).map(|seen| seen.to_string()).collect()
    }
}
