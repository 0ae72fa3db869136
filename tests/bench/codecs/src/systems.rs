//! The systems: each qmesh codec, followed by the bare library for the same format.

use anyhow::Result;
use cbor4ii::core::utils::SliceReader;
use prost::Message;
use qmesh::{
    Codec,
    codecs::{CodecError, CustomCodec},
};
use serde::{Serialize, de::DeserializeSeed};

use crate::orders::Order;

/// A way to turn an order into bytes and back.
#[derive(Debug)]
pub(crate) struct System {
    pub(crate) name: &'static str,
    /// Appends the order to a buffer.
    pub(crate) encode: fn(&Order, &mut Vec<u8>) -> Result<()>,
    pub(crate) decode: fn(&[u8]) -> Result<Order>,
}

/// CBOR, as a custom codec.
struct Cbor;

/// A qmesh codec. It is selected at run time, as in a node.
macro_rules! qmesh_system {
    ($name:literal, $codec:expr) => {
        System {
            name: $name,
            encode: |order, bytes| Ok(std::hint::black_box($codec).append(order, bytes)?),
            decode: |bytes| Ok(std::hint::black_box($codec).decode(bytes)?),
        }
    };
}

pub(crate) static SYSTEMS: [System; 9] = [
    qmesh_system!("qmesh msgpack-exact", Codec::Exact),
    qmesh_system!("qmesh msgpack", Codec::MessagePack),
    System {
        name: "rmp-serde",
        encode: |order, bytes| Ok(rmp_serde::encode::write_named(bytes, order)?),
        decode: |bytes| Ok(rmp_serde::from_slice(bytes)?),
    },
    qmesh_system!("qmesh protobuf", Codec::Protobuf),
    System {
        name: "prost",
        encode: |order, bytes| Ok(order.encode(bytes)?),
        decode: |bytes| Ok(Order::decode(bytes)?),
    },
    qmesh_system!("qmesh json", Codec::Json),
    System {
        name: "serde_json",
        encode: |order, bytes| Ok(serde_json::to_writer(bytes, order)?),
        decode: |bytes| Ok(serde_json::from_slice(bytes)?),
    },
    qmesh_system!("qmesh with cbor4ii added", Codec::custom::<Cbor>()),
    System {
        name: "cbor4ii",
        encode: |order, bytes| Ok(cbor4ii::serde::to_writer(bytes, order)?),
        decode: |bytes| Ok(cbor4ii::serde::from_slice(bytes)?),
    },
];

// === impl Cbor ===

impl CustomCodec for Cbor {
    const NAME: &'static str = "cbor";

    fn encode<T: Serialize>(value: &T, bytes: &mut Vec<u8>) -> Result<(), CodecError> {
        Ok(cbor4ii::serde::to_writer(bytes, value)?)
    }

    fn decode<'de, S: DeserializeSeed<'de>>(bytes: &'de [u8], seed: S) -> Result<S::Value, CodecError> {
        Ok(seed.deserialize(&mut cbor4ii::serde::Deserializer::new(SliceReader::new(bytes)))?)
    }
}
