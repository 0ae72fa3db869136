//! Fuzz targets: one function per decoder in this crate. Compiled only in tests and with the `__fuzzing`
//! feature, which only `fuzz/` uses.
//!
//! Each function takes arbitrary bytes. It panics if the decoder accepts input that does not round-trip.

use crate::{Address, NodeId};

pub use crate::{
    identity::fuzzing::{
        transport_certificates, transport_invitation, transport_join_answer, transport_join_request,
        transport_pem, transport_revocations, transport_spiffe,
    },
    memory::fuzzing::transport_memory_frame,
    mux::fuzzing::{transport_mux_hello, transport_mux_session},
    sniff::fuzzing::{transport_first_bytes, transport_gopher_pipe},
    websocket::fuzzing::{transport_http_proxy, transport_proxy_answer, transport_websocket},
};

/// Fuzzes address parsing.
pub fn transport_address(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    let Ok(address) = text.parse::<Address>() else { return };
    assert_eq!(address.to_string().parse(), Ok(address));
}

/// Fuzzes node id parsing.
pub fn transport_node_id(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    let Ok(id) = text.parse::<NodeId>() else { return };
    assert_eq!(id.to_string(), text.to_ascii_lowercase());
}

/// Fuzzes the reader of the kernel's table of UDP sockets.
pub fn transport_udp_table(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    let Some(drops) = crate::quic::drops::drops_in(text, 4711) else { return };
    assert!(text.contains("4711") && text.contains(&drops.to_string()));
}

#[cfg(test)]
qmesh_test_support::fuzz_test! {
    "transport_";
    transport_address: 4 << 10,
    transport_certificates: 64 << 10,
    transport_first_bytes: 128 << 10,
    transport_gopher_pipe: 4 << 10,
    transport_http_proxy: 8 << 10,
    transport_invitation: 16 << 10,
    transport_join_answer: 8 << 10,
    transport_join_request: 4 << 10,
    transport_memory_frame: 8 << 10,
    transport_mux_hello: 4 << 10,
    transport_mux_session: 16 << 10,
    transport_node_id: 4 << 10,
    transport_pem: 64 << 10,
    transport_proxy_answer: 32 << 10,
    transport_revocations: 64 << 10,
    transport_spiffe: 4 << 10,
    transport_udp_table: 4 << 10,
    transport_websocket: 512 << 10,
}
