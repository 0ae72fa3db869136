//! Tells by the first bytes of a connection what its peer wants.

use rustls::server::Acceptor;

use super::{gopher_pipe, http};

/// Maximum bytes read for protocol detection. Beyond it, the connection is closed, after an error response
/// for HTTP. Real HTTP headers and TLS hellos are shorter.
pub(super) const FIRST_BYTES_MAX: usize = 16 << 10;
/// What a TLS record begins with that has a handshake in it: its type, and the first half of its
/// version.
pub(super) const TLS: [u8; 2] = [0x16, 0x03];
/// The type, the version and the length of a TLS record.
const RECORD_HEADER_BYTES: usize = 5;

/// What a peer wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DetectedProtocol {
    /// More bytes are needed.
    Undecided,
    /// TLS, with one of these protocols (ALPN).
    Tls(Vec<Vec<u8>>),
    /// A node that wants a session in WebSocket messages.
    WebSocket,
    /// Anything else over HTTP.
    Http,
    /// A call by GopherPipe.
    GopherPipe,
    /// The protocol of a program that has this place in the list.
    Program(usize),
    /// Nothing that is known here.
    Unknown,
}

/// Tells what the peer wants who sent `bytes` first. `programs` are the beginnings by which programs
/// know their own protocols; they count more than what this crate knows itself.
///
/// What was decided stays so, whatever follows.
pub(super) fn read(bytes: &[u8], programs: &[&[u8]]) -> DetectedProtocol {
    if let Some(found) = programs.iter().position(|first| bytes.starts_with(first)) {
        return DetectedProtocol::Program(found);
    }
    if programs.iter().any(|first| first.starts_with(bytes)) {
        return DetectedProtocol::Undecided;
    }
    match bytes {
        [] => DetectedProtocol::Undecided,
        [first] if *first == TLS[0] => DetectedProtocol::Undecided,
        _ if bytes.starts_with(&TLS) => read_tls(bytes),
        [kind, ..] if gopher_pipe::is_kind(*kind) => DetectedProtocol::GopherPipe,
        _ => http::read(bytes),
    }
}

/// Reads the first message of TLS, record by record.
fn read_tls(bytes: &[u8]) -> DetectedProtocol {
    // Whoever answers an offer that cannot be read sends the alert.
    let unreadable = DetectedProtocol::Tls(Vec::new());
    let (mut acceptor, mut read) = (Acceptor::default(), 0);
    while let Some([_, _, _, high, low]) = bytes[read..].first_chunk::<RECORD_HEADER_BYTES>() {
        let end = read + RECORD_HEADER_BYTES + usize::from(u16::from_be_bytes([*high, *low]));
        if end > FIRST_BYTES_MAX {
            return DetectedProtocol::Unknown;
        }
        let Some(mut record) = bytes.get(read..end) else { break };
        while !record.is_empty() {
            if !matches!(acceptor.read_tls(&mut record), Ok(1..)) {
                return unreadable;
            }
        }
        match acceptor.accept() {
            Ok(None) => read = end,
            Ok(Some(accepted)) => {
                let hello = accepted.client_hello();
                return DetectedProtocol::Tls(
                    hello.alpn().into_iter().flatten().map(<[u8]>::to_vec).collect(),
                );
            }
            Err(_unreadable) => return unreadable,
        }
    }
    DetectedProtocol::Undecided
}

#[cfg(test)]
mod tests;
