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

/// Maximum peers that are remembered as being on other hosts. The one with the oldest session is evicted.
const DISTANT_PEERS_MAX: usize = 4096;
/// The metadata services of clouds that are not link-local.
const METADATA_SERVICES: [IpAddr; 3] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
];

/// What sessions have shown about the hosts of peers.
#[derive(Debug, Default)]
pub(crate) struct Localities {
    distant: Mutex<VecDeque<NodeId>>,
    /// Whether any session has used another address than a loopback one.
    has_left_loopback: AtomicBool,
}

/// The host of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Locality {
    /// Its record has a Unix socket of this host, or the whole mesh is on loopback.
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
        let peer = peer.map_or(Locality::Unknown, |peer| self.of(snapshot, peer));
        let guard = Guard { peer, address, own };
        move |ip| guard.allows(ip, is_of_this_host)
    }

    fn of(&self, snapshot: &Snapshot, peer: NodeId) -> Locality {
        let announced = snapshot.node(peer).map(|record| &record.addresses);
        let is_all_loopback = || {
            !self.has_left_loopback.load(Relaxed)
                && !snapshot.nodes().flat_map(|record| &record.addresses).any(leaves_loopback)
        };
        if announced
            .is_some_and(|all| all.iter().any(|it| matches!(it, Address::Unix(_))) || is_all_loopback())
        {
            Locality::Here
        } else if self.distant.lock().contains(&peer) {
            Locality::Elsewhere
        } else {
            Locality::Unknown
        }
    }

    /// Records the remote address of a new session.
    pub(super) fn record_session(&self, peer: NodeId, remote: &Address) {
        self.has_left_loopback.fetch_or(leaves_loopback(remote), Relaxed);
        let Some(ip) = remote.socket().map(|socket| socket.ip().to_canonical()) else { return };
        let is_distant = !ip.is_loopback() && !is_of_this_host(ip);
        let mut distant = self.distant.lock();
        distant.retain(|known| *known != peer);
        if is_distant {
            distant.truncate(DISTANT_PEERS_MAX - 1);
            distant.push_front(peer);
        }
    }
}

impl Guard {
    /// QUIC and TCP send only a TLS handshake, whereas a WebSocket requests a path of the peer's choice.
    fn allows(&self, ip: IpAddr, is_of_this_host: fn(IpAddr) -> bool) -> bool {
        let is_web = |address: &Address| matches!(address, Address::Ws { .. } | Address::Wss { .. });
        let mut own = self.own.iter();
        if ip.is_unspecified() || ip.is_multicast() || ip == Ipv4Addr::BROADCAST {
            return false;
        }
        if is_link_local(ip) || METADATA_SERVICES.contains(&ip) {
            let is_on_link = own.filter_map(Address::listening_socket).any(|it| is_link_local(it.ip()));
            return !is_web(&self.address) && (is_on_link || self.peer == Locality::Here);
        }
        match self.peer {
            Locality::Unknown if ip.is_loopback() && is_web(&self.address) => {
                own.any(|own| is_web(own) && own.is_loopback())
            }
            Locality::Elsewhere if ip.is_loopback() => false,
            // The two nodes may share a reverse proxy on this host.
            Locality::Elsewhere if matches!(self.address, Address::Ws { .. }) && is_of_this_host(ip) => {
                own.any(|own| own.host_and_port() == self.address.host_and_port())
            }
            _ => true,
        }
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

    #[test]
    fn local_addresses_are_only_for_local_peers() {
        const ROUTED: &str = "quic://192.0.2.1:1";
        for (own, announced, here_unknown_elsewhere) in [
            (ROUTED, "ws://192.0.2.2/a", [true, true, true]),
            (ROUTED, "quic://127.0.0.1:2", [true, true, false]),
            (ROUTED, "tcp://[::1]:2", [true, true, false]),
            (ROUTED, "wss://127.0.0.9/a", [true, false, false]),
            ("ws://127.0.0.1:1/", "ws://127.0.0.1/a", [true, true, false]),
            (ROUTED, "ws://192.0.2.1/a", [true, true, false]),
            ("ws://192.0.2.1/b", "ws://192.0.2.1/a", [true, true, true]),
            (ROUTED, "tcp://0.0.0.0:2", [false; 3]),
            (ROUTED, "quic://224.0.0.1:2", [false; 3]),
            (ROUTED, "tcp://[fe80::2]:2", [true, false, false]),
            (ROUTED, "ws://[fd00:ec2::254]/a", [false; 3]),
            ("quic://169.254.0.1:1", "quic://169.254.0.2:1", [true; 3]),
            ("quic://169.254.0.1:1", "ws://169.254.0.2/a", [false; 3]),
        ] {
            let allowed = [Locality::Here, Locality::Unknown, Locality::Elsewhere].map(|peer| {
                let guard =
                    Guard { peer, address: announced.parse().unwrap(), own: vec![own.parse().unwrap()] };
                guard.allows(guard.address.socket().unwrap().ip(), |ip| ip == Ipv4Addr::new(192, 0, 2, 1))
            });
            assert_eq!(allowed, here_unknown_elsewhere, "{announced} at {own}");
        }
    }
}
