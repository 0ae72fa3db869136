//! The attributes that say where on the network an attempt went.

use opentelemetry::Value;
use qmesh_transport::Address;

use crate::telemetry::names;

/// Describes a session with the peer at `address`. `is_dialled` is whether this node has opened it.
pub(crate) fn peer_attributes(address: &Address, is_dialled: bool) -> Vec<(&'static str, Value)> {
    let mut attributes = Vec::new();
    let mut add = |key: &'static str, value: Value| attributes.push((key, value));
    let transport = match address {
        Address::Quic { .. } => "quic",
        Address::Tcp { .. } | Address::Ws { .. } | Address::Wss { .. } => "tcp",
        Address::Unix(_) => "unix",
        Address::Stdio => "pipe",
        // A relayed or simulated session has no socket of its own.
        _ => return Vec::new(),
    };
    add(names::NETWORK_TRANSPORT, transport.into());
    if let Some(socket) = address.socket() {
        add(names::NETWORK_PEER_ADDRESS, socket.ip().to_string().into());
        add(names::NETWORK_PEER_PORT, i64::from(socket.port()).into());
    }
    if let Some((host, port)) = address.host_and_port() {
        add(names::SERVER_ADDRESS, host.to_owned().into());
        // A peer that dials over TCP does so from a port at which it does not listen.
        if is_dialled || matches!(address, Address::Quic { .. }) {
            add(names::SERVER_PORT, i64::from(port).into());
        }
    } else if is_dialled && let Address::Unix(path) = address {
        add(names::NETWORK_PEER_ADDRESS, path.clone().into());
        add(names::SERVER_ADDRESS, path.clone().into());
    }
    attributes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_has_the_attributes_that_apply_to_its_path() {
        let values = |address: &str, is_dialled| {
            let attributes = peer_attributes(&address.parse().unwrap(), is_dialled);
            attributes.iter().map(|(_, value)| value.as_str()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(values("quic://[::1]:4433", false), "quic ::1 4433 ::1 4433");
        assert_eq!(values("tcp://127.0.0.1:50000", false), "tcp 127.0.0.1 50000 127.0.0.1");
        assert_eq!(values("wss://mesh.example", true), "tcp mesh.example 443");
        assert_eq!(values("unix:///run/a", true), "unix /run/a /run/a");
        assert!(peer_attributes(&Address::memory("a"), true).is_empty());
    }
}
