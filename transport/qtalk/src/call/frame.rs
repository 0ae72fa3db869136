//! Frames, without I/O: four bytes of length in big-endian order, then one value.

use std::fmt;

use bytes::{Buf, Bytes};
use serde::Serialize;

use super::{FrameError, room::Held};
use crate::Codec;

const PREFIX_BYTES: usize = 4;
/// The first byte of a frame that ends a stream with an error. No value of JSON or CBOR begins with it, so a peer
/// that does not know it reports an error, too.
const FAILURE: u8 = 0x1c;

/// Finds the frames in the chunks of a channel.
pub(super) struct Splitter {
    /// What has arrived and was not looked at.
    chunk: Bytes,
    /// The beginning of a frame that did not arrive in one chunk, with its prefix.
    unfinished: Vec<u8>,
    /// Counts the unfinished frame. It goes on counting that frame until the next read, because a program that does
    /// not read on is usually waiting to pass the frame on.
    held: Held,
}

/// The bytes of a frame for a value.
pub(super) fn of_value<T: Serialize + ?Sized>(codec: Codec, value: &T) -> Result<Bytes, FrameError> {
    seal(end_line(codec, codec.append(begin(60), value)?))
}

/// The bytes of a frame for a value that is encoded already.
pub(super) fn of_encoded(codec: Codec, value: &[u8]) -> Result<Bytes, FrameError> {
    let mut frame = begin(value.len() + 1);
    frame.extend_from_slice(value);
    seal(end_line(codec, frame))
}

/// The bytes of a frame that ends a stream with an error.
pub(super) fn of_failure(text: &str) -> Result<Bytes, FrameError> {
    let mut frame = begin(text.len() + 1);
    frame.push(FAILURE);
    frame.extend_from_slice(text.as_bytes());
    seal(frame)
}

/// The value in the body of a frame.
pub(super) fn value(codec: Codec, body: Bytes) -> Result<Bytes, FrameError> {
    match &*body {
        [FAILURE, text @ ..] => Err(FrameError::Failed(String::from_utf8_lossy(text).into_owned())),
        // JavaScript writes nothing for `undefined`.
        [] if codec == Codec::Json => Ok(codec.null()),
        _ => Ok(body),
    }
}

fn begin(body_bytes: usize) -> Vec<u8> {
    let mut frame = Vec::with_capacity(PREFIX_BYTES + body_bytes);
    frame.extend_from_slice(&[0; PREFIX_BYTES]);
    frame
}

/// Ends JSON with a newline, as Go does.
fn end_line(codec: Codec, mut frame: Vec<u8>) -> Vec<u8> {
    if codec == Codec::Json && frame.last() != Some(&b'\n') {
        frame.push(b'\n');
    }
    frame
}

fn seal(mut frame: Vec<u8>) -> Result<Bytes, FrameError> {
    let bytes = frame.len() - PREFIX_BYTES;
    let length = u32::try_from(bytes).or(Err(FrameError::TooLong { bytes, limit: u32::MAX as usize }))?;
    frame[..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    Ok(frame.into())
}

/// The length of the frame that `bytes` begin with, prefix included. `None` until the prefix is whole.
fn length(bytes: &[u8], limit: usize) -> Result<Option<usize>, FrameError> {
    match bytes.first_chunk().map(|prefix| u32::from_be_bytes(*prefix) as usize) {
        Some(bytes) if bytes > limit => Err(FrameError::TooLong { bytes, limit }),
        body => Ok(body.map(|bytes| bytes.saturating_add(PREFIX_BYTES))),
    }
}

// === impl Splitter ===

impl Splitter {
    pub(super) fn new(held: Held) -> Self {
        Self { chunk: Bytes::new(), unfinished: Vec::new(), held }
    }

    /// Takes the next chunk. The chunk before must be used up.
    pub(super) fn push(&mut self, chunk: Bytes) {
        debug_assert!(self.chunk.is_empty());
        self.chunk = chunk;
    }

    /// Returns the body of the next frame, or `None` if the chunk is used up. An error loses no byte.
    pub(super) fn next(&mut self, limit: usize) -> Result<Option<Bytes>, FrameError> {
        self.release();
        if self.unfinished.is_empty()
            && let Some(whole) = length(&self.chunk, limit)?
            && whole <= self.chunk.len()
        {
            self.chunk.advance(PREFIX_BYTES);
            return Ok(Some(self.take(whole - PREFIX_BYTES)));
        }
        loop {
            let whole = length(&self.unfinished, limit)?;
            if whole == Some(self.unfinished.len()) {
                return Ok(Some(self.take_unfinished().slice(PREFIX_BYTES..)));
            }
            if self.chunk.is_empty() {
                return Ok(None);
            }
            self.gather(whole.unwrap_or(PREFIX_BYTES))?;
        }
    }

    /// Returns up to `limit` bytes that have arrived and were not returned as a frame.
    pub(super) fn raw(&mut self, limit: usize) -> Bytes {
        if !self.unfinished.is_empty() {
            self.chunk = [&self.take_unfinished()[..], &self.chunk[..]].concat().into();
        }
        self.release();
        self.take(limit.min(self.chunk.len()))
    }

    /// Gives back the room of the last frame that was returned.
    pub(super) fn release(&mut self) {
        if self.unfinished.is_empty() {
            self.held.release();
        }
    }

    /// How many bytes have arrived and were not returned.
    pub(super) fn waiting(&self) -> usize {
        self.unfinished.len() + self.chunk.len()
    }

    /// Moves bytes from the chunk, until the unfinished frame has `wanted` bytes.
    fn gather(&mut self, wanted: usize) -> Result<(), FrameError> {
        let (length, capacity) = (self.unfinished.len(), self.unfinished.capacity());
        let more = (wanted - length).min(self.chunk.len());
        if length + more > capacity {
            // Memory follows the bytes that have arrived, not the length that the prefix claims.
            let capacity = (length + more).max(capacity.saturating_mul(2)).min(wanted);
            self.held.grow_to(capacity)?;
            self.unfinished.reserve_exact(capacity - length);
        }
        let piece = self.take(more);
        self.unfinished.extend_from_slice(&piece);
        Ok(())
    }

    /// Takes bytes from the chunk. A chunk that is used up lets go of its memory.
    fn take(&mut self, bytes: usize) -> Bytes {
        if bytes == self.chunk.len() { std::mem::take(&mut self.chunk) } else { self.chunk.split_to(bytes) }
    }

    fn take_unfinished(&mut self) -> Bytes {
        std::mem::take(&mut self.unfinished).into()
    }
}

/// Leaves out the bytes, which may be secret.
impl fmt::Debug for Splitter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Splitter").field("waiting", &self.waiting()).finish_non_exhaustive()
    }
}
