//! The fuzz target for frames and their headers.

use bytes::Bytes;

use super::{
    Room, clean_selector,
    frame::{self, Splitter},
    header::{CallHeader, ResponseHeader},
    room::Reservation,
};
use crate::Codec;

/// Splits bytes into frames and parses each as a header. The result must not depend on the chunk size.
///
/// # Panics
///
/// If the splitter or the header parser has a bug.
pub fn qtalk_frames(bytes: &[u8]) {
    let frames = split(bytes, bytes.len().max(1));
    for chunk_bytes in [1, 7] {
        assert_eq!(split(bytes, chunk_bytes), frames);
    }
    for body in frames {
        for codec in [Codec::Json, Codec::Cbor] {
            let Ok(value) = frame::value(codec, body.clone()) else { continue };
            if let Ok(header) = CallHeader::decode(codec, &value) {
                let written = codec.encode(&header).expect("a header can be written");
                let clean = clean_selector(&header.selector);
                assert_eq!(clean_selector(&clean), clean);
                assert_eq!(CallHeader::decode(codec, &written), Ok(header));
            }
            if codec.decode::<ResponseHeader>(&value).is_ok() {
                assert_eq!(codec.check(&value), Ok(()));
            }
        }
    }
}

/// Returns the frames before the first error.
fn split(bytes: &[u8], chunk_bytes: usize) -> Vec<Bytes> {
    // An unlimited memory budget, which only measures how much the splitter reserves.
    let room = Room::new(usize::MAX);
    let (mut splitter, mut frames) = (Splitter::new(Reservation::empty(&room, None, 0)), Vec::new());
    'chunks: for chunk in bytes.chunks(chunk_bytes) {
        splitter.push(Bytes::copy_from_slice(chunk));
        loop {
            match splitter.next(16 << 20) {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(_) => break 'chunks,
            }
        }
        assert!(room.held() <= 2 * splitter.waiting(), "memory is reserved for bytes that have not arrived");
    }
    drop(splitter);
    assert_eq!(room.held(), 0);
    frames
}
