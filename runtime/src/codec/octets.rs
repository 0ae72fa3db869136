//! Reads a sequence of `u8` with one byte per element.

use serde::{
    Deserializer,
    de::{
        Error as _, IntoDeserializer, Visitor,
        value::{SeqDeserializer, U32Deserializer},
    },
    forward_to_deserialize_any,
};

use crate::codec::{
    depth::TOO_DEEP,
    unreadable::{DecodeFailed, DecodeResult},
};

/// Maximum number of options and newtypes around a `u8`. Decoding fails beyond this limit, so that a
/// recursive type cannot recurse forever.
const WRAPPERS_MAX: u8 = 32;

/// Deserializes one element. A newer version of the element type may wrap the number in options or newtypes,
/// or read it as an enum variant.
#[derive(Clone, Copy, Debug)]
struct Octet {
    value: u8,
    wrappers_left: u8,
}

pub(super) fn visit_octets<'de, V: Visitor<'de>>(octets: &'de [u8], visitor: V) -> DecodeResult<V::Value> {
    let octet = |&value: &u8| Octet { value, wrappers_left: WRAPPERS_MAX };
    let mut octets = SeqDeserializer::<_, DecodeFailed>::new(octets.iter().map(octet));
    let value = visitor.visit_seq(&mut octets)?;
    octets.end()?;
    Ok(value)
}

impl Octet {
    fn unwrap_level(self) -> DecodeResult<Self> {
        let wrappers_left = self.wrappers_left.checked_sub(1);
        let wrappers_left = wrappers_left.ok_or_else(|| DecodeFailed::custom(TOO_DEEP))?;
        Ok(Self { wrappers_left, ..self })
    }
}

// === impl Deserializer ===

impl IntoDeserializer<'_, DecodeFailed> for Octet {
    type Deserializer = Self;

    #[inline]
    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Octet {
    type Error = DecodeFailed;

    #[inline]
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> DecodeResult<V::Value> {
        visitor.visit_u8(self.value)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> DecodeResult<V::Value> {
        visitor.visit_some(self.unwrap_level()?)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> DecodeResult<V::Value> {
        visitor.visit_newtype_struct(self.unwrap_level()?)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> DecodeResult<V::Value> {
        visitor.visit_enum(U32Deserializer::new(self.value.into()))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map struct identifier ignored_any
    }
}
