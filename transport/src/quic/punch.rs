//! NAT hole punching: opens the local NAT for a peer before that peer sends anything.
//!
//! A NAT router that receives an unexpected packet from the peer records it as a connection to the router
//! itself. While that entry exists, the router uses a different public port for its host's packets to the
//! peer, and hole punching fails. To avoid creating such an entry in the peer's router, our first packet has
//! a low hop limit: it passes the local router, but expires before it reaches the peer's router.

use std::{
    io,
    net::{IpAddr, SocketAddr, UdpSocket},
};

use socket2::Socket;

/// The hop limit of a punch packet: it passes one router, and expires at the next.
const HOP_LIMIT: u32 = 2;

/// A second handle to an endpoint's socket.
pub(super) struct Puncher(Socket);

impl Puncher {
    pub(super) fn of(socket: &UdpSocket) -> io::Result<Self> {
        Ok(Self(socket.try_clone()?.into()))
    }

    /// Sends a single byte, which is not a valid QUIC packet. Any packet that another thread sends while the
    /// hop limit is lowered also expires, and QUIC retransmits it.
    pub(super) fn punch(&mut self, to: SocketAddr) -> io::Result<()> {
        let socket = &self.0;
        let target = match to.ip() {
            IpAddr::V4(ip) if socket.local_addr()?.is_ipv6() => (ip.to_ipv6_mapped(), to.port()).into(),
            _ => to,
        };
        // macOS and the BSDs reject `IP_TTL` on a dual-stack socket, and apply the IPv6 option to both
        // families.
        let uses_ttl = to.is_ipv4() && socket.ttl_v4().is_ok();
        let original_hops = if uses_ttl { socket.ttl_v4() } else { socket.unicast_hops_v6() }?;
        let set_hop_limit =
            |hops| if uses_ttl { socket.set_ttl_v4(hops) } else { socket.set_unicast_hops_v6(hops) };
        set_hop_limit(HOP_LIMIT)?;
        let sent = socket.send_to(&[0], &target.into());
        set_hop_limit(original_hops).and(sent).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use socket2::SockRef;

    use super::*;
    use crate::quic::socket::bind_any;

    #[test]
    fn a_punch_uses_the_sockets_port_and_restores_its_hop_limit() {
        let peer = UdpSocket::bind("127.0.0.1:0").unwrap();
        for own in [UdpSocket::bind("127.0.0.1:0").unwrap(), bind_any(4096).unwrap()] {
            let hop_limit = || own.ttl().or_else(|_rejected| SockRef::from(&own).unicast_hops_v6()).unwrap();
            let original_hops = hop_limit();
            Puncher::of(&own).unwrap().punch(peer.local_addr().unwrap()).unwrap();
            let (_, from) = peer.recv_from(&mut [0; 8]).unwrap();
            assert_eq!((from.port(), hop_limit()), (own.local_addr().unwrap().port(), original_hops));
        }
    }
}
