//! Addresses from the system's resolver, for programs without the feature `dns`.

use std::{io, net::SocketAddr};

use qmesh_transport::Address;

use super::SeedError;

pub(super) async fn resolve(
    host: &str,
    port: u16,
    server: Option<SocketAddr>,
) -> Result<Vec<Address>, SeedError> {
    let found = match server {
        Some(_) => Err(io::Error::other("querying a specific DNS server needs the feature `dns` of qmesh")),
        None => tokio::net::lookup_host((host, port)).await,
    };
    match found {
        Ok(found) => Ok(found.map(Address::quic).collect()),
        Err(source) => Err(SeedError::Dns { host: host.to_owned(), source: source.into() }),
    }
}

/// Always returns `true`. The system resolver does not distinguish a nonexistent name from a name without
/// addresses.
#[expect(clippy::unused_async, reason = "matches the signature with the feature `dns`")]
pub(super) async fn exists(_host: &str, _server: Option<SocketAddr>) -> bool {
    true
}
