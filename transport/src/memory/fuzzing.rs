//! Fuzz target for the handshake messages of memory endpoints. See [`crate::fuzzing`].

#![expect(clippy::missing_panics_doc, reason = "a fuzz target panics where something is wrong")]

use bytes::Bytes;

use super::frame::Frame;

/// Fuzzes the frame decoder.
pub fn transport_memory_frame(bytes: &[u8]) {
    let bytes = Bytes::copy_from_slice(bytes);
    if let Ok(frame) = Frame::decode(bytes.clone()) {
        assert_eq!(frame.encode(), bytes, "{frame:?}");
    }
}
