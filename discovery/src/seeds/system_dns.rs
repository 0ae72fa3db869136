//! Addresses from the system's resolver, which reports a name without addresses as an error.

use qmesh_transport::Address;

use super::SeedError;

/// Returns a QUIC address with `port` for each IP address of `host`.
pub(super) async fn resolve(host: &str, port: u16) -> Result<Vec<Address>, SeedError> {
    match tokio::net::lookup_host((host, port)).await {
        Ok(found) => Ok(found.map(Address::quic).collect()),
        Err(source) => Err(SeedError::Dns { host: host.to_owned(), source: source.into() }),
    }
}
