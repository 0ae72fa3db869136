//! Tests of protocol detection, fed byte by byte.

use std::sync::Arc;

use rustls::{
    ClientConfig, ClientConnection, RootCertStore,
    version::{TLS12, TLS13},
};

use super::*;
use crate::crypto::default_provider;

/// The first bytes of a TLS client that offers these protocols.
fn hello(protocols: &[&str]) -> Vec<u8> {
    let mut config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_protocol_versions(&[&TLS13, &TLS12])
        .unwrap()
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    let mut client = ClientConnection::new(Arc::new(config), "example.com".try_into().unwrap()).unwrap();
    let mut bytes = Vec::new();
    client.write_tls(&mut bytes).unwrap();
    bytes
}

/// Feeds `bytes` one at a time. Returns how many were needed for detection, and the detected protocol.
fn detect_byte_by_byte(bytes: &[u8], custom_prefixes: &[&[u8]]) -> (usize, DetectedProtocol) {
    let results = (0..=bytes.len()).map(|length| (length, read(&bytes[..length], custom_prefixes)));
    results
        .into_iter()
        .find(|(_, detected)| *detected != DetectedProtocol::Undecided)
        .unwrap_or((bytes.len(), DetectedProtocol::Undecided))
}

#[test]
fn tls_protocols_are_detected_at_the_last_byte_of_the_client_hello() {
    for protocols in [&[][..], &["qmesh/1"], &["h2", "http/1.1"]] {
        let hello = hello(protocols);
        let offered = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        assert_eq!(detect_byte_by_byte(&hello, &[]), (hello.len(), DetectedProtocol::Tls(offered)));
    }
}

#[test]
fn a_client_hello_in_two_records_is_read() {
    let hello = hello(&["qmesh/1"]);
    let (version, message) = (&hello[..3], &hello[5..]);
    let (one, other) = message.split_at(100);
    let record = |part: &[u8]| {
        let length = u16::try_from(part.len()).unwrap().to_be_bytes();
        [version, &length, part].concat()
    };
    let hello = [record(one), record(other)].concat();
    assert_eq!(
        detect_byte_by_byte(&hello, &[]),
        (hello.len(), DetectedProtocol::Tls(vec![b"qmesh/1".to_vec()]))
    );
}

#[test]
fn an_oversized_or_non_client_hello_tls_record_is_classified_immediately() {
    assert_eq!(detect_byte_by_byte(&[0x16, 3, 1, 0x40, 0], &[]), (5, DetectedProtocol::Unknown));
    assert_eq!(
        detect_byte_by_byte(&[0x16, 3, 1, 0, 4, 2, 0, 0, 0, 9], &[]),
        (9, DetectedProtocol::Tls(Vec::new()))
    );
}

#[test]
fn a_nodes_websocket_upgrade_is_distinguished_from_other_http() {
    let upgrade = "GET /any HTTP/1.1\r\nHost: a\r\nupgrade: WebSocket\r\nConnection: Upgrade\r\n\
                   Sec-WebSocket-Protocol: chat, qmesh-node.v1\r\n\r\n";
    for (request, detected) in [
        ("GET / HTTP/1.1\r\nHost: a\r\n\r\n", DetectedProtocol::Http),
        ("POST /v1/x HTTP/1.1\r\n\r\n", DetectedProtocol::Http),
        ("PRI * HTTP/2.0\r\n\r\n", DetectedProtocol::Http),
        (upgrade, DetectedProtocol::WebSocket),
        (&upgrade.replace("qmesh-node.v1", "graphql"), DetectedProtocol::Http),
        (&upgrade.replace("GET", "POST"), DetectedProtocol::Http),
    ] {
        assert_eq!(detect_byte_by_byte(request.as_bytes(), &[]), (request.len(), detected), "{request}");
    }
    let endless = [b"GET / HTTP/1.1\r\nCookie: ".to_vec(), vec![b'a'; FIRST_BYTES_MAX]].concat();
    assert_eq!(read(&endless, &[]), DetectedProtocol::Http);
}

#[test]
fn gopher_pipe_is_detected_by_its_frame_type() {
    for kind in 1..=6 {
        assert_eq!(read(&[kind], &[]), DetectedProtocol::GopherPipe);
    }
    for other in [&b"\0"[..], b"\x07", b"SSH-2.0", b"get /", b"GETTY", b"\x16\x02"] {
        assert_eq!(read(other, &[]), DetectedProtocol::Unknown, "{other:?}");
    }
}

#[test]
fn custom_protocols_take_precedence() {
    let custom_prefixes: [&[u8]; 2] = [b"SSH-", b"\x01chat"];
    assert_eq!(detect_byte_by_byte(b"SSH-2.0", &custom_prefixes), (4, DetectedProtocol::Custom(0)));
    assert_eq!(detect_byte_by_byte(b"\x01chat!", &custom_prefixes), (5, DetectedProtocol::Custom(1)));
    assert_eq!(detect_byte_by_byte(b"\x01chess", &custom_prefixes), (4, DetectedProtocol::GopherPipe));
    assert_eq!(detect_byte_by_byte(b"\x02\0", &custom_prefixes), (1, DetectedProtocol::GopherPipe));
}
