//! Passes Protobuf messages through code that is generic over serde.
//!
//! The `protobuf` codec is a serializer and a deserializer that accept only encoded messages. A message's
//! `Serialize` and `Deserialize` implementations recognise this codec by its error type, and delegate to
//! prost. With any other serializer, a message is a struct with named fields. The choice is made at compile
//! time, so other types and codecs have no overhead.

mod oneof;
#[cfg(feature = "node")]
mod reader;
mod status;
#[cfg(feature = "node")]
mod writer;

pub use oneof::read_oneof;
pub(crate) use status::RpcStatus;
#[cfg(feature = "node")]
pub(crate) use {reader::Reader, writer::Writer};

use std::{
    any::TypeId,
    fmt::{self, Display},
    marker::PhantomData,
};

use prost::Message;
use serde::{Deserializer, Serializer, de, ser};

/// Messages up to this size are encoded on the stack.
const STACK_BYTES: usize = 512;

/// An error encoding or decoding a value with the `protobuf` codec.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct ProtobufError(Box<str>);

/// A visitor that decodes a message of type `M` from bytes.
struct MessageVisitor<M>(PhantomData<M>);

/// Includes the modules that a build script generated under this name with `qmesh_build::Protos::write`, one
/// for each Protobuf package.
#[macro_export]
macro_rules! include_protos {
    ($name:literal) => {
        ::core::include!(::core::concat!(::core::env!("OUT_DIR"), "/", $name, ".rs"));
    };
}

/// Serializes a message as Protobuf if that is the codec, and with `by_fields` otherwise.
///
/// # Errors
/// The serializer fails.
#[inline]
pub fn write_message<M: Message, S: Serializer>(
    message: &M,
    serializer: S,
    by_fields: impl FnOnce(&M, S) -> Result<S::Ok, S::Error>,
) -> Result<S::Ok, S::Error> {
    if is_protobuf::<S::Error>() {
        write_encoded(message, serializer)
    } else {
        by_fields(message, serializer)
    }
}

/// Deserializes a message from Protobuf if that is the codec, and with `by_fields` otherwise.
///
/// # Errors
/// The input is not a valid message of this type.
#[inline]
pub fn read_message<'de, M: Message + Default, D: Deserializer<'de>>(
    deserializer: D,
    by_fields: impl FnOnce(D) -> Result<M, D::Error>,
) -> Result<M, D::Error> {
    if is_protobuf::<D::Error>() { read_encoded(deserializer) } else { by_fields(deserializer) }
}

/// Whether `E` is the error type of the `protobuf` codec. serde's error types need not be `'static`, so the
/// standard `TypeId` cannot be used directly.
#[inline]
pub(crate) fn is_protobuf<E>() -> bool {
    typeid::of::<E>() == TypeId::of::<ProtobufError>()
}

pub(crate) fn write_encoded<S: Serializer>(message: &impl Message, serializer: S) -> Result<S::Ok, S::Error> {
    let length = message.encoded_len();
    if length <= STACK_BYTES {
        let mut bytes = [0; STACK_BYTES];
        message.encode_raw(&mut &mut bytes[..length]);
        serializer.serialize_bytes(&bytes[..length])
    } else {
        let mut bytes = Vec::with_capacity(length);
        message.encode_raw(&mut bytes);
        serializer.serialize_bytes(&bytes)
    }
}

pub(crate) fn read_encoded<'de, M: Message + Default, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<M, D::Error> {
    deserializer.deserialize_bytes(MessageVisitor(PhantomData))
}

// === impl MessageVisitor ===

impl<M: Message + Default> de::Visitor<'_> for MessageVisitor<M> {
    type Value = M;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a Protobuf message")
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<M, E> {
        M::decode(bytes).map_err(E::custom)
    }
}

// === impl ProtobufError ===

#[cfg(feature = "node")]
impl ProtobufError {
    #[cold]
    fn no_message() -> Self {
        Self("the codec `protobuf` carries only the messages of .proto files; choose another codec".into())
    }
}

impl ser::Error for ProtobufError {
    #[cold]
    fn custom<T: Display>(detail: T) -> Self {
        Self(detail.to_string().into())
    }
}

impl de::Error for ProtobufError {
    #[cold]
    fn custom<T: Display>(detail: T) -> Self {
        Self(detail.to_string().into())
    }
}
