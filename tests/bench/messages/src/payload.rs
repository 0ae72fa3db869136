//! The payload of a message: sender, sequence number, send time, and incompressible padding.

use std::{
    hash::{BuildHasher, RandomState},
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::{Result, ensure};

/// The size of the large messages of all comparisons.
pub(crate) const LARGE_BYTES: usize = 16 << 10;

/// The first bytes of a payload.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Header {
    pub(crate) sender: u64,
    /// The sender's sequence number, starting at 0.
    pub(crate) number: u64,
    /// The send time from [`now_ns`], or 0 if the message is not timed.
    pub(crate) sent_ns: u64,
}

/// A buffer for payloads of one size.
#[derive(Clone, Debug)]
pub(crate) struct Payload(Vec<u8>);

/// Reads a clock that all processes share.
pub(crate) fn now_ns() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    now.as_secs() * 1_000_000_000 + u64::from(now.subsec_nanos())
}

/// Formats a human-readable size.
pub(crate) fn size(bytes: usize) -> String {
    if bytes < 1024 { format!("{bytes} bytes") } else { format!("{} KiB", bytes >> 10) }
}

// === impl Header, Payload ===

impl Header {
    /// Parses the header of a payload, and checks that the payload has the expected size.
    pub(crate) fn of(payload: &[u8], bytes: usize) -> Result<Self> {
        ensure!(payload.len() == bytes, "expected a message of {bytes} bytes, got {}", payload.len());
        let word = |at: usize| u64::from_le_bytes(payload.as_chunks().0[at]);
        Ok(Self { sender: word(0), number: word(1), sent_ns: word(2) })
    }

    /// The time since the message was sent, if it is timed.
    pub(crate) fn age_ns(self) -> Option<u64> {
        (self.sent_ns > 0).then(|| now_ns().saturating_sub(self.sent_ns))
    }
}

impl Payload {
    pub(crate) fn new(bytes: usize) -> Self {
        let noise = RandomState::new();
        Self((0u64..).flat_map(|at| noise.hash_one(at).to_le_bytes()).take(bytes).collect())
    }

    pub(crate) fn with(&mut self, header: Header) -> &[u8] {
        let words = [header.sender, header.number, header.sent_ns].map(u64::to_le_bytes);
        self.0[..size_of::<Header>()].copy_from_slice(words.as_flattened());
        &self.0
    }
}
