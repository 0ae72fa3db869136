//! Quickly detects that nothing is listening at an address, as after a node was killed.
//!
//! A host refuses both UDP datagrams and TCP connections to a closed port, within a millisecond on loopback.
//! QUIC ignores these refusals because they can be forged, and waits for seconds. This module can trust them,
//! since a forged refusal only causes a wrong error message.

use std::{future::pending, io::ErrorKind, net::SocketAddr};

use qmesh::Address;
use tokio::net::{TcpStream, UdpSocket};

/// Resolves once the port is known to be closed, and never resolves otherwise.
///
/// # Cancel safety
/// Cancel safe.
pub(super) async fn wait_for_closed_port(address: &Address) {
    if !is_refused(address).await {
        pending::<()>().await;
    }
}

async fn is_refused(address: &Address) -> bool {
    let (Address::Quic { .. }, Some(remote)) = (address, address.socket()) else { return false };
    let local: SocketAddr = if remote.is_ipv4() { ([0; 4], 0).into() } else { ([0; 16], 0).into() };
    let Ok(socket) = UdpSocket::bind(local).await else { return false };
    let sent = match socket.connect(remote).await {
        // An empty datagram is not a QUIC packet, so a node that listens drops it.
        Ok(()) => socket.send(&[]).await,
        Err(_) => return false,
    };
    let received = match sent {
        Ok(_) => socket.recv(&mut [0; 1]).await.map(drop),
        Err(error) => Err(error),
    };
    let is_refused = |error: std::io::Error| error.kind() == ErrorKind::ConnectionRefused;
    // Check TCP too, since a node may listen on TCP alone.
    received.is_err_and(is_refused) && TcpStream::connect(remote).await.is_err_and(is_refused)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn a_port_without_a_socket_is_detected_as_closed() {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = Address::quic(socket.local_addr().unwrap());
        let detected = timeout(Duration::from_millis(100), wait_for_closed_port(&address)).await;
        assert!(detected.is_err(), "a bound port is not reported as closed");
        drop(socket);
        timeout(Duration::from_secs(5), wait_for_closed_port(&address)).await.unwrap();
    }
}
