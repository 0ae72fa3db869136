//! Tests whether a value is a `u8`. A sequence of `u8` is written with one byte per element.

use std::fmt::Display;

use serde::{
    Serialize, Serializer,
    ser::{self, Impossible},
};

/// A serializer that accepts a `u8`, and rejects any other value without reading its content.
#[derive(Clone, Copy, Debug)]
pub(super) struct OnlyOctet;

/// The value is not a `u8`.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("no `u8`")]
pub(super) struct NoOctet;

impl ser::Error for NoOctet {
    fn custom<T: Display>(_: T) -> Self {
        Self
    }
}

macro_rules! refuse {
    ($($method:ident($($type:ty),*) -> $done:ty;)*) => {
        $(
            #[inline]
            fn $method(self $(, _: $type)*) -> Result<$done, NoOctet> {
                Err(NoOctet)
            }
        )*
    };
}

type Never = Impossible<u8, NoOctet>;

impl Serializer for OnlyOctet {
    type Ok = u8;
    type Error = NoOctet;
    type SerializeSeq = Never;
    type SerializeTuple = Never;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeMap = Never;
    type SerializeStruct = Never;
    type SerializeStructVariant = Never;

    #[inline]
    fn serialize_u8(self, value: u8) -> Result<u8, NoOctet> {
        Ok(value)
    }

    refuse! {
        serialize_bool(bool) -> u8;
        serialize_i8(i8) -> u8;
        serialize_i16(i16) -> u8;
        serialize_i32(i32) -> u8;
        serialize_i64(i64) -> u8;
        serialize_i128(i128) -> u8;
        serialize_u16(u16) -> u8;
        serialize_u32(u32) -> u8;
        serialize_u64(u64) -> u8;
        serialize_u128(u128) -> u8;
        serialize_f32(f32) -> u8;
        serialize_f64(f64) -> u8;
        serialize_char(char) -> u8;
        serialize_str(&str) -> u8;
        serialize_bytes(&[u8]) -> u8;
        serialize_none() -> u8;
        serialize_unit() -> u8;
        serialize_unit_struct(&'static str) -> u8;
        serialize_unit_variant(&'static str, u32, &'static str) -> u8;
        serialize_seq(Option<usize>) -> Never;
        serialize_tuple(usize) -> Never;
        serialize_tuple_struct(&'static str, usize) -> Never;
        serialize_tuple_variant(&'static str, u32, &'static str, usize) -> Never;
        serialize_map(Option<usize>) -> Never;
        serialize_struct(&'static str, usize) -> Never;
        serialize_struct_variant(&'static str, u32, &'static str, usize) -> Never;
    }

    #[inline]
    fn serialize_some<T: Serialize + ?Sized>(self, _: &T) -> Result<u8, NoOctet> {
        Err(NoOctet)
    }

    #[inline]
    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, _: &T) -> Result<u8, NoOctet> {
        Err(NoOctet)
    }

    #[inline]
    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        _: &T,
    ) -> Result<u8, NoOctet> {
        Err(NoOctet)
    }

    fn collect_str<T: Display + ?Sized>(self, _: &T) -> Result<u8, NoOctet> {
        Err(NoOctet)
    }
}
