//! Fuzz targets: messages of the pulse protocol. See [`crate::fuzzing`].

#![expect(clippy::missing_panics_doc, reason = "a fuzz target reports a bug by panicking")]

use std::{sync::OnceLock, time::Duration};

use bytes::Bytes;
use qmesh_transport::NodeId;
use tokio::time::Instant;

use super::{
    machine::{Effects, Machine},
    wire::{Entry, Message, SentRecord},
};
use crate::{
    Announcement, Config, NodeState,
    config::MESSAGE_BYTES_MAX,
    fuzzing::{credentials, now, peer},
    now::Now,
    record::{Order, Sealed},
};

/// Maximum nodes that the machine tracks.
const NODES_MAX: usize = 3;

/// Decodes a received message, and checks that it round-trips.
pub fn discovery_pulse_message(bytes: &[u8]) {
    let Ok(message) = Message::decode(Bytes::copy_from_slice(bytes)) else { return };
    assert_eq!(message.encode(), bytes, "each message has exactly one encoding");
}

/// Delivers the same message twice to a node that knows a live peer. In the input, an id of zeros stands
/// for the peer, an id of `0x01` bytes for this node, and the text `R` for a record of the peer, since a
/// fuzzer cannot forge a signature.
pub fn discovery_pulse_machine(bytes: &[u8]) {
    let Ok(mut message) = Message::decode(Bytes::copy_from_slice(bytes)) else { return };
    match &mut message {
        Message::Pulse(_) => {}
        Message::Detail(detail) => detail.entries.iter_mut().for_each(replace_placeholder),
        Message::Records(records) => {
            records.wanted.iter_mut().for_each(|id| *id = real_id(*id));
            for SentRecord { entry, text } in &mut records.records {
                replace_placeholder(entry);
                if &**text == "R" {
                    *text = peer_record(3).text;
                }
            }
        }
    }
    let encoded = message.encode();
    if encoded.len() > MESSAGE_BYTES_MAX {
        return;
    }
    let (mut machine, started_at) = machine();
    for step in 1..3 {
        let now = Now { wall: now(), instant: started_at + Duration::from_millis(100) * step };
        check_messages_round_trip(&machine.received(NodeId::from_bytes([2; 16]), encoded.clone(), now));
        check_messages_round_trip(&machine.tick(now.instant));
        assert!(machine.nodes() <= NODES_MAX, "more nodes than allowed");
    }
    assert!(machine.is_alive(peer().id()), "a message made a live peer appear dead");
}

/// Creates a machine that has just heard from a peer.
fn machine() -> (Machine, Instant) {
    let mut config = Config::local();
    config.nodes_max = NODES_MAX;
    let (mut machine, started_at) = (Machine::new(&config, credentials().clone()), Instant::now());
    check_messages_round_trip(&machine.start(sealed(credentials(), 7, 1), started_at));
    check_messages_round_trip(&machine.add_live_node(peer_record(2), started_at));
    (machine, started_at)
}

/// Checks that every message of the node can be decoded.
fn check_messages_round_trip(effects: &Effects) {
    for (_, message) in &effects.messages {
        assert_eq!(Message::decode(message.encode()).as_ref(), Ok(message));
    }
}

fn replace_placeholder(entry: &mut Entry) {
    entry.id = real_id(entry.id);
}

/// Maps a placeholder id to the id of the peer or of this node. Other ids are unchanged.
fn real_id(id: NodeId) -> NodeId {
    match id.as_bytes() {
        [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0] => peer().id(),
        [1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1] => credentials().id(),
        _ => id,
    }
}

/// The record of the peer, with generation 2 and one of two versions.
fn peer_record(version: u64) -> Sealed {
    static RECORDS: OnceLock<[Sealed; 2]> = OnceLock::new();
    let records = RECORDS.get_or_init(|| [2, 3].map(|version| sealed(peer(), 2, version)));
    records[usize::from(version != 2)].clone()
}

/// Signs a record for the node with these credentials.
fn sealed(credentials: &qmesh_transport::Credentials, generation: u64, version: u64) -> Sealed {
    let order = Order { incarnation: 1, generation, version };
    let announcement =
        Announcement { state: NodeState::Ready, addresses: vec![], zone: None, services: vec![] };
    Sealed::seal(credentials, order, &announcement).expect("the record is below the size limit")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_machine_fuzz_target_gets_past_the_signature_check() {
        let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/../fuzz/corpus/discovery_pulse_machine");
        let bytes = std::fs::read(format!("{corpus}/news_of_the_peer")).unwrap();
        let Ok(Message::Records(mut records)) = Message::decode(bytes.into()) else { panic!("records") };
        replace_placeholder(&mut records.records[0].entry);
        records.records[0].text = peer_record(3).text;
        let (mut machine, started_at) = machine();
        let now = Now { wall: now(), instant: started_at };
        let effects = machine.received(peer().id(), Message::Records(records).encode(), now);
        assert!(effects.rejected.is_empty() && !effects.events.is_empty(), "{:?}", effects.rejected);
    }
}
