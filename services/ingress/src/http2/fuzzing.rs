//! The fuzz target of the frames.

use super::frames::Frames;

/// The frames of an HTTP/2 client. How they are split does not change their headers.
///
/// # Panics
/// That property is violated.
pub fn ingress_http2(bytes: &[u8]) {
    let read = |piece_bytes| {
        let mut frames = Frames::default();
        let mut headers = Vec::new();
        for mut piece in bytes.chunks(piece_bytes) {
            while !piece.is_empty() {
                let step = frames.advance(piece);
                assert!(step.acknowledgement_at.unwrap_or(0) < step.bytes);
                headers.extend(step.header);
                piece = &piece[step.bytes..];
            }
        }
        (frames, headers)
    };
    assert_eq!(read(usize::MAX), read(2));
}
