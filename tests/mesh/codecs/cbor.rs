//! CBOR, as a codec that a program adds.

use std::cell::Cell;

use cbor4ii::core::utils::SliceReader;
use qmesh::{
    Codec,
    codecs::{CodecError, CustomCodec},
};
use serde::{Serialize, de::DeserializeSeed};

pub(crate) const CBOR: Codec = Codec::custom::<Cbor>();

thread_local! {
    /// How many values this thread has decoded. All nodes of a test run on the test's thread.
    pub(crate) static DECODED: Cell<usize> = const { Cell::new(0) };
}

struct Cbor;

impl CustomCodec for Cbor {
    const NAME: &'static str = "cbor";

    fn encode<T: Serialize>(value: &T, bytes: &mut Vec<u8>) -> Result<(), CodecError> {
        Ok(cbor4ii::serde::to_writer(bytes, value)?)
    }

    fn decode<'de, S: DeserializeSeed<'de>>(bytes: &'de [u8], seed: S) -> Result<S::Value, CodecError> {
        DECODED.set(DECODED.get() + 1);
        Ok(seed.deserialize(&mut cbor4ii::serde::Deserializer::new(SliceReader::new(bytes)))?)
    }
}
