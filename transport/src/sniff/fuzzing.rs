//! Fuzz targets for the first bytes that any peer may send. See [`crate::fuzzing`].

#![expect(clippy::missing_panics_doc, reason = "a fuzz target panics where something is wrong")]

use super::{
    first_bytes::{self, DetectedProtocol},
    gopher_pipe::Header,
    refusal::Client,
};

/// Maximum number of prefixes of an input to compare with the whole input.
const PREFIXES_MAX: usize = 64;

/// Fuzzes protocol detection with two custom protocols. Further bytes must never change a detected protocol,
/// or the part of a refusal that was already sent.
pub fn transport_first_bytes(bytes: &[u8]) {
    let custom_prefixes: [&[u8]; 2] = [b"SSH-", b"\x01chat"];
    let whole = first_bytes::read(bytes, &custom_prefixes);
    let refusal = |bytes| [Client::Http2, Client::Qtalk].map(|client| client.respond(bytes, "no").bytes);
    let whole_refusals = refusal(bytes);
    for length in (0..bytes.len()).step_by(bytes.len() / PREFIXES_MAX + 1) {
        assert!(
            whole_refusals.iter().zip(refusal(&bytes[..length])).all(|(all, sent)| all.starts_with(&sent))
        );
        let detected = first_bytes::read(&bytes[..length], &custom_prefixes);
        assert!(
            detected == DetectedProtocol::Undecided || detected == whole,
            "{detected:?} after {length} bytes, and then {whole:?}"
        );
    }
}

/// Fuzzes the GopherPipe decoder with consecutive frame headers.
pub fn transport_gopher_pipe(bytes: &[u8]) {
    let (headers, _) = bytes.as_chunks();
    for header in headers {
        if let Some(read) = Header::decode(*header) {
            assert_eq!(read.encode(), *header);
            drop(read.kind.answer());
        }
    }
}
