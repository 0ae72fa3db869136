//! A serde deserializer for CBOR that accepts the conventions of Go and JavaScript.

use data_encoding::BASE64;
use serde::de::{
    self, DeserializeSeed, Error as _, IntoDeserializer, Visitor,
    value::{MapAccessDeserializer, SeqDeserializer},
};

use super::{
    Codec, CodecError, DEPTH_MAX,
    cbor::{Item, Reader},
};

type DecodeResult<T> = Result<T, CodecError>;

/// Reads one value.
pub(super) struct Deserializer<'de> {
    reader: Reader<'de>,
    /// The codec that the peer used. If it is JSON, bytes arrive as base64 strings.
    source: Codec,
    depth: usize,
    /// Whether the next item is a map key. In JSON and JavaScript, all keys are strings.
    is_key: bool,
}

/// The items of a list, or the entries of a map.
struct Compound<'a, 'de> {
    deserializer: &'a mut Deserializer<'de>,
    /// The number of remaining items, or `None` for an indefinite length until its break is read.
    remaining: Option<u64>,
}

/// Generates the methods for types that can be parsed from a string key.
macro_rules! from_key {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> DecodeResult<V::Value> {
            let is_key = self.is_key;
            let item = match self.item()? {
                Item::Text(key) if is_key => parse_key(&key).unwrap_or(Item::Text(key)),
                item => item,
            };
            self.visit(item, visitor)
        }
    )*};
}

// === impl Deserializer ===

impl<'de> Deserializer<'de> {
    pub(super) fn new(cbor: &'de [u8], source: Codec) -> Self {
        Self { reader: Reader::new(cbor), source, depth: 0, is_key: false }
    }

    pub(super) fn end(self) -> DecodeResult<()> {
        self.reader.end()
    }

    fn item(&mut self) -> DecodeResult<Item<'de>> {
        self.is_key = false;
        self.reader.item()
    }

    fn visit<V: Visitor<'de>>(&mut self, item: Item<'de>, visitor: V) -> DecodeResult<V::Value> {
        match item {
            Item::Null => visitor.visit_unit(),
            Item::Boolean(value) => visitor.visit_bool(value),
            Item::Unsigned(value) => match u64::try_from(value) {
                Ok(value) => visitor.visit_u64(value),
                Err(_) => visitor.visit_u128(value),
            },
            Item::Negative(value) => match i64::try_from(value) {
                Ok(value) => visitor.visit_i64(value),
                Err(_) => visitor.visit_i128(value),
            },
            Item::Huge => Err(CodecError::custom("an integer has more than 128 bits")),
            Item::Float(value) => visitor.visit_f64(value),
            Item::Bytes(bytes) => visitor.visit_bytes(&bytes),
            Item::Text(text) => visitor.visit_str(&text),
            Item::List(length) => self.read_nested(length, |compound| visitor.visit_seq(compound)),
            Item::Map(length) => self.read_nested(length, |compound| visitor.visit_map(compound)),
        }
    }

    /// Reads the contents of a list or map, and checks that all of it was consumed.
    fn read_nested<T>(
        &mut self,
        remaining: Option<u64>,
        read: impl FnOnce(&mut Compound<'_, 'de>) -> DecodeResult<T>,
    ) -> DecodeResult<T> {
        if self.depth == DEPTH_MAX {
            return Err(CodecError::TooDeep);
        }
        self.depth += 1;
        let mut compound = Compound { deserializer: self, remaining };
        let value = read(&mut compound)?;
        if compound.has_next() {
            return Err(CodecError::custom("a list or map has more items than expected"));
        }
        self.depth -= 1;
        Ok(value)
    }

    /// Reads a list whose length is fixed by its type. Null is an empty list.
    fn fixed_length_list(&mut self, expected: usize) -> DecodeResult<Item<'de>> {
        let item = match self.item()? {
            Item::Null => Item::List(Some(0)),
            item => item,
        };
        match item {
            Item::List(Some(found)) if found != expected as u64 => {
                let error = CodecError::Length { expected, found };
                Err(if self.depth == 0 { error } else { CodecError::custom(error) })
            }
            item => Ok(item),
        }
    }
}

