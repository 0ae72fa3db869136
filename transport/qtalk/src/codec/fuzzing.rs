//! Fuzz targets for the JSON and CBOR decoders.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Codec, plain_cbor};

/// A type that exercises every method of the deserializer.
#[derive(Debug, Deserialize, Serialize)]
enum Shape {
    Unit,
    Nothing(()),
    Numbers(u8, i64, u128, Option<f64>),
    Fields { text: String, bytes: Vec<u8> },
    Keys(BTreeMap<i64, bool>),
    More(Vec<Self>),
}

/// Decodes a CBOR value, and checks that `plain_cbor` is idempotent.
///
/// # Panics
///
/// If the decoder has a bug.
pub fn qtalk_cbor(bytes: &[u8]) {
    check_round_trip(Codec::Cbor, bytes);
    if let Ok(plain) = plain_cbor(bytes) {
        assert_eq!(Codec::Cbor.check(bytes), Ok(()));
        assert_eq!(plain_cbor(&plain), Ok(plain));
    }
}

/// Decodes a JSON value.
///
/// # Panics
///
/// If the decoder has a bug.
pub fn qtalk_json(bytes: &[u8]) {
    check_round_trip(Codec::Json, bytes);
}

/// Checks that any value that decodes is well-formed, and can be encoded and decoded again.
fn check_round_trip(codec: Codec, bytes: &[u8]) {
    if let Ok(value) = codec.decode::<serde_json::Value>(bytes) {
        assert_eq!(codec.check(bytes), Ok(()));
        assert_eq!(codec.encode(&value).and_then(|written| codec.decode(&written)), Ok(value));
    }
    if let Ok(shape) = codec.decode::<Shape>(bytes) {
        assert_eq!(codec.check(bytes), Ok(()));
        assert_eq!(codec.encode(&shape).and_then(|written| codec.check(&written)), Ok(()));
    }
}
