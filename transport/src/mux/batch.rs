//! A batch of frames for one vectored write. Small frames are coalesced, and large payloads are not copied.

use std::{collections::VecDeque, io::IoSlice};

use bytes::{Buf, Bytes, BytesMut};

use super::frame::Header;

/// Maximum size in bytes of a payload that is copied next to its header. A larger payload is not copied, and
/// adds one more slice to the write.
const COPIED_BYTES: usize = 2048;

/// Initial capacity for a header and a small payload, so that a new batch allocates only once.
const SMALL_FRAME_BYTES: usize = 128;

/// Frames to write, in order.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pieces: VecDeque<Bytes>,
    /// The bytes that follow the pieces.
    tail: BytesMut,
    length: usize,
}

// === impl Batch ===

impl Batch {
    pub(super) fn put_header(&mut self, header: Header) {
        let before = self.tail.len();
        self.tail.reserve(SMALL_FRAME_BYTES);
        header.put(&mut self.tail);
        self.length += self.tail.len() - before;
    }

    pub(super) fn put_payload(&mut self, bytes: Bytes) {
        self.length += bytes.len();
        if bytes.len() <= COPIED_BYTES {
            self.tail.extend_from_slice(&bytes);
            return;
        }
        if !self.tail.is_empty() {
            self.pieces.push_back(self.tail.split().freeze());
        }
        self.pieces.push_back(bytes);
    }

    pub(crate) const fn len(&self) -> usize {
        self.length
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// The bytes, in order.
    pub(crate) fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        let tail = (!self.tail.is_empty()).then_some(&self.tail[..]);
        self.pieces.iter().map(|piece| &piece[..]).chain(tail)
    }

    /// Fills `slices` with the first pieces, and returns how many it filled.
    pub(crate) fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let filled = slices.iter_mut().zip(self.pieces());
        filled.map(|(slice, piece)| *slice = IoSlice::new(piece)).count()
    }

    /// Removes `written` bytes from the front.
    pub(crate) fn advance(&mut self, mut written: usize) {
        self.length -= written;
        while let Some(piece) = self.pieces.front_mut() {
            if written < piece.len() {
                piece.advance(written);
                return;
            }
            written -= piece.len();
            self.pieces.pop_front();
        }
        self.tail.advance(written);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_written_in_order_for_any_write_size() {
        let payload = |byte: u8, length| Bytes::from(vec![byte; length]);
        for step in [1, 7, 2048, 100_000] {
            let (mut batch, mut expected) = (Batch::default(), Vec::new());
            for (byte, length) in (1..).zip([1, COPIED_BYTES, COPIED_BYTES + 1, 5000, 3]) {
                let header = Header::Data { channel: 0, length: length as u64, is_last: false };
                batch.put_header(header);
                batch.put_payload(payload(byte, length));
                let mut bytes = BytesMut::new();
                header.put(&mut bytes);
                expected.extend([&bytes[..], &payload(byte, length)].concat());
            }
            let mut written: Vec<u8> = Vec::new();
            while !batch.is_empty() {
                let mut slices = [IoSlice::new(&[]); 2];
                let count = batch.slices(&mut slices);
                let bytes: Vec<u8> = slices[..count].iter().flat_map(|slice| slice.to_vec()).collect();
                let taken = step.min(bytes.len());
                written.extend(&bytes[..taken]);
                batch.advance(taken);
            }
            assert_eq!(written, expected);
            assert_eq!(batch.pieces().count(), 0);
        }
    }
}
