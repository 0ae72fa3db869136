//! Compresses messages as the runtime's channels do, and counts their bytes by type.

use std::ops::Sub;

use bytes::Bytes;
use qmesh_discovery::{Compressor, Decompressor};
use tokio::time::Instant;

/// The names of the types that are counted. Probes are `other`.
pub(super) const TYPES: [&str; 4] = ["roll calls", "lists", "exchanges", "other"];

/// One direction of a session.
#[derive(Default)]
pub(super) struct Channel {
    compressor: Compressor,
    decompressor: Decompressor,
}

/// The bytes that all nodes have sent, for each of [`TYPES`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    pub(super) plain: [u64; TYPES.len()],
    pub(super) sent: [u64; TYPES.len()],
}

impl Channel {
    /// Returns the message as the receiver decodes it.
    pub(super) fn carry(&mut self, message: Bytes, traffic: &mut Traffic) -> Bytes {
        let now = Instant::now();
        let index = type_of(&message);
        traffic.plain[index] += message.len() as u64;
        let mut send = |payload: Bytes| {
            traffic.sent[index] += payload.len() as u64;
            self.decompressor.decompress(payload).expect("the payload is valid")
        };
        if self.compressor.reset_at().is_some_and(|reset_at| reset_at <= now) {
            send(self.compressor.reset());
        }
        let payload = self.compressor.compress(message, now);
        send(payload).expect("the payload is a message")
    }
}

/// The index in [`TYPES`], by the formats in `docs/protocol/gossip.md`. A roll call with a list counts as a list.
fn type_of(message: &[u8]) -> usize {
    const PROBE_BYTES: usize = 25;
    match message {
        [0x53, 0xb0, 0, 64, ..] if message.len() == PROBE_BYTES => 3,
        [0x53, 0xb0, 0, 64, ..] if message[13..15] == [0, 0] => 0,
        [0x53, 0xb0, 0, 64, ..] => 1,
        _ => 2,
    }
}

impl Sub for Traffic {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self {
            plain: std::array::from_fn(|index| self.plain[index] - earlier.plain[index]),
            sent: std::array::from_fn(|index| self.sent[index] - earlier.sent[index]),
        }
    }
}
