//! The UDP socket of an endpoint.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
};

use socket2::{Domain, Protocol, Socket, Type};

/// Binds a socket to `address`, and requests buffers of `buffer` bytes. A socket on `[::]` serves IPv6 and
/// IPv4.
pub(super) fn bind(address: SocketAddr, buffer: usize) -> io::Result<UdpSocket> {
    let socket = open(address)?;
    // Ignore errors. An OS with a lower limit either returns an error or grants less, and the node works in
    // both cases. `drops` finds out whether a smaller buffer does harm.
    drop(socket.set_recv_buffer_size(buffer));
    drop(socket.set_send_buffer_size(buffer));
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Binds a socket to an ephemeral port, for both IPv6 and IPv4 if the OS supports that.
pub(super) fn bind_any(buffer: usize) -> io::Result<UdpSocket> {
    bind((Ipv6Addr::UNSPECIFIED, 0).into(), buffer)
        .or_else(|_no_ipv6| bind((Ipv4Addr::UNSPECIFIED, 0).into(), buffer))
}

/// Checks whether this host has a route from a socket bound to `local` to `remote`. Sends nothing.
///
/// Call this before dialling, because quinn silently drops a packet that the OS refuses to send, and then
/// waits for a response that never comes.
///
/// # Errors
/// The reason why the OS would refuse to send packets.
pub(super) fn check_route(local: SocketAddr, remote: SocketAddr) -> io::Result<()> {
    let remote = match (local, remote.ip()) {
        (SocketAddr::V4(_), IpAddr::V6(_)) => {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "an IPv4 socket cannot reach an IPv6 address",
            ));
        }
        (SocketAddr::V6(_), IpAddr::V4(ip)) => SocketAddr::new(ip.to_ipv6_mapped().into(), remote.port()),
        _ => remote,
    };
    let mut probe_address = local;
    probe_address.set_port(0);
    let probe = open(local).and_then(|probe| probe.bind(&probe_address.into()).map(|()| probe));
    match probe {
        Ok(probe) => probe.connect(&remote.into()),
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
            let why =
                "the host no longer has that address; a node that listens on 0.0.0.0 follows such a change";
            Err(io::Error::new(error.kind(), why))
        }
        // If no second socket can be opened, assume that the address can be reached.
        Err(_) => Ok(()),
    }
}

fn open(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(local: &str, remote: &str) -> bool {
        check_route(local.parse().unwrap(), remote.parse().unwrap()).is_ok()
    }

    #[test]
    fn an_ipv4_socket_reaches_only_its_own_family() {
        assert!(check("127.0.0.1:0", "127.0.0.1:9"));
        assert!(!check("127.0.0.1:0", "[::1]:9"));
    }

    #[test]
    #[ignore = "needs IPv6 on the loopback interface"]
    fn an_ipv6_socket_reaches_only_its_own_family_unless_it_serves_both() {
        assert!(check("[::1]:0", "[::1]:9"));
        assert!(!check("[::1]:0", "127.0.0.1:9"));
        assert!(check("[::]:0", "127.0.0.1:9"));
    }
}
