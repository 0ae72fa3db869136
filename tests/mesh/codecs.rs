//! Tests of the codecs between nodes: contracts from `.proto` files, custom codecs, and schema evolution.

mod cbor;
mod custom;
mod new_fields;
mod protobuf;
mod raw;
mod result_alias;

use qmesh::Codec;

use self::cbor::CBOR;

/// The codecs for any type that serde supports.
const SERDE_CODECS: [Codec; 4] = [Codec::MessagePack, Codec::Exact, Codec::Json, CBOR];
/// The codecs for the messages of `.proto` files.
const CODECS: [Codec; 5] = [Codec::MessagePack, Codec::Exact, Codec::Json, CBOR, Codec::Protobuf];
