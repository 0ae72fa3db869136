//! The fuzz target for the NATS command parser.

use crate::nats::command::take;

/// Parses the bytes as the commands of a client.
///
/// # Panics
/// If appending bytes changes what was already parsed.
pub fn services_nats(bytes: &[u8]) {
    let whole = take(&mut &*bytes);
    for length in 0..bytes.len().min(300) {
        let from_prefix = take(&mut &bytes[..length]);
        assert!(
            from_prefix == Ok(None) || from_prefix == whole,
            "{from_prefix:?} became {whole:?} after {length} bytes"
        );
    }
    let (mut rest, mut before) = (bytes, bytes.len());
    while let Ok(Some(_)) = take(&mut rest) {
        assert!(std::mem::replace(&mut before, rest.len()) > rest.len());
    }
}
