//! Lookups at a DNS server on this host.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr},
};

use tokio::{net::UdpSocket, task::JoinSet};

use super::*;
use crate::{SeedSource, seeds::tests::addresses};

/// A DNS server on its own port that knows `mesh.test`.
async fn dns_server(tasks: &mut JoinSet<io::Result<()>>) -> SocketAddr {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = socket.local_addr().unwrap();
    tasks.spawn(async move {
        let mut query = [0; 512];
        loop {
            let (length, client) = socket.recv_from(&mut query).await?;
            socket.send_to(&dns_response(&query[..length]), client).await?;
        }
    });
    address
}

/// Builds the response to a query. `mesh.test` has two A records and one AAAA record, `empty.test` has no
/// records, and no other name exists.
fn dns_response(query: &[u8]) -> Vec<u8> {
    let question_end = 12 + query[12..].iter().position(|byte| *byte == 0).unwrap() + 5;
    let is_empty = query[12..].starts_with(b"\x05empty\x04test\x00");
    let is_known = is_empty || query[12..].starts_with(b"\x04mesh\x04test\x00");
    let kind = query[question_end - 3];
    let records: Vec<Vec<u8>> = match (is_known && !is_empty, kind) {
        (true, 1) => vec![vec![10, 0, 0, 2], vec![10, 0, 0, 1]],
        (true, 28) => vec![Ipv6Addr::LOCALHOST.octets().to_vec()],
        _ => vec![],
    };
    let response_code = if is_known { 0 } else { 3 };
    let mut response = query[..2].to_vec();
    response.extend([0x81, 0x80 | response_code, 0, 1, 0, u8::try_from(records.len()).unwrap(), 0, 0, 0, 0]);
    response.extend(&query[12..question_end]);
    for data in records {
        response.extend([0xc0, 12, 0, kind, 0, 1, 0, 0, 0, 60, 0, u8::try_from(data.len()).unwrap()]);
        response.extend(data);
    }
    response
}

#[tokio::test]
async fn dns_gives_the_addresses_of_both_families() {
    let mut tasks = JoinSet::new();
    let server = Some(dns_server(&mut tasks).await);
    let source = SeedSource::Dns { host: "mesh.test.".into(), port: 4433, server };
    let expected = addresses(&["quic://10.0.0.1:4433", "quic://10.0.0.2:4433", "quic://[::1]:4433"]);
    assert_eq!(source.resolve().await.unwrap(), expected);
}

#[tokio::test]
async fn an_unknown_dns_name_yields_no_seeds() {
    let mut tasks = JoinSet::new();
    let server = Some(dns_server(&mut tasks).await);
    let source = SeedSource::Dns { host: "nobody.test.".into(), port: 4433, server };
    assert_eq!(source.resolve().await.unwrap(), []);
    assert!(!source.is_known().await);
}

#[tokio::test]
async fn a_name_without_addresses_exists() {
    let mut tasks = JoinSet::new();
    let server = Some(dns_server(&mut tasks).await);
    let source = SeedSource::Dns { host: "empty.test.".into(), port: 4433, server };
    assert_eq!(source.resolve().await.unwrap(), []);
    assert!(source.is_known().await);
}

#[tokio::test(start_paused = true)]
async fn a_dns_timeout_error_names_the_host() {
    let silent = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let server = Some(silent.local_addr().unwrap());
    let source = SeedSource::Dns { host: "mesh.test.".into(), port: 4433, server };
    let error = source.resolve().await.unwrap_err();
    assert!(error.to_string().contains("mesh.test"), "{error}");
}

#[test]
fn a_link_local_name_server_is_left_to_the_system_resolver() {
    let needs_system_resolver = |server: &str| has_link_local_server(&config_for(server.parse().unwrap()));
    assert!(needs_system_resolver("[fe80::1]:53"));
    assert!(!needs_system_resolver("[2001:db8::1]:53") && !needs_system_resolver("127.0.0.53:53"));
}
