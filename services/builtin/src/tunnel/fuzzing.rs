//! Fuzz targets for the protocol parsers of tunnels.

use crate::tunnel::{
    postgres::{FirstMessage, KeySearch, first_message},
    socks::{self, Read},
};

/// Parses the first messages of a PostgreSQL client and server. The first byte is the chunk size.
///
/// # Panics
/// If chunking or appending bytes changes the result.
pub fn services_postgres(bytes: &[u8]) {
    let Some((piece, bytes)) = bytes.split_first() else { return };
    let in_pieces = |size: usize| {
        let mut search = KeySearch::new();
        bytes.chunks(size.max(1)).filter_map(|piece| search.read(piece)).collect::<Vec<_>>()
    };
    assert_eq!(in_pieces(usize::from(*piece)), in_pieces(bytes.len()), "in pieces of {piece}");
    for length in 0..bytes.len().min(300) {
        let (from_prefix, from_all) = (first_message(&bytes[..length]), first_message(bytes));
        // A client that requests encryption and does not wait for the reply is treated as starting a session.
        let may_change = matches!(from_prefix, FirstMessage::More | FirstMessage::EncryptionRequest);
        assert!(
            may_change || from_prefix == from_all,
            "{from_prefix:?} became {from_all:?} after {length} bytes"
        );
    }
}

/// Parses the bytes as the greeting and as the request of a SOCKS client.
pub fn services_socks(bytes: &[u8]) {
    check_prefixes(bytes, socks::greeting);
    check_prefixes(bytes, socks::request);
}

/// Checks that appending bytes does not change what was already parsed.
fn check_prefixes<T: PartialEq + std::fmt::Debug>(bytes: &[u8], parse: fn(&[u8]) -> Read<T>) {
    let whole = parse(bytes);
    if let Read::Done(_, length) = &whole {
        assert!(*length <= bytes.len().min(socks::BYTES_MAX));
        assert_eq!(parse(&bytes[..*length]), whole);
    }
    for length in 0..bytes.len().min(600) {
        let from_prefix = parse(&bytes[..length]);
        assert!(
            from_prefix == Read::More || from_prefix == whole,
            "{from_prefix:?} became {whole:?} after {length} bytes"
        );
    }
}
