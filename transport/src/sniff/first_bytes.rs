//! Detects a connection's protocol from its first bytes.

use rustls::server::Acceptor;

use super::{gopher_pipe, http};

/// Maximum bytes read for protocol detection. Beyond it, the connection is closed, after an error response
/// for HTTP. Real HTTP headers and TLS hellos are shorter.
pub(super) const FIRST_BYTES_MAX: usize = 16 << 10;
/// The first bytes of a TLS handshake record: its type, and the major version.
pub(super) const TLS: [u8; 2] = [0x16, 0x03];
/// The size of a TLS record header: type, version and length.
const RECORD_HEADER_BYTES: usize = 5;

/// The result of protocol detection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DetectedProtocol {
    /// More bytes are needed.
    Undecided,
    /// TLS, offering these ALPN protocols.
    Tls(Vec<Vec<u8>>),
    /// A node that requests a session over WebSocket.
    WebSocket,
    /// Any other HTTP request.
    Http,
    /// A GopherPipe call.
    GopherPipe,
    /// The custom protocol at this index in the list.
    Custom(usize),
    /// An unknown protocol.
    Unknown,
}

/// Detects the protocol of a connection that starts with `bytes`. `custom_prefixes` identifies the custom
/// protocols, which take precedence over the built-in ones.
///
/// Once a protocol is detected, further bytes never change the result.
pub(super) fn read(bytes: &[u8], custom_prefixes: &[&[u8]]) -> DetectedProtocol {
    if let Some(found) = custom_prefixes.iter().position(|first| bytes.starts_with(first)) {
        return DetectedProtocol::Custom(found);
    }
    if custom_prefixes.iter().any(|first| first.starts_with(bytes)) {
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

/// Parses the ClientHello, record by record.
fn read_tls(bytes: &[u8]) -> DetectedProtocol {
    // Report a malformed ClientHello as TLS, so that the TLS handler sends the alert.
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
