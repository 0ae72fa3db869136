//! The deserializer of the `protobuf` codec. It passes its bytes to a message, which is either the whole
//! value or the only argument of a call.

use serde::{
    Deserializer,
    de::{DeserializeSeed, SeqAccess, Visitor},
    forward_to_deserialize_any,
};

use super::ProtobufError;

/// Reads one message.
#[derive(Debug)]
pub(crate) struct Reader<'de>(pub(crate) &'de [u8]);

/// The arguments of a call. Holds the request until it is read.
struct Arguments<'de>(Option<Reader<'de>>);

// === impl Reader ===

impl<'de> Deserializer<'de> for Reader<'de> {
    type Error = ProtobufError;

    #[inline]
    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, ProtobufError> {
        Err(ProtobufError::no_message())
    }

    #[inline]
    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ProtobufError> {
        visitor.visit_borrowed_bytes(self.0)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ProtobufError> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ProtobufError> {
        if self.0.is_empty() { visitor.visit_unit() } else { Err(ProtobufError::no_message()) }
    }

    #[inline]
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        parameters: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ProtobufError> {
        match (parameters, self.0) {
            ([_request], _) => visitor.visit_seq(Arguments(Some(self))),
            ([], []) => visitor.visit_seq(Arguments(None)),
            ([], _) => {
                Err(ProtobufError("the requests are a stream, so the arguments have to be empty".into()))
            }
            _ => Err(ProtobufError::no_message()),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string option unit_struct newtype_struct seq
        tuple tuple_struct map enum identifier ignored_any
    }
}

// === impl Arguments ===

impl<'de> SeqAccess<'de> for Arguments<'de> {
    type Error = ProtobufError;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, ProtobufError> {
        self.0.take().map(|request| seed.deserialize(request)).transpose()
    }
}
