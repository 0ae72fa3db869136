//! Protobuf-style varints of one to ten bytes: seven bits per byte, least significant first.

use bytes::BufMut;

/// Maximum length of a varint, in bytes.
const VARINT_BYTES: usize = 10;

/// The varint is invalid: it has more than 64 bits, or is not minimally encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct InvalidVarint;

/// A decoded value, and the offset of the first byte after it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Decoded<T> {
    pub(crate) value: T,
    pub(crate) end: usize,
}

pub(super) fn put(out: &mut impl BufMut, mut number: u64) {
    while number >= 0x80 {
        out.put_u8(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.put_u8(number.to_le_bytes()[0]);
}

/// Decodes the varint at the front of `bytes`, and returns it with its length. Returns `None` if it is
/// incomplete.
pub(super) fn get(bytes: &[u8]) -> Result<Option<Decoded<u64>>, InvalidVarint> {
    let mut number = 0;
    for (at, byte) in bytes.iter().take(VARINT_BYTES).enumerate() {
        let bits = u64::from(byte & 0x7f);
        if at == VARINT_BYTES - 1 && *byte > 1 {
            return Err(InvalidVarint);
        }
        number |= bits << (7 * at);
        if byte & 0x80 == 0 {
            let is_longer_than_needed = at > 0 && *byte == 0;
            return if is_longer_than_needed {
                Err(InvalidVarint)
            } else {
                Ok(Some(Decoded { value: number, end: at + 1 }))
            };
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(number: u64) -> Vec<u8> {
        let mut out = Vec::new();
        put(&mut out, number);
        out
    }

    #[test]
    fn the_encoding_matches_protobuf() {
        assert_eq!(bytes(0), [0]);
        assert_eq!(bytes(127), [0x7f]);
        assert_eq!(bytes(300), [0xac, 2]);
        assert_eq!(bytes(u64::MAX), [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1]);
    }

    #[test]
    fn non_minimal_and_oversized_varints_are_rejected() {
        assert_eq!(get(&[0x80, 0]), Err(InvalidVarint));
        assert_eq!(get(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2]), Err(InvalidVarint));
        assert_eq!(get(&[0x80; 10]), Err(InvalidVarint));
        assert_eq!(get(&[0x80; 9]), Ok(None));
    }

    proptest::proptest! {
        #[test]
        fn any_number_round_trips(number: u64, more: Vec<u8>) {
            let bytes = bytes(number);
            assert_eq!(get(&[&bytes[..], &more].concat()), Ok(Some(Decoded { value: number, end: bytes.len() })));
            assert_eq!(get(&bytes[..bytes.len() - 1]), Ok(None));
        }
    }
}
