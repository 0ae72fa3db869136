//! Zero-copy transfer of large `Bytes` values. The sender passes the value's memory to the transport, and the
//! receiver gets the buffer into which the value was read.
//!
//! serde can only copy bytes, so this works only where `Bytes` is the whole value, not within other types.

use std::any::Any;

use bytes::Bytes;
use rmp::Marker;

use crate::codec::Codec;

/// Minimum size in bytes of a value that is shared rather than copied. A smaller value is not read into its
/// own buffer, so sharing it would keep the channel's whole buffer alive for as long as the program holds the
/// value.
const SHARED_BYTES_MIN: usize = 64 * 1024;

/// The MessagePack header of a large byte string: a marker and the length.
type Head = [u8; 5];

impl Codec {
    /// Returns the value as `Bytes` if it can be sent without a copy. Its encoding is then
    /// [`head_of_shared`](Self::head_of_shared) followed by those bytes.
    #[inline]
    pub(crate) fn shareable<T: 'static>(self, value: &T) -> Option<&Bytes> {
        let bytes = (value as &dyn Any).downcast_ref::<Bytes>()?;
        (bytes.len() >= SHARED_BYTES_MIN && self.form().is_some()).then_some(bytes)
    }

    /// Returns the header of a [shareable](Self::shareable) value. Message limits keep values below 4 GiB.
    pub(crate) fn head_of_shared(content: &[u8]) -> Head {
        let [a, b, c, d] = u32::try_from(content.len()).unwrap_or(u32::MAX).to_be_bytes();
        [Marker::Bin32.to_u8(), a, b, c, d]
    }

    /// Decodes a large `Bytes` value without a copy, as a slice of `memory`, which must contain `encoded`.
    /// Returns `None` for any other value, which has to be decoded normally.
    #[inline]
    pub(crate) fn share<T: 'static>(self, memory: &Bytes, encoded: &[u8]) -> Option<T> {
        let mut value = None::<T>;
        let bytes = (&mut value as &mut dyn Any).downcast_mut::<Option<Bytes>>()?;
        let (head, content) = encoded.split_first_chunk()?;
        if content.len() >= SHARED_BYTES_MIN
            && self.form().is_some()
            && *head == Self::head_of_shared(content)
        {
            *bytes = Some(memory.slice_ref(content));
        }
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_bytes_are_encoded_as_usual_and_decoded_without_a_copy() {
        for codec in [Codec::MessagePack, Codec::Exact] {
            for length in [SHARED_BYTES_MIN, SHARED_BYTES_MIN + 1, 1 << 20] {
                let value = Bytes::from(vec![7; length]);
                let content = codec.shareable(&value).unwrap();
                let encoded = Bytes::from([&Codec::head_of_shared(content)[..], content].concat());
                assert_eq!(encoded, codec.encode(&value).unwrap());
                let shared: Bytes = codec.share(&encoded, &encoded).unwrap();
                assert_eq!((shared.as_ptr(), &shared), (encoded[5..].as_ptr(), &value));
            }
        }
    }

    #[test]
    fn other_values_are_not_shared() {
        let (small, large) = (Bytes::from(vec![7; SHARED_BYTES_MIN - 1]), Bytes::from(vec![7; 1 << 17]));
        assert_eq!(Codec::Exact.shareable(&small), None);
        assert_eq!(Codec::Json.shareable(&large), None);
        assert_eq!(Codec::Exact.shareable(&large.to_vec()), None);
        let share = |encoded: Vec<u8>| {
            let encoded = Bytes::from(encoded);
            Codec::Exact.share::<Bytes>(&encoded, &encoded)
        };
        let encoded = Codec::Exact.encode(&large).unwrap();
        assert_eq!(share(Codec::Exact.encode(&small).unwrap()), None);
        assert_eq!(share(Codec::Exact.encode(&"x".repeat(1 << 17)).unwrap()), None, "a string");
        assert_eq!(share(encoded[..encoded.len() - 1].to_vec()), None, "a truncated value");
        assert_eq!(share([&encoded[..], &[0]].concat()), None, "a trailing byte");
        let encoded = Bytes::from(encoded);
        assert_eq!(Codec::Exact.share::<Vec<u8>>(&encoded, &encoded), None);
    }
}
