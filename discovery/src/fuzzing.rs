//! Fuzz targets: one function for each decoder of this crate. The module exists only in tests and with the
//! feature `__fuzzing`, which only the `fuzz/` crate enables.
//!
//! Each function accepts arbitrary bytes, and panics if a decoded value does not round-trip.

use std::{sync::OnceLock, time::Duration};

use bytes::Bytes;
use qmesh_transport::{Authority, Credentials, Identity};
use rustls_pki_types::UnixTime;

use crate::{Decompressor, config::MESSAGE_BYTES_MAX};
pub use crate::{
    gossip::fuzzing::{discovery_gossip_filter, discovery_gossip_message},
    record::fuzzing::{discovery_record, discovery_record_text},
    seeds::fuzzing::discovery_address_file,
};

/// The payloads of a gossip channel, each after its length as one byte.
pub fn discovery_compression(mut bytes: &[u8]) {
    let mut decompressor = Decompressor::default();
    while let Some((length, rest)) = bytes.split_first() {
        let (payload, rest) = rest.split_at(usize::from(*length).min(rest.len()));
        let Ok(message) = decompressor.decompress(Bytes::copy_from_slice(payload)) else { return };
        assert!(message.is_none_or(|message| message.len() <= MESSAGE_BYTES_MAX));
        bytes = rest;
    }
}

/// The credentials of the node that receives the fuzzed bytes.
pub(crate) fn credentials() -> &'static Credentials {
    &nodes()[0]
}

/// The credentials of another node of the same mesh.
pub(crate) fn peer() -> &'static Credentials {
    &nodes()[1]
}

fn nodes() -> &'static [Credentials; 2] {
    static NODES: OnceLock<[Credentials; 2]> = OnceLock::new();
    NODES.get_or_init(|| {
        let authority = Authority::ephemeral("vectors").expect("creating an ephemeral CA succeeds");
        let identity = Identity::issued_by(&authority);
        ["lobby", "guest"].map(|name| identity.credentials(name).expect("the name is legal"))
    })
}

/// A time at which the certificates are valid.
pub(crate) fn now() -> UnixTime {
    let not_after = credentials().expires_at().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    UnixTime::since_unix_epoch(not_after - Duration::from_hours(1))
}

#[cfg(test)]
qmesh_test_support::fuzz_test! {
    "discovery_", setup = credentials();
    discovery_address_file: 4 << 10,
    discovery_compression: 1 << 20,
    discovery_gossip_filter: 6 << 20,
    discovery_gossip_message: 6 << 20,
    discovery_record: 32 << 10,
    discovery_record_text: 16 << 10,
}
