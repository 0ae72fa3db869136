//! Tracks the frame boundaries in a WebSocket's input. Sans-I/O.
//!
//! tungstenite allocates a frame's whole payload when it sees the header, and does not report that. Reading the
//! headers first lets a server account for the memory before it is allocated.

use std::io::Cursor;

use tokio_tungstenite::tungstenite::protocol::frame::{FrameHeader, coding::OpCode};

/// The longest frame header: two bytes, a 64-bit length and a mask.
const FRAME_HEAD_BYTES_MAX: usize = 14;

/// A position in a stream of frames.
#[derive(Debug, Default)]
pub(super) struct Position {
    /// The received bytes of an incomplete header.
    header: Vec<u8>,
    /// The bytes that the current frame still lacks.
    payload_left: u64,
    /// The total payload of an unfinished message's frames, if the message is fragmented.
    fragments: Option<u64>,
}

impl Position {
    /// Advances past `bytes`. Returns the largest buffer that a header among them calls for.
    pub(super) fn advance(&mut self, mut bytes: &[u8]) -> u64 {
        let mut largest = 0;
        loop {
            let skipped = bytes.len().min(usize::try_from(self.payload_left).unwrap_or(usize::MAX));
            self.payload_left -= skipped as u64;
            bytes = &bytes[skipped..];
            if bytes.is_empty() {
                return largest;
            }
            let known = self.header.len();
            self.header.extend_from_slice(&bytes[..bytes.len().min(FRAME_HEAD_BYTES_MAX - known)]);
            let mut cursor = Cursor::new(&self.header);
            // If the header is invalid, tungstenite fails on the same bytes.
            let Ok(Some((header, length))) = FrameHeader::parse(&mut cursor) else { return largest };
            let header_bytes = usize::try_from(cursor.position()).expect("a header is short");
            bytes = &bytes[header_bytes - known..];
            self.header.clear();
            largest = largest.max(self.start_frame(&header, length));
        }
    }

    /// Whether no frame or message is incomplete.
    pub(super) const fn is_between_messages(&self) -> bool {
        self.header.is_empty() && self.payload_left == 0 && self.fragments.is_none()
    }

    fn start_frame(&mut self, header: &FrameHeader, length: u64) -> u64 {
        self.payload_left = length;
        if matches!(header.opcode, OpCode::Control(_)) || (header.is_final && self.fragments.is_none()) {
            return length;
        }
        let total = self.fragments.unwrap_or(0).saturating_add(length);
        self.fragments = (!header.is_final).then_some(total);
        // Fragments are copied into a buffer that grows by doubling.
        total.saturating_mul(2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_found_wherever_the_input_is_split() {
        let (first, ping, last) =
            ([&[0x02, 126, 1, 0][..], &[7; 256]].concat(), [0x89, 1, 7], [0x80, 2, 7, 7]);
        let input = [&first[..], &ping, &last].concat();
        for size in 1..=input.len() {
            let (mut position, mut largest) = (Position::default(), 0);
            for (index, chunk) in input.chunks(size).enumerate() {
                assert_eq!(position.is_between_messages(), index == 0);
                largest = largest.max(position.advance(chunk));
            }
            assert_eq!((largest, position.is_between_messages()), (2 * 258, true));
        }
    }
}
