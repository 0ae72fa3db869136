//! Sans-I/O framing: a four-byte big-endian length, then one value.

use std::fmt;

use bytes::{Buf, Bytes};
use serde::Serialize;

use super::{FrameError, room::Reservation};
use crate::Codec;

const PREFIX_BYTES: usize = 4;
/// The first byte of a frame that ends a stream with an error. No JSON or CBOR value starts with it, so a
/// peer without this extension also reports an error.
const FAILURE: u8 = 0x1c;

/// Splits the chunks of a channel into frames.
pub(super) struct Splitter {
    /// Received bytes that have not been parsed yet.
    chunk: Bytes,
    /// The start of a frame that spans several chunks, including its length prefix.
    unfinished: Vec<u8>,
    /// The memory budget reserved for the partial frame. It stays reserved after the frame is returned, until
    /// the next read, because an application that stops reading is usually still waiting to forward that
    /// frame.
    reservation: Reservation,
}

/// Encodes a value as a frame.
pub(super) fn from_value<T: Serialize + ?Sized>(codec: Codec, value: &T) -> Result<Bytes, FrameError> {
    finish_frame(append_newline(codec, codec.append(new_frame(60), value)?))
}

/// Frames an already encoded value.
pub(super) fn from_encoded(codec: Codec, value: &[u8]) -> Result<Bytes, FrameError> {
    let mut frame = new_frame(value.len() + 1);
    frame.extend_from_slice(value);
    finish_frame(append_newline(codec, frame))
}

/// Builds a frame that ends a stream with an error.
pub(super) fn from_failure(text: &str) -> Result<Bytes, FrameError> {
    let mut frame = new_frame(text.len() + 1);
    frame.push(FAILURE);
    frame.extend_from_slice(text.as_bytes());
    finish_frame(frame)
}

/// Extracts the value from a frame body.
pub(super) fn value(codec: Codec, body: Bytes) -> Result<Bytes, FrameError> {
    match &*body {
        [FAILURE, text @ ..] => Err(FrameError::Failed(String::from_utf8_lossy(text).into_owned())),
        // Treat an empty body as null, because JavaScript writes nothing for `undefined`.
        [] if codec == Codec::Json => Ok(codec.null()),
        _ => Ok(body),
    }
}

fn new_frame(body_bytes: usize) -> Vec<u8> {
    let mut frame = Vec::with_capacity(PREFIX_BYTES + body_bytes);
    frame.extend_from_slice(&[0; PREFIX_BYTES]);
    frame
}

/// Ends JSON with a newline, as Go does.
fn append_newline(codec: Codec, mut frame: Vec<u8>) -> Vec<u8> {
    if codec == Codec::Json && frame.last() != Some(&b'\n') {
        frame.push(b'\n');
    }
    frame
}

fn finish_frame(mut frame: Vec<u8>) -> Result<Bytes, FrameError> {
    let bytes = frame.len() - PREFIX_BYTES;
    let length = u32::try_from(bytes).or(Err(FrameError::TooLong { bytes, limit: u32::MAX as usize }))?;
    frame[..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    Ok(frame.into())
}

/// Returns the length of the first frame in `bytes`, including the prefix, or `None` if the prefix is
/// incomplete.
fn length(bytes: &[u8], limit: usize) -> Result<Option<usize>, FrameError> {
    match bytes.first_chunk().map(|prefix| u32::from_be_bytes(*prefix) as usize) {
        Some(bytes) if bytes > limit => Err(FrameError::TooLong { bytes, limit }),
        body => Ok(body.map(|bytes| bytes.saturating_add(PREFIX_BYTES))),
    }
}

// === impl Splitter ===

impl Splitter {
    pub(super) fn new(reservation: Reservation) -> Self {
        Self { chunk: Bytes::new(), unfinished: Vec::new(), reservation }
    }

    /// Adds the next chunk. The previous chunk must be fully consumed.
    pub(super) fn push(&mut self, chunk: Bytes) {
        debug_assert!(self.chunk.is_empty());
        self.chunk = chunk;
    }

    /// Returns the body of the next frame, or `None` if the chunk is consumed. No bytes are lost on error.
    pub(super) fn next(&mut self, limit: usize) -> Result<Option<Bytes>, FrameError> {
        self.release();
        if self.unfinished.is_empty()
            && let Some(frame_bytes) = length(&self.chunk, limit)?
            && frame_bytes <= self.chunk.len()
        {
            self.chunk.advance(PREFIX_BYTES);
            return Ok(Some(self.take(frame_bytes - PREFIX_BYTES)));
        }
        loop {
            let frame_bytes = length(&self.unfinished, limit)?;
            if frame_bytes == Some(self.unfinished.len()) {
                return Ok(Some(self.take_unfinished().slice(PREFIX_BYTES..)));
            }
            if self.chunk.is_empty() {
                return Ok(None);
            }
            self.fill_unfinished(frame_bytes.unwrap_or(PREFIX_BYTES))?;
        }
    }

    /// Returns up to `limit` buffered bytes, ignoring framing.
    pub(super) fn raw(&mut self, limit: usize) -> Bytes {
        if !self.unfinished.is_empty() {
            self.chunk = [&self.take_unfinished()[..], &self.chunk[..]].concat().into();
        }
        self.release();
        self.take(limit.min(self.chunk.len()))
    }

    /// Releases the budget held by the last returned frame.
    pub(super) fn release(&mut self) {
        if self.unfinished.is_empty() {
            self.reservation.release();
        }
    }

    /// Returns the number of buffered bytes.
    pub(super) fn waiting(&self) -> usize {
        self.unfinished.len() + self.chunk.len()
    }

    /// Moves bytes from the chunk until the partial frame has `wanted` bytes.
    fn fill_unfinished(&mut self, wanted: usize) -> Result<(), FrameError> {
        let (length, capacity) = (self.unfinished.len(), self.unfinished.capacity());
        let more = (wanted - length).min(self.chunk.len());
        if length + more > capacity {
            // Allocate for the bytes received, not for the length that the prefix claims.
            let capacity = (length + more).max(capacity.saturating_mul(2)).min(wanted);
            self.reservation.grow_to(capacity)?;
            self.unfinished.reserve_exact(capacity - length);
        }
        let piece = self.take(more);
        self.unfinished.extend_from_slice(&piece);
        Ok(())
    }

    /// Takes bytes from the chunk, and frees the chunk once it is consumed.
    fn take(&mut self, bytes: usize) -> Bytes {
        if bytes == self.chunk.len() { std::mem::take(&mut self.chunk) } else { self.chunk.split_to(bytes) }
    }

    fn take_unfinished(&mut self) -> Bytes {
        std::mem::take(&mut self.unfinished).into()
    }
}

/// Omits the bytes, which may be secret.
impl fmt::Debug for Splitter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Splitter").field("waiting", &self.waiting()).finish_non_exhaustive()
    }
}
