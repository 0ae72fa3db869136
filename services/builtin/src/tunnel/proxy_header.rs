//! The PROXY protocol version 2 header, which identifies a connection's client to the server. (HAProxy, "The
//! PROXY protocol", section 2.2.)

use std::net::{IpAddr, SocketAddr};

use crate::tunnel::Origin;

const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// The version 2 commands for the proxy's own connections and for proxied connections.
const LOCAL: u8 = 0x20;
const PROXY: u8 = 0x21;
/// The kinds of addresses.
const UNKNOWN: u8 = 0x00;
const TCP_OVER_IPV4: u8 = 0x11;
const TCP_OVER_IPV6: u8 = 0x21;
/// The type of the field with the caller's identity. Istio's ztunnel uses the same.
const IDENTITY: u8 = 0xD0;

/// The header of a connection that is forwarded for a client.
pub(super) fn for_client(origin: Origin, identity: &str) -> Vec<u8> {
    let (kind, mut fields) = match (origin.client, origin.server) {
        (Some(SocketAddr::V4(client)), Some(SocketAddr::V4(server))) => {
            (TCP_OVER_IPV4, [client.ip().octets(), server.ip().octets()].concat())
        }
        (Some(client), Some(server)) => (TCP_OVER_IPV6, [in_ipv6(client), in_ipv6(server)].concat()),
        _ => (UNKNOWN, Vec::new()),
    };
    if let (Some(client), Some(server)) = (origin.client, origin.server) {
        fields.extend(client.port().to_be_bytes());
        fields.extend(server.port().to_be_bytes());
    }
    if let Ok(length) = u16::try_from(identity.len()) {
        fields.push(IDENTITY);
        fields.extend(length.to_be_bytes());
        fields.extend(identity.as_bytes());
    }
    header(PROXY, kind, &fields)
}

/// The header of a health check connection.
pub(super) fn for_health_check() -> Vec<u8> {
    header(LOCAL, UNKNOWN, &[])
}

fn header(command: u8, kind: u8, fields: &[u8]) -> Vec<u8> {
    let length = u16::try_from(fields.len()).expect("an identity has less than 1 KiB");
    [&SIGNATURE[..], &[command, kind], &length.to_be_bytes(), fields].concat()
}

fn in_ipv6(address: SocketAddr) -> [u8; 16] {
    match address.ip() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
        IpAddr::V6(ip) => ip.octets(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(client: &str, server: &str) -> Origin {
        Origin { client: Some(client.parse().unwrap()), server: Some(server.parse().unwrap()) }
    }

    #[test]
    fn a_header_has_the_addresses_and_the_caller() {
        let encoded = for_client(origin("10.1.2.3:258", "127.0.0.1:5432"), "spiffe://m/node/a");
        let fields = [&[10, 1, 2, 3, 127, 0, 0, 1, 1, 2, 21, 56][..], &[0xD0, 0, 17], b"spiffe://m/node/a"];
        let expected = [&b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x20"[..], &fields.concat()].concat();
        assert_eq!(encoded, expected);
    }

    #[test]
    fn mixed_address_families_are_sent_as_ipv6() {
        let encoded = for_client(origin("[2001:db8::1]:1", "127.0.0.1:2"), "");
        assert_eq!(encoded[12..16], [0x21, 0x21, 0, 39]);
        assert_eq!(encoded[32..48], [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 127, 0, 0, 1]);
        assert_eq!(encoded[48..], [0, 1, 0, 2, 0xD0, 0, 0]);
    }

    #[test]
    fn a_header_without_addresses_still_has_the_identity() {
        assert_eq!(for_client(Origin::default(), "x")[12..], [0x21, 0, 0, 4, 0xD0, 0, 1, b'x']);
        assert_eq!(for_health_check()[12..], [0x20, 0, 0, 0]);
    }
}
