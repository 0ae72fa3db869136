//! The serializer of the `protobuf` codec. It accepts an encoded message, either as the whole value or as the
//! only argument of a call, and `()`, which encodes as zero bytes.

use serde::{
    Serialize, Serializer,
    ser::{Impossible, SerializeTupleStruct},
};

use super::ProtobufError;

type WriteResult = Result<(), ProtobufError>;
type Unsupported = Impossible<(), ProtobufError>;

/// Appends one message.
#[derive(Debug)]
pub(crate) struct Writer<'a>(pub(crate) &'a mut Vec<u8>);

/// Generates serializer methods that reject values other than messages.
macro_rules! refuse {
    ($($method:ident $(<$value:ident>)? ($($parameter:ty),*) -> $returned:ty;)*) => {$(
        fn $method $(<$value: Serialize + ?Sized>)? (self, $(_: $parameter),*) -> Result<$returned, ProtobufError> {
            Err(ProtobufError::no_message())
        }
    )*};
}

// === impl Writer ===

impl Serializer for Writer<'_> {
    type Ok = ();
    type Error = ProtobufError;
    type SerializeTupleStruct = Self;
    type SerializeSeq = Unsupported;
    type SerializeTuple = Unsupported;
    type SerializeTupleVariant = Unsupported;
    type SerializeMap = Unsupported;
    type SerializeStruct = Unsupported;
    type SerializeStructVariant = Unsupported;

    #[inline]
    fn is_human_readable(&self) -> bool {
        false
    }

    #[inline]
    fn serialize_bytes(self, message: &[u8]) -> WriteResult {
        self.0.extend_from_slice(message);
        Ok(())
    }

    fn serialize_unit(self) -> WriteResult {
        Ok(())
    }

    /// The arguments of a call: the request, or nothing if the requests are a stream.
    #[inline]
    fn serialize_tuple_struct(self, _: &'static str, arguments: usize) -> Result<Self, ProtobufError> {
        if arguments <= 1 { Ok(self) } else { Err(ProtobufError::no_message()) }
    }

    refuse! {
        serialize_bool(bool) -> ();
        serialize_i8(i8) -> ();
        serialize_i16(i16) -> ();
        serialize_i32(i32) -> ();
        serialize_i64(i64) -> ();
        serialize_u8(u8) -> ();
        serialize_u16(u16) -> ();
        serialize_u32(u32) -> ();
        serialize_u64(u64) -> ();
        serialize_f32(f32) -> ();
        serialize_f64(f64) -> ();
        serialize_char(char) -> ();
        serialize_str(&str) -> ();
        serialize_none() -> ();
        serialize_some<T>(&T) -> ();
        serialize_unit_struct(&'static str) -> ();
        serialize_unit_variant(&'static str, u32, &'static str) -> ();
        serialize_newtype_struct<T>(&'static str, &T) -> ();
        serialize_newtype_variant<T>(&'static str, u32, &'static str, &T) -> ();
        serialize_seq(Option<usize>) -> Unsupported;
        serialize_tuple(usize) -> Unsupported;
        serialize_tuple_variant(&'static str, u32, &'static str, usize) -> Unsupported;
        serialize_map(Option<usize>) -> Unsupported;
        serialize_struct(&'static str, usize) -> Unsupported;
        serialize_struct_variant(&'static str, u32, &'static str, usize) -> Unsupported;
    }
}

impl SerializeTupleStruct for Writer<'_> {
    type Ok = ();
    type Error = ProtobufError;

    #[inline]
    fn serialize_field<T: Serialize + ?Sized>(&mut self, request: &T) -> WriteResult {
        request.serialize(Writer(self.0))
    }

    #[inline]
    fn end(self) -> WriteResult {
        Ok(())
    }
}
