//! A serde serializer for CBOR that uses the same data layout as JSON.
//!
//! The `cbor4ii` crate is unsuitable. It writes `()` as an empty list, but peers expect null. The null of
//! `serde_json::Value` has the same problem, because it is serialized as `()`.

use serde::ser::{self, Serialize};

use super::{
    CodecError,
    cbor::{Collection, OpenCollection, Writer},
};

type EncodeResult = Result<(), CodecError>;

/// A list or map that is being written.
pub(super) struct Compound<'a> {
    writer: &'a mut Writer,
    /// The placeholder for the length, if serde did not know it in advance.
    placeholder: Option<OpenCollection>,
    length: usize,
}

/// Generates methods that delegate to one method of the writer.
macro_rules! simple {
    ($($method:ident($ty:ty) => $write:ident;)*) => {$(
        fn $method(self, value: $ty) -> EncodeResult {
            self.$write(value.into());
            Ok(())
        }
    )*};
}

/// Implements one of serde's compound traits for `Compound`. Field names become keys.
macro_rules! compound {
    ($($name:ident::$method:ident($($key:ident)?);)*) => {$(
        impl ser::$name for Compound<'_> {
            type Ok = ();
            type Error = CodecError;

            fn $method<T: Serialize + ?Sized>(&mut self, $($key: &'static str,)? value: &T) -> EncodeResult {
                $(self.writer.text($key);)?
                self.add(value)
            }

            fn end(self) -> EncodeResult {
                self.close_collection()
            }
        }
    )*};
}

// === impl Writer ===

impl Writer {
    fn compound(&mut self, collection: Collection, length: Option<usize>) -> Compound<'_> {
        let placeholder = match length {
            Some(length) => {
                self.head(collection, length as u64);
                None
            }
            None => Some(self.open_collection(collection)),
        };
        Compound { writer: self, placeholder, length: 0 }
    }

    /// Opens a map whose only key is the variant name.
    fn variant(&mut self, name: &str) -> &mut Self {
        self.head(Collection::Map, 1);
        self.text(name);
        self
    }
}

impl<'a> ser::Serializer for &'a mut Writer {
    type Ok = ();
    type Error = CodecError;
    type SerializeSeq = Compound<'a>;
    type SerializeTuple = Compound<'a>;
    type SerializeTupleStruct = Compound<'a>;
    type SerializeTupleVariant = Compound<'a>;
    type SerializeMap = Compound<'a>;
    type SerializeStruct = Compound<'a>;
    type SerializeStructVariant = Compound<'a>;

    simple! {
        serialize_bool(bool) => boolean;
        serialize_i8(i8) => integer;
        serialize_i16(i16) => integer;
        serialize_i32(i32) => integer;
        serialize_i64(i64) => integer;
        serialize_i128(i128) => integer;
        serialize_u8(u8) => unsigned;
        serialize_u16(u16) => unsigned;
        serialize_u32(u32) => unsigned;
        serialize_u64(u64) => unsigned;
        serialize_u128(u128) => unsigned;
        serialize_f32(f32) => float;
        serialize_f64(f64) => float;
        serialize_str(&str) => text;
        serialize_bytes(&[u8]) => bytes;
    }

    fn serialize_char(self, value: char) -> EncodeResult {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_none(self) -> EncodeResult {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> EncodeResult {
        value.serialize(self)
    }

    fn serialize_unit(self) -> EncodeResult {
        self.null();
        Ok(())
    }

    fn serialize_unit_struct(self, _: &'static str) -> EncodeResult {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> EncodeResult {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> EncodeResult {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> EncodeResult {
        value.serialize(self.variant(variant))
    }

    fn serialize_seq(self, length: Option<usize>) -> Result<Compound<'a>, CodecError> {
        Ok(self.compound(Collection::List, length))
    }

    fn serialize_tuple(self, length: usize) -> Result<Compound<'a>, CodecError> {
        self.serialize_seq(Some(length))
    }

    fn serialize_tuple_struct(self, _: &'static str, length: usize) -> Result<Compound<'a>, CodecError> {
        self.serialize_seq(Some(length))
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        length: usize,
    ) -> Result<Compound<'a>, CodecError> {
        self.variant(variant).serialize_seq(Some(length))
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Compound<'a>, CodecError> {
        Ok(self.compound(Collection::Map, length))
    }

    fn serialize_struct(self, _: &'static str, length: usize) -> Result<Compound<'a>, CodecError> {
        self.serialize_map(Some(length))
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        length: usize,
    ) -> Result<Compound<'a>, CodecError> {
        self.variant(variant).serialize_map(Some(length))
    }
}

// === impl Compound ===

impl Compound<'_> {
    fn add<T: Serialize + ?Sized>(&mut self, value: &T) -> EncodeResult {
        self.length += 1;
        value.serialize(&mut *self.writer)
    }

    fn close_collection(self) -> EncodeResult {
        self.placeholder.map_or(Ok(()), |placeholder| self.writer.close_collection(placeholder, self.length))
    }
}

compound! {
    SerializeSeq::serialize_element();
    SerializeTuple::serialize_element();
    SerializeTupleStruct::serialize_field();
    SerializeTupleVariant::serialize_field();
    SerializeStruct::serialize_field(key);
    SerializeStructVariant::serialize_field(key);
}

impl ser::SerializeMap for Compound<'_> {
    type Ok = ();
    type Error = CodecError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> EncodeResult {
        key.serialize(&mut *self.writer)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> EncodeResult {
        self.add(value)
    }

    fn end(self) -> EncodeResult {
        self.close_collection()
    }
}
