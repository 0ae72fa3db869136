//! Compresses the large messages of a gossip channel against the earlier ones. Pure.
//!
//! Roll calls, lists of live nodes and digests repeat the same random ids, which compress only against a history.
//!
//! ```text
//! compressed = 45139 u16, 0 u8, 65 u8, a zstd frame whose prefix is the history
//! reset      = 45139 u16, 0 u8, 65 u8
//! ```

mod frames;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::Rejection;

const HEADER: [u8; 4] = [0x53, 0xb0, 0, 65];
/// Smaller messages are sent as they are, so the channels of a small or idle mesh have no history.
const COMPRESSED_BYTES_MIN: usize = 512;
/// The size of the history. It holds a digest and several roll calls of the largest mesh.
const HISTORY_BYTES_MAX: usize = 128 << 10;
/// Both ends free a history that has been unused for this long.
const HISTORY_IDLE_MAX: Duration = Duration::from_secs(30);

/// The sending end of an ordered, reliable channel. The peer must get everything that this returns.
#[derive(Debug, Default)]
pub struct Compressor {
    history: History,
    used_at: Option<Instant>,
}

/// The receiving end of the channel.
#[derive(Debug, Default)]
pub struct Decompressor {
    history: History,
}

/// The last bytes of the messages that were compressed.
#[derive(Debug, Default)]
struct History(Vec<u8>);

// === impl Compressor ===

impl Compressor {
    /// Returns the bytes to send for a message.
    pub fn compress(&mut self, message: Bytes, now: Instant) -> Bytes {
        if message.len() < COMPRESSED_BYTES_MIN {
            return message;
        }
        let Some(frame) = frames::compress(&message, &self.history.0) else { return message };
        self.history.append(&message);
        self.used_at = Some(now);
        [&HEADER[..], &frame].concat().into()
    }

    /// When to call [`reset`](Self::reset), if there is a history.
    #[must_use]
    pub fn reset_at(&self) -> Option<Instant> {
        self.used_at.map(|used_at| used_at + HISTORY_IDLE_MAX)
    }

    /// Frees the history. Returns the bytes that make the peer free its copy.
    pub fn reset(&mut self) -> Bytes {
        *self = Self::default();
        Bytes::from_static(&HEADER)
    }
}

// === impl Decompressor ===

impl Decompressor {
    /// Returns the message in the received bytes, or `None` for a reset.
    ///
    /// # Errors
    /// The bytes are invalid. The histories then differ, so the channel must end.
    pub fn decompress(&mut self, received: Bytes) -> Result<Option<Bytes>, Rejection> {
        let Some(frame) = received.strip_prefix(&HEADER) else { return Ok(Some(received)) };
        if frame.is_empty() {
            self.history = History::default();
            return Ok(None);
        }
        let message = frames::decompress(frame, &self.history.0)?;
        self.history.append(&message);
        Ok(Some(message.into()))
    }
}

// === impl History ===

impl History {
    /// A message has at most half the size of the history.
    fn append(&mut self, message: &[u8]) {
        let excess = (self.0.len() + message.len()).saturating_sub(HISTORY_BYTES_MAX);
        self.0.drain(..excess);
        self.0.reserve_exact(message.len());
        self.0.extend_from_slice(message);
    }
}