fn parse_key(key: &str) -> Option<Item<'static>> {
    let unsigned = || key.parse().ok().map(Item::Unsigned);
    let negative = || key.parse().ok().map(Item::Negative);
    key.parse().ok().map(Item::Boolean).or_else(unsigned).or_else(negative)
}

impl<'de> de::Deserializer<'de> for &mut Deserializer<'de> {
    type Error = CodecError;

    serde::forward_to_deserialize_any!(f32 f64 char str string);

    from_key! {
        deserialize_bool
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> DecodeResult<V::Value> {
        let item = self.item()?;
        self.visit(item, visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> DecodeResult<V::Value> {
        match self.item()? {
            Item::Huge => visitor.visit_unit(),
            item => self.visit(item, visitor),
        }
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> DecodeResult<V::Value> {
        match self.item()? {
            // Pass a numeric key as a string, or serde would interpret it as a field index.
            Item::Unsigned(key) => visitor.visit_string(key.to_string()),
            item => self.visit(item, visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> DecodeResult<V::Value> {
        if !self.reader.take_null() {
            return visitor.visit_some(self);
        }
        self.is_key = false;
        visitor.visit_none()
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> DecodeResult<V::Value> {
        match self.fixed_length_list(0)? {
            Item::List(length) => self.read_nested(length, |_| visitor.visit_unit()),
            item => self.visit(item, visitor),
        }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> DecodeResult<V::Value> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> DecodeResult<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> DecodeResult<V::Value> {
        match self.item()? {
            Item::Null => visitor.visit_bytes(&[]),
            Item::Text(text) if self.source == Codec::Json => match BASE64.decode(text.as_bytes()) {
                Ok(bytes) => visitor.visit_byte_buf(bytes),
                Err(why) => Err(CodecError::custom(format_args!("expected bytes as base64: {why}"))),
            },
            item => self.visit(item, visitor),
        }
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> DecodeResult<V::Value> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> DecodeResult<V::Value> {
        match self.item()? {
            Item::Null => self.visit(Item::List(Some(0)), visitor),
            Item::Bytes(bytes) => SeqDeserializer::new(bytes.iter().copied()).deserialize_any(visitor),
            item => self.visit(item, visitor),
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> DecodeResult<V::Value> {
        let item = self.fixed_length_list(length)?;
        self.visit(item, visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        length: usize,
        visitor: V,
    ) -> DecodeResult<V::Value> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> DecodeResult<V::Value> {
        match self.item()? {
            Item::Null => self.visit(Item::Map(Some(0)), visitor),
            item => self.visit(item, visitor),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> DecodeResult<V::Value> {
        match self.item()? {
            // Reject lists. serde would fill the fields by position, which no peer intends.
            Item::List(_) => Err(CodecError::invalid_type(de::Unexpected::Seq, &visitor)),
            item => self.visit(item, visitor),
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> DecodeResult<V::Value> {
        match self.item()? {
            Item::Text(variant) => visitor.visit_enum(variant.into_deserializer()),
            Item::Map(length) => {
                self.read_nested(length, |compound| visitor.visit_enum(MapAccessDeserializer::new(compound)))
            }
            item => self.visit(item, visitor),
        }
    }
}

// === impl Compound ===

impl Compound<'_, '_> {
    /// Returns whether another item follows, and counts it as read. The declared length is not passed to
    /// serde as a size hint, because serde would preallocate for it.
    fn has_next(&mut self) -> bool {
        match &mut self.remaining {
            Some(0) => false,
            Some(remaining) => {
                *remaining -= 1;
                true
            }
            None if self.deserializer.reader.take_break() => {
                self.remaining = Some(0);
                false
            }
            None => true,
        }
    }
}

impl<'de> de::SeqAccess<'de> for Compound<'_, 'de> {
    type Error = CodecError;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> DecodeResult<Option<T::Value>> {
        self.has_next().then(|| seed.deserialize(&mut *self.deserializer)).transpose()
    }
}

impl<'de> de::MapAccess<'de> for Compound<'_, 'de> {
    type Error = CodecError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> DecodeResult<Option<K::Value>> {
        self.deserializer.is_key = self.has_next();
        self.deserializer.is_key.then(|| seed.deserialize(&mut *self.deserializer)).transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> DecodeResult<V::Value> {
        seed.deserialize(&mut *self.deserializer)
    }
}
