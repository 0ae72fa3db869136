//! Decides whether a peer's announcement may lead this node to its own host or link, where services trust their
//! callers' addresses.

use std::{
    collections::VecDeque,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use parking_lot::Mutex;
use qmesh_discovery::Snapshot;
use qmesh_transport::{Address, NodeId};

use crate::node::interfaces::Interfaces;

/// Maximum peers whose locality is remembered. The one with the oldest session is evicted.
const LOCATED_PEERS_MAX: usize = 4096;
/// The metadata services of clouds that are not link-local.
const METADATA_SERVICES: [IpAddr; 3] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
];

/// What sessions have shown about the hosts of peers.
#[derive(Debug, Default)]
pub(crate) struct Localities {
    peers: Mutex<VecDeque<(NodeId, Locality)>>,
    /// Whether any session has used another address than a loopback one.
    has_left_loopback: AtomicBool,
}

/// The host of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Locality {
    /// It has had a session over a Unix socket, or the whole mesh is on loopback. A socket in its record proves
    /// nothing, because it may be copied from another record.
    Here,
    /// Its last direct session came from another host.
    Elsewhere,
    /// A session from loopback proves nothing, because it may come from a proxy.
    Unknown,
}

/// The facts that decide where one announced address may lead.
struct Guard {
    peer: Locality,
    address: Address,
    /// The addresses that this node announces.
    own: Vec<Address>,
    /// Whether all records and sessions so far have only loopback addresses.
    is_mesh_on_loopback: bool,
}

impl Localities {
    /// Returns the test of the IP addresses that an announcement of `peer` may lead to. `own` are the addresses
    /// that this node announces.
    pub(super) fn filter(
        &self,
        snapshot: &Snapshot,
        peer: Option<NodeId>,
        address: Address,
        own: Vec<Address>,
    ) -> impl Fn(IpAddr) -> bool + use<> {
        let is_mesh_on_loopback = !self.has_left_loopback.load(Relaxed)
            && !snapshot.nodes().flat_map(|record| &record.addresses).any(leaves_loopback);
        let peer = match peer {
            Some(peer) if is_mesh_on_loopback && snapshot.node(peer).is_some() => Locality::Here,
            Some(peer) => self.of(peer),
            None => Locality::Unknown,
        };
        let guard = Guard { peer, address, own, is_mesh_on_loopback };
        move |ip| guard.allows(ip, is_of_this_host)
    }

    fn of(&self, peer: NodeId) -> Locality {
        self.peers.lock().iter().find(|(id, _)| *id == peer).map_or(Locality::Unknown, |(_, it)| *it)
    }

    /// Records the remote address of a new session.
    pub(super) fn record_session(&self, peer: NodeId, remote: &Address) {
        self.has_left_loopback.fetch_or(leaves_loopback(remote), Relaxed);
        let locality = match remote.socket().map(|socket| socket.ip().to_canonical()) {
            None if matches!(remote, Address::Unix(_)) => Locality::Here,
            Some(ip) if !ip.is_loopback() && !is_of_this_host(ip) => Locality::Elsewhere,
            // The peer may have moved to this host.
            Some(_) if self.of(peer) == Locality::Elsewhere => Locality::Unknown,
            _ => return,
        };
        let mut peers = self.peers.lock();
        peers.retain(|(id, _)| *id != peer);
        peers.truncate(LOCATED_PEERS_MAX - 1);
        peers.push_front((peer, locality));
    }
}

impl Guard {
    /// QUIC and TCP send only a TLS handshake, whereas a WebSocket requests a path of the peer's choice.
    fn allows(&self, ip: IpAddr, is_of_this_host: fn(IpAddr) -> bool) -> bool {
        let is_web = |address: &Address| web_parts(address).is_some();
        let mut own = self.own.iter();
        if ip.is_unspecified() || ip.is_multicast() || ip == Ipv4Addr::BROADCAST {
            return false;
        }
        if is_link_local(ip) || METADATA_SERVICES.contains(&ip) {
            let is_on_link = own.filter_map(Address::listening_socket).any(|it| is_link_local(it.ip()));
            return !is_web(&self.address) && (is_on_link || self.peer == Locality::Here);
        }
        match (self.peer, &self.address) {
            (Locality::Here, _) => true,
            (Locality::Elsewhere, _) if ip.is_loopback() => false,
            (_, address) if ip.is_loopback() && is_web(address) => own.any(|own| self.is_beside(own, ip)),
            (_, Address::Ws { .. }) if is_of_this_host(ip) => own.any(|own| self.is_beside(own, ip)),
            _ => true,
        }
    }

