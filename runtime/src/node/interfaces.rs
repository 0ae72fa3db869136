//! The host's network interfaces that other hosts can reach.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
};

use qmesh_transport::Address;

const HOST_ONLY_PREFIXES: &[&str] = &[
    "bridge10",
    "cni",
    "docker",
    "incusbr",
    "lxcbr",
    "lxdbr",
    "podman",
    "vEthernet (Default Switch",
    "vEthernet (WSL",
    "vboxnet",
    "virbr",
    "vmnet",
];

/// The addresses of the interfaces that are up, without loopback and link-local ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Interfaces(Vec<InterfaceAddress>);

#[derive(Clone, Debug)]
struct InterfaceAddress {
    interface: String,
    ip: IpAddr,
    /// Whether the interface is a tunnel or another link without a local network.
    is_point_to_point: bool,
    has_default_route: bool,
}

impl Interfaces {
    /// Queries the operating system.
    pub(crate) fn list() -> io::Result<Self> {
        let all = if_addrs::get_if_addrs()?.into_iter();
        let usable = all.filter(|one| one.is_oper_up() && !one.is_loopback() && !one.is_link_local());
        let routed = source_of_default_route().ok();
        let addresses = usable.map(|one| InterfaceAddress {
            ip: one.ip(),
            is_point_to_point: one.is_p2p(),
            has_default_route: routed == Some(one.ip()),
            interface: one.name,
        });
        Ok(Self(addresses.collect()))
    }

    /// Returns the address of this host in its local network, which is never a public one. Prefers IPv4, then
    /// any interface but a host-only bridge, then the interface `preferred` or in its place the one with the
    /// default route, then the first interface. On that interface, prefers the `current` address.
    pub(crate) fn private_address(&self, preferred: Option<&str>, current: Option<IpAddr>) -> Option<IpAddr> {
        let mut private = self.0.iter().filter(|one| !one.is_point_to_point && is_private(one.ip));
        let best = private.clone().min_by_key(|one| {
            let is_preferred = Some(one.interface.as_str()) == preferred;
            let is_substitute = preferred.is_some() && one.has_default_route;
            (one.ip.is_ipv6(), is_host_only(&one.interface), !is_preferred, !is_substitute)
        })?;
        let current = private.find(|one| Some(one.ip) == current);
        let kept =
            current.filter(|one| one.interface == best.interface && one.ip.is_ipv4() == best.ip.is_ipv4());
        Some(kept.unwrap_or(best).ip)
    }

    /// Returns the name of the interface that has the IP address of this address.
    pub(crate) fn name_of(&self, address: &Address) -> Option<&str> {
        self.find(address).map(|one| one.interface.as_str())
    }

    /// Returns the addresses at which other hosts reach a wildcard socket, one per IP family that it serves.
    /// The result is empty unless exactly one interface has such addresses.
    pub(crate) fn for_wildcard(&self, wildcard: &Address) -> Vec<Address> {
        let serves_ipv6 = wildcard.socket().is_some_and(|socket| socket.is_ipv6());
        let served = || self.0.iter().filter(|one| serves_ipv6 || one.ip.is_ipv4());
        if served().zip(served().skip(1)).any(|(one, next)| one.interface != next.interface) {
            return Vec::new();
        }
        let firsts = [served().find(|one| one.ip.is_ipv4()), served().find(|one| one.ip.is_ipv6())];
        firsts.into_iter().flatten().map(|one| with_ip(wildcard, one.ip)).collect()
    }

    /// Whether an interface has the IP address of this address.
    pub(crate) fn has(&self, address: &Address) -> bool {
        self.find(address).is_some()
    }

    /// Returns the replacement for an address that the host had in `before` but has lost: the current address
    /// of the same interface, or else a new address that has the default route or is the host's only one.
    pub(crate) fn successor(&self, address: &Address, before: &Self) -> Option<Address> {
        let lost = before.find(address).filter(|_| !self.has(address))?;
        let same_family = || self.0.iter().filter(|one| one.ip.is_ipv4() == lost.ip.is_ipv4());
        // Consider only new addresses: an interface that already existed, such as a bridge, leads to a
        // different network.
        let is_new = |one: &&InterfaceAddress| before.0.iter().all(|old| old.ip != one.ip);
        let outward = || same_family().filter(|one| !is_host_only(&one.interface));
        let new_address = || {
            let is_sole = outward().count() == 1;
            outward().filter(is_new).find(|one| is_sole || one.has_default_route && !one.is_point_to_point)
        };
        same_family()
            .find(|one| one.interface == lost.interface)
            .or_else(new_address)
            .map(|one| with_ip(address, one.ip))
    }

    fn find(&self, address: &Address) -> Option<&InterfaceAddress> {
        let ip = address.socket()?.ip();
        self.0.iter().find(|one| one.ip == ip)
    }
}

/// Asks the OS for its route to an address that is reserved for documentation. This sends no packet.
///
/// # Errors
/// The host has no default route for IPv4.
fn source_of_default_route() -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect((Ipv4Addr::new(198, 51, 100, 1), 9))?;
    Ok(socket.local_addr()?.ip())
}

