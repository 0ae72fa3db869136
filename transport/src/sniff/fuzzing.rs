//! Fuzz targets: what any peer may send first. See [`crate::fuzzing`].

#![expect(clippy::missing_panics_doc, reason = "a fuzz target panics where something is wrong")]

use super::{
    first_bytes::{self, DetectedProtocol},
    gopher_pipe::Header,
};

/// How many beginnings of an input are compared with the whole.
const CUTS_MAX: usize = 64;

/// The first bytes of a connection, while two programs have protocols of their own. What was decided
/// stays so.
pub fn transport_first_bytes(bytes: &[u8]) {
    let programs: [&[u8]; 2] = [b"SSH-", b"\x01chat"];
    let whole = first_bytes::read(bytes, &programs);
    for cut in (0..bytes.len()).step_by(bytes.len() / CUTS_MAX + 1) {
        let detected = first_bytes::read(&bytes[..cut], &programs);
        assert!(
            detected == DetectedProtocol::Undecided || detected == whole,
            "{detected:?} after {cut} bytes, and then {whole:?}"
        );
    }
}

/// The headers of frames of GopherPipe, one after the other.
pub fn transport_gopher_pipe(bytes: &[u8]) {
    let (headers, _) = bytes.as_chunks();
    for header in headers {
        if let Some(read) = Header::decode(*header) {
            assert_eq!(read.encode(), *header);
            drop(read.kind.answer());
        }
    }
}
