//! Connects a format to type-erased seeds and visitors.

use std::fmt;

use serde::de::{
    self, DeserializeSeed, Deserializer, EnumAccess, Error as _, MapAccess, SeqAccess, VariantAccess, Visitor,
};

use super::{Elements, Entries, Erased, Error, Hint, Seed, Sink, Source, Token, Variant, not_used_once};

struct Value<D>(Option<D>);

struct Sequence<A>(A);

struct Map<A>(A);

struct Enum<'de, A: EnumAccess<'de>> {
    before_name: Option<A>,
    after_name: Option<A::Variant>,
}

fn take<T>(slot: &mut Option<T>) -> T {
    let Some(value) = slot.take() else { not_used_once() };
    value
}

// === impl Seed, Sink ===

impl<'de> DeserializeSeed<'de> for &mut (dyn Seed<'de> + '_) {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, format: D) -> Result<(), D::Error> {
        self.read(Value(Some(format)).erase()).map_err(Error::into_format)
    }
}

macro_rules! forward_visit {
    ($($method:ident($($value:ident: $ty:ty)?) => $token:ident;)+) => {$(
        fn $method<E: de::Error>(self, $($value: $ty)?) -> Result<(), E> {
            self.accept(Token::$token $(($value))?).map_err(Error::into_format)
        }
    )+};
}

impl<'de> Visitor<'de> for &mut (dyn Sink<'de> + '_) {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.expected(f)
    }

    forward_visit! {
        visit_bool(value: bool) => Bool;
        visit_i8(value: i8) => I8;
        visit_i16(value: i16) => I16;
        visit_i32(value: i32) => I32;
        visit_i64(value: i64) => I64;
        visit_i128(value: i128) => I128;
        visit_u8(value: u8) => U8;
        visit_u16(value: u16) => U16;
        visit_u32(value: u32) => U32;
        visit_u64(value: u64) => U64;
        visit_u128(value: u128) => U128;
        visit_f32(value: f32) => F32;
        visit_f64(value: f64) => F64;
        visit_char(value: char) => Char;
        visit_str(value: &str) => Str;
        visit_borrowed_str(value: &'de str) => BorrowedStr;
        visit_string(value: String) => String;
        visit_bytes(value: &[u8]) => Bytes;
        visit_borrowed_bytes(value: &'de [u8]) => BorrowedBytes;
        visit_byte_buf(value: Vec<u8>) => ByteBuf;
        visit_none() => None;
        visit_unit() => Unit;
    }

    fn visit_some<D: Deserializer<'de>>(self, format: D) -> Result<(), D::Error> {
        self.accept(Token::Some(Value(Some(format)).erase())).map_err(Error::into_format)
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, format: D) -> Result<(), D::Error> {
        self.accept(Token::NewtypeStruct(Value(Some(format)).erase())).map_err(Error::into_format)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, access: A) -> Result<(), A::Error> {
        self.accept(Token::Seq(&mut Sequence(access))).map_err(Error::into_format)
    }

    fn visit_map<A: MapAccess<'de>>(self, access: A) -> Result<(), A::Error> {
        self.accept(Token::Map(&mut Map(access))).map_err(Error::into_format)
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<(), A::Error> {
        let mut variant = Enum { before_name: Some(access), after_name: None };
        self.accept(Token::Enum(&mut variant)).map_err(Error::into_format)
    }
}

// === impl Value, Sequence, Map, Enum ===

impl<'de, D: Deserializer<'de>> Value<D> {
    fn erase(&mut self) -> Erased<'_, 'de> {
        let Some(format) = &self.0 else { not_used_once() };
        Erased { is_human_readable: format.is_human_readable(), source: self }
    }
}

impl<'de, D: Deserializer<'de>> Source<'de> for Value<D> {
    fn read(&mut self, hint: Hint, sink: &mut dyn Sink<'de>) -> Result<(), Error> {
        hint.call(take(&mut self.0), sink).map_err(Error::custom)
    }
}

impl<'de, A: SeqAccess<'de>> Elements<'de> for Sequence<A> {
    fn element(&mut self, seed: &mut dyn Seed<'de>) -> Result<(), Error> {
        self.0.next_element_seed(seed).map(drop).map_err(Error::custom)
    }

    fn left(&self) -> Option<usize> {
        self.0.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> Elements<'de> for Map<A> {
    fn element(&mut self, seed: &mut dyn Seed<'de>) -> Result<(), Error> {
        self.0.next_key_seed(seed).map(drop).map_err(Error::custom)
    }

    fn left(&self) -> Option<usize> {
        self.0.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> Entries<'de> for Map<A> {
    fn value(&mut self, seed: &mut dyn Seed<'de>) -> Result<(), Error> {
        self.0.next_value_seed(seed).map_err(Error::custom)
    }
}

impl<'de, A: EnumAccess<'de>> Variant<'de> for Enum<'de, A> {
    fn name(&mut self, seed: &mut dyn Seed<'de>) -> Result<(), Error> {
        let ((), content) = take(&mut self.before_name).variant_seed(seed).map_err(Error::custom)?;
        self.after_name = Some(content);
        Ok(())
    }

    fn unit(&mut self) -> Result<(), Error> {
        take(&mut self.after_name).unit_variant().map_err(Error::custom)
    }

    fn newtype(&mut self, seed: &mut dyn Seed<'de>) -> Result<(), Error> {
        take(&mut self.after_name).newtype_variant_seed(seed).map_err(Error::custom)
    }
}

impl<'de, A: EnumAccess<'de>> Source<'de> for Enum<'de, A> {
    fn read(&mut self, hint: Hint, sink: &mut dyn Sink<'de>) -> Result<(), Error> {
        let content = take(&mut self.after_name);
        match hint {
            Hint::Tuple(length) => content.tuple_variant(length, sink).map_err(Error::custom),
            Hint::Struct(_, fields) => content.struct_variant(fields, sink).map_err(Error::custom),
            _ => unreachable!("only tuple variants and struct variants have visitors"),
        }
    }
}
