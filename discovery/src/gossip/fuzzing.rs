//! Fuzz targets: messages of chitchat. See [`crate::fuzzing`].

#![expect(clippy::missing_panics_doc, reason = "a fuzz target reports a bug by panicking")]

use std::sync::OnceLock;

use chitchat::{ChitchatMessage, Deserializable};
use qmesh_transport::NodeId;
use tokio::time::Instant;

use super::{
    filter::{Filter, FilterResult},
    liveness::Liveness,
    member::{address_of, node_of},
    wire::{MemberId, Message},
};
use crate::{
    Announcement, NodeState,
    config::MESSAGE_BYTES_MAX,
    fuzzing::{credentials, now, peer},
    now::Now,
    record::{Order, Sealed},
};

/// Maximum nodes that the filter admits.
const NODES_MAX: usize = 3;

/// Decodes a received message, and checks that it round-trips.
pub fn discovery_gossip_message(bytes: &[u8]) {
    if let Ok(message) = Liveness::decode(bytes) {
        assert_eq!(Liveness::decode(&message.encode()), Ok(message));
    }
    let Ok(message) = Message::decode(bytes) else { return };
    let encoded = message.encode();
    // Skip compressed messages that are too long when encoded without compression.
    if encoded.len() <= MESSAGE_BYTES_MAX {
        assert_eq!(Message::decode(&encoded), Ok(message));
    }
}

/// Checks that chitchat can decode every message that passes the filter. A fuzzer cannot forge a signature,
/// so the input has placeholders: an address of zeros for a peer, an address of `0x01` bytes for this node,
/// and the value `R` for the peer's record.
pub fn discovery_gossip_filter(bytes: &[u8]) {
    let Some(filtered) = filter_twice(bytes).and_then(|filtered| filtered.message) else { return };
    let encoded = filtered.encode();
    let decoded = ChitchatMessage::deserialize(&mut &encoded[..]);
    assert!(decoded.is_ok(), "chitchat cannot read the filtered message: {filtered:?}");
}

/// Filters the same message twice. Returns the second result, but with the newly verified records from the
/// first result.
fn filter_twice(bytes: &[u8]) -> Option<FilterResult> {
    let mut message = Message::decode(bytes).ok()?;
    let (digest, delta) = match &mut message {
        Message::Syn { digest, .. } => (Some(digest), None),
        Message::SynAck { digest, delta } => (Some(digest), Some(delta)),
        Message::Ack { delta } => (None, Some(delta)),
        Message::BadCluster => (None, None),
    };
    digest.into_iter().flatten().for_each(|entry| replace_placeholder(&mut entry.member));
    for node in delta.into_iter().flatten() {
        replace_placeholder(&mut node.member);
        let placeholders = node.entries.iter_mut().filter(|entry| entry.value == "R");
        placeholders.for_each(|entry| peers_record().text.as_ref().clone_into(&mut entry.value));
    }
    let mut filter = Filter::new(credentials().clone(), NODES_MAX);
    filter.start_run(7);
    let now = Now { wall: now(), instant: Instant::now() };
    let first = filter.check_message(NodeId::from_bytes([1; 16]), message.clone(), now);
    let second = filter.check_message(NodeId::from_bytes([1; 16]), message, now);
    assert!(filter.digest_nodes() <= NODES_MAX, "more nodes than allowed");
    Some(FilterResult { records: first.records, ..second })
}

fn replace_placeholder(member: &mut MemberId) {
    match node_of(member.address) {
        Some(id) if id.as_bytes() == &[0; 16] => member.address = address_of(peers_record().record.id),
        Some(id) if id.as_bytes() == &[1; 16] => member.address = address_of(credentials().id()),
        _ => {}
    }
}

/// The record of the peer: generation 2, version 3.
fn peers_record() -> &'static Sealed {
    static RECORD: OnceLock<Sealed> = OnceLock::new();
    RECORD.get_or_init(|| {
        let order = Order { incarnation: 1, generation: 2, version: 3 };
        let announcement = Announcement {
            state: NodeState::Ready,
            addresses: vec![],
            zone: None,
            services: vec![],
            is_stalled: false,
            unready: vec![],
        };
        Sealed::seal(peer(), order, &announcement).expect("the record is below the size limit")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_filter_target_gets_past_the_signature_check() {
        let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/../fuzz/corpus/discovery_gossip_filter");
        let bytes = std::fs::read(format!("{corpus}/syn_ack_peer")).unwrap();
        let filtered = filter_twice(&bytes).unwrap();
        assert_eq!(filtered.records.len(), 1, "{:?}", filtered.rejected);
        assert!(filtered.message.is_some());
    }
}