/// Whether this is the usual name of a bridge to the containers or virtual machines of this host.
fn is_host_only(interface: &str) -> bool {
    // Docker names the bridge of a network after the 12 digits of its id.
    interface.strip_prefix("br-").is_some_and(|id| id.len() == 12)
        || HOST_ONLY_PREFIXES.iter().any(|name| interface.starts_with(name))
}

const fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_private(),
        IpAddr::V6(ip) => ip.is_unique_local(),
    }
}

fn with_ip(address: &Address, ip: IpAddr) -> Address {
    at(address, &ip.to_string(), address.socket().as_ref().map_or(0, SocketAddr::port))
}

/// Returns the address with its host and port replaced.
pub(crate) fn at(address: &Address, host: &str, port: u16) -> Address {
    let host = host.to_owned();
    match address.clone() {
        Address::Quic { .. } => Address::Quic { host, port },
        Address::Tcp { .. } => Address::Tcp { host, port },
        Address::Ws { path, .. } => Address::Ws { host, port, path },
        Address::Wss { path, .. } => Address::Wss { host, port, path },
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(addresses: &str) -> Interfaces {
        let pairs = addresses.split_whitespace().map(|pair| pair.split_once('=').unwrap());
        Interfaces(
            pairs
                .map(|(name, ip)| InterfaceAddress {
                    interface: name.into(),
                    ip: ip.parse().unwrap(),
                    is_point_to_point: name == "vpn",
                    has_default_route: name == "uplink",
                })
                .collect(),
        )
    }

    #[test]
    fn a_wildcard_stands_for_the_only_interface() {
        for (interfaces, wildcard, expected) in [
            ("eth=fd00::5 eth=10.0.0.5 eth=10.0.0.6", "quic://0.0.0.0:1", "[quic://10.0.0.5:1]"),
            ("eth=fd00::5 eth=10.0.0.5", "tcp://[::]:1", "[tcp://10.0.0.5:1, tcp://[fd00::5]:1]"),
            ("eth=10.0.0.5 vpn=fd00::5", "quic://0.0.0.0:1", "[quic://10.0.0.5:1]"),
            ("eth=10.0.0.5 vpn=10.8.0.5", "quic://0.0.0.0:1", "[]"),
            ("", "quic://0.0.0.0:1", "[]"),
        ] {
            assert_eq!(format!("{:?}", host(interfaces).for_wildcard(&wildcard.parse().unwrap())), expected);
        }
    }

    #[test]
    fn the_private_address_follows_the_local_network() {
        for (interfaces, current, expected) in [
            ("wan=203.0.113.7 vpn=10.8.0.5", "10.0.0.5", None),
            ("wan=203.0.113.7 eth=fd00::5 eth=10.0.0.5 bridge=172.17.0.1", "127.0.0.1", Some("10.0.0.5")),
            ("eth=10.1.0.9 wlan=10.0.0.9", "10.0.0.5", Some("10.0.0.9")),
            ("wlan=10.0.0.9 wlan=10.0.0.5", "10.0.0.5", Some("10.0.0.5")),
            ("wlan=fd00::5", "10.0.0.5", Some("fd00::5")),
            ("wlan=fd00::5 wlan=10.0.0.9", "fd00::5", Some("10.0.0.9")),
            ("eth=10.1.0.9 bridge=172.17.0.1", "172.17.0.1", Some("10.1.0.9")),
            ("bridge=172.17.0.1 uplink=10.1.0.9", "172.17.0.1", Some("10.1.0.9")),
            ("uplink=10.1.0.9 wlan=10.0.0.5", "10.0.0.5", Some("10.0.0.5")),
        ] {
            let chosen = host(interfaces).private_address(Some("wlan"), Some(current.parse().unwrap()));
            assert_eq!(chosen, expected.map(|text| text.parse().unwrap()), "{interfaces}");
        }
    }

    #[test]
    fn a_node_that_started_offline_leaves_the_bridge_of_containers() {
        let online = host("docker0=172.17.0.1 br-0123456789ab=172.18.0.1 wlan=10.0.0.9");
        let chosen = online.private_address(Some("docker0"), Some([172, 17, 0, 1].into()));
        assert_eq!(chosen, Some([10, 0, 0, 9].into()));
    }

    #[test]
    fn a_lost_address_is_replaced_by_its_interfaces_new_address() {
        let before = host("eth=10.0.0.5 bridge=172.17.0.1");
        for (now, address, expected) in [
            ("bridge=172.17.0.1 eth=10.0.0.9", "10.0.0.5:1", Some("10.0.0.9:1")),
            ("wlan=10.1.0.9", "10.0.0.5:1", Some("10.1.0.9:1")),
            ("docker0=172.18.0.1 wlan=10.1.0.9", "10.0.0.5:1", Some("10.1.0.9:1")),
            ("bridge=172.17.0.1 uplink=10.1.0.9", "10.0.0.5:1", Some("10.1.0.9:1")),
            ("docker0=172.18.0.1", "10.0.0.5:1", None),
            ("eth=10.0.0.9 eth=10.0.0.5", "10.0.0.5:1", None),
            ("bridge=172.17.0.1", "10.0.0.5:1", None),
            ("eth=10.0.0.9", "203.0.113.7:1", None),
        ] {
            let successor = host(now).successor(&address.parse().unwrap(), &before);
            assert_eq!(successor, expected.map(|text| text.parse().unwrap()), "{now}");
        }
    }
}