    /// Whether one of this node's own addresses justifies a WebSocket request to `ip`, which is of this host.
    fn is_beside(&self, own: &Address, ip: IpAddr) -> bool {
        let (Some((host, port, path)), Some((own_host, own_port, own_path))) =
            (web_parts(&self.address), web_parts(own))
        else {
            return false;
        };
        // Containers on the host's network share no Unix socket, and a restarted node has no records yet.
        let may_be_here = self.peer == Locality::Unknown && (!ip.is_loopback() || self.is_mesh_on_loopback);
        // With the same port, the two nodes share a reverse proxy. At any other, the peer must not choose the path.
        host == own_host && (port == own_port || (may_be_here && path == own_path))
    }
}

/// The host, port and path of a WebSocket address.
fn web_parts(address: &Address) -> Option<(&str, u16, &str)> {
    match address {
        Address::Ws { host, port, path } | Address::Wss { host, port, path } => Some((host, *port, path)),
        _ => None,
    }
}

fn leaves_loopback(address: &Address) -> bool {
    address.host_and_port().is_some() && !address.is_loopback()
}

const fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

fn is_of_this_host(ip: IpAddr) -> bool {
    Interfaces::list().is_ok_and(|interfaces| interfaces.has(&Address::tcp((ip, 0).into())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allows(peer: Locality, own: &str, announced: &str, is_mesh_on_loopback: bool) -> bool {
        let (address, own) = (announced.parse().unwrap(), vec![own.parse().unwrap()]);
        let guard = Guard { peer, address, own, is_mesh_on_loopback };
        guard.allows(guard.address.socket().unwrap().ip(), |ip| ip == Ipv4Addr::new(192, 0, 2, 1))
    }

    #[test]
    fn only_a_session_over_a_unix_socket_shows_that_a_peer_is_here() {
        let (localities, peer) = (Localities::default(), NodeId::from_bytes([1; 16]));
        for (remote, expected) in [
            ("tcp://127.0.0.1:1", Locality::Unknown),
            ("unix:///run/a.sock", Locality::Here),
            ("tcp://127.0.0.1:1", Locality::Here),
            ("tcp://203.0.113.77:1", Locality::Elsewhere),
            ("tcp://127.0.0.1:1", Locality::Unknown),
        ] {
            localities.record_session(peer, &remote.parse().unwrap());
            assert_eq!(localities.of(peer), expected, "{remote}");
        }
    }

    #[test]
    fn a_restarted_node_on_loopback_requests_only_its_own_path() {
        let allowed = ["ws://127.0.0.1:2/a", "ws://127.0.0.1:2/b"]
            .map(|stored| allows(Locality::Unknown, "ws://127.0.0.1:1/a", stored, true));
        assert_eq!(allowed, [true, false]);
    }

    #[test]
    fn local_addresses_are_only_for_local_peers() {
        const ROUTED: &str = "quic://192.0.2.1:1";
        for (own, announced, here_unknown_elsewhere) in [
            (ROUTED, "ws://192.0.2.2/a", [true, true, true]),
            (ROUTED, "quic://127.0.0.1:2", [true, true, false]),
            (ROUTED, "tcp://[::1]:2", [true, true, false]),
            (ROUTED, "wss://127.0.0.9/a", [true, false, false]),
            ("ws://127.0.0.1:1/", "ws://127.0.0.1:2/", [true, false, false]),
            ("ws://127.0.0.1:1/", "ws://127.0.0.1:1/a", [true, true, false]),
            (ROUTED, "ws://192.0.2.1/a", [true, false, false]),
            ("ws://192.0.2.1:1/b", "ws://192.0.2.1:2/a", [true, false, false]),
            ("ws://192.0.2.1:1/a", "ws://192.0.2.1:2/a", [true, true, false]),
            ("ws://192.0.2.1/b", "ws://192.0.2.1/a", [true, true, true]),
            (ROUTED, "tcp://0.0.0.0:2", [false; 3]),
            (ROUTED, "quic://224.0.0.1:2", [false; 3]),
            (ROUTED, "tcp://[fe80::2]:2", [true, false, false]),
            (ROUTED, "ws://[fd00:ec2::254]/a", [false; 3]),
            ("quic://169.254.0.1:1", "quic://169.254.0.2:1", [true; 3]),
            ("quic://169.254.0.1:1", "ws://169.254.0.2/a", [false; 3]),
        ] {
            let allowed = [Locality::Here, Locality::Unknown, Locality::Elsewhere]
                .map(|peer| allows(peer, own, announced, false));
            assert_eq!(allowed, here_unknown_elsewhere, "{announced} at {own}");
        }
    }
}
