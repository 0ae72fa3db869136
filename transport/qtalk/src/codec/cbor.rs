//! qtalk's CBOR (RFC 8949) on minicbor. The reader accepts any encoding, and the writer uses definite lengths.

use std::{borrow::Cow, convert::Infallible};

use minicbor::{
    Decoder, Encoder,
    data::{IanaTag, Tag, Type},
    decode, encode,
};

use super::{Codec, CodecError};

pub(super) const NULL: u8 = 0xf6;

/// A scalar value, or the head of a list or map. In CBOR, the head of an item holds its type and one number.
#[derive(Debug)]
pub(super) enum Item<'a> {
    Null,
    Boolean(bool),
    Unsigned(u128),
    /// A negative integer.
    Negative(i128),
    /// An integer of more than 128 bits.
    Huge,
    Float(f64),
    Bytes(Cow<'a, [u8]>),
    Text(Cow<'a, str>),
    /// The declared number of items, or `None` for an indefinite-length list, which ends with a break.
    List(Option<u64>),
    Map(Option<u64>),
}

/// Reads items one after the other.
#[derive(Debug)]
pub(super) struct Reader<'a>(Decoder<'a>);

/// Writes items one after the other.
#[derive(Debug)]
pub(super) struct Writer {
    encoder: Encoder<Vec<u8>>,
    depth: usize,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Collection {
    List,
    Map,
}

/// An open list or map whose length will be filled in later.
#[derive(Debug)]
pub(super) struct OpenCollection {
    /// The offset of the four length bytes in the output.
    length_at: usize,
}

// === impl Reader ===

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self(Decoder::new(bytes))
    }

    pub(super) fn item(&mut self) -> Result<Item<'a>, CodecError> {
        self.decode_item().map_err(|why| Codec::Cbor.malformed(why))
    }

    /// Consumes null or undefined, if it is next.
    pub(super) fn take_null(&mut self) -> bool {
        self.take_simple(Type::Null) || self.take_simple(Type::Undefined)
    }

    /// Consumes the break that ends an indefinite-length list or map, if it is next.
    pub(super) fn take_break(&mut self) -> bool {
        self.take_simple(Type::Break)
    }

    /// Checks that no byte is left.
    pub(super) fn end(self) -> Result<(), CodecError> {
        if self.0.position() == self.0.input().len() {
            Ok(())
        } else {
            Err(Codec::Cbor.malformed("bytes follow the value"))
        }
    }

    fn decode_item(&mut self) -> Result<Item<'a>, decode::Error> {
        let decoder = &mut self.0;
        let mut tag = None;
        loop {
            return Ok(match decoder.datatype()? {
                Type::Bool => Item::Boolean(decoder.bool()?),
                Type::Null => decoder.null().map(|()| Item::Null)?,
                Type::Undefined => decoder.undefined().map(|()| Item::Null)?,
                Type::F16 => float_item(half_float(decoder)?),
                Type::F32 => float_item(decoder.f32()?.into()),
                Type::F64 => float_item(decoder.f64()?),
                Type::U8 | Type::U16 | Type::U32 | Type::U64 => Item::Unsigned(decoder.u64()?.into()),
                Type::I8 | Type::I16 | Type::I32 | Type::I64 | Type::Int => {
                    Item::Negative(decoder.int()?.into())
                }
                Type::Bytes => bytes_item(tag, decoder.bytes()?.into()),
                Type::BytesIndef => {
                    let mut whole = Vec::new();
                    for chunk in decoder.bytes_iter()? {
                        whole.extend_from_slice(chunk?);
                    }
                    bytes_item(tag, whole.into())
                }
                Type::String => Item::Text(decoder.str()?.into()),
                Type::StringIndef => Item::Text(decoder.str_iter()?.collect::<Result<String, _>>()?.into()),
                Type::Array | Type::ArrayIndef => Item::List(decoder.array()?),
                Type::Map | Type::MapIndef => Item::Map(decoder.map()?),
                Type::Tag => {
                    tag = Some(decoder.tag()?);
                    continue;
                }
                Type::Simple | Type::Break | Type::Unknown(_) => {
                    return Err(decode::Error::message("a value starts with an invalid byte"));
                }
            });
        }
    }

    /// Consumes an item that has only its first byte.
    fn take_simple(&mut self, wanted: Type) -> bool {
        let is_next = self.0.datatype().is_ok_and(|next| next == wanted);
        if is_next {
            self.0.set_position(self.0.position() + 1);
        }
        is_next
    }
}

/// Converts a float to an item. A whole float of up to 64 bits becomes an integer, because JavaScript writes
/// integers beyond 32 bits as floats.
#[expect(clippy::cast_possible_truncation, reason = "the float is whole and in range")]
fn float_item(float: f64) -> Item<'static> {
    // Exclude `u64::MAX` and `i64::MIN` themselves, because integers wider than 64 bits round to those two
    // floats.
    match float {
        _ if float.fract() != 0.0 => Item::Float(float),
        _ if float.is_sign_positive() && float < u64::MAX as f64 => Item::Unsigned(float as u128),
        _ if float < 0.0 && float > i64::MIN as f64 => Item::Negative(float as i128),
        _ => Item::Float(float),
    }
}

/// Reads a half-precision float. minicbor would need two more crates for this.
fn half_float(decoder: &mut Decoder<'_>) -> Result<f64, decode::Error> {
    let [_head, high, low] =
        *decoder.input()[decoder.position()..].first_chunk().ok_or_else(decode::Error::end_of_input)?;
    decoder.set_position(decoder.position() + 3);
    let bits = u16::from_be_bytes([high, low]);
    let fraction = f64::from(bits & 0x3ff);
    let magnitude = match bits >> 10 & 0x1f {
        0 => fraction / f64::from(1 << 24),
        31 if fraction == 0.0 => f64::INFINITY,
        31 => f64::NAN,
        exponent => (1024.0 + fraction) * f64::from(1_u32 << exponent) / f64::from(1 << 25),
    };
    Ok(if bits >> 15 == 0 { magnitude } else { -magnitude })
}

/// Tagged bytes may be the digits of a big integer.
fn bytes_item(tag: Option<Tag>, bytes: Cow<'_, [u8]>) -> Item<'_> {
    let is_unsigned = tag == Some(IanaTag::PosBignum.tag());
    if !is_unsigned && tag != Some(IanaTag::NegBignum.tag()) {
        return Item::Bytes(bytes);
    }
    let add_digit = |sum: u128, digit: &u8| Some(sum.checked_mul(256)? + u128::from(*digit));
    match bytes.iter().try_fold(0, add_digit) {
        Some(magnitude) if is_unsigned => Item::Unsigned(magnitude),
        Some(magnitude) => {
            i128::try_from(magnitude).map_or(Item::Huge, |magnitude| Item::Negative(-1 - magnitude))
        }
        None => Item::Huge,
    }
}

// === impl Writer ===

impl Writer {
    pub(super) fn with_capacity(bytes: usize) -> Self {
        Vec::with_capacity(bytes).into()
    }

    pub(super) fn null(&mut self) {
        written(self.encoder.null());
    }

    pub(super) fn boolean(&mut self, value: bool) {
        written(self.encoder.bool(value));
    }

    pub(super) fn unsigned(&mut self, value: u128) {
        written(self.encoder.u128(value));
    }

    pub(super) fn integer(&mut self, value: i128) {
        written(self.encoder.i128(value));
    }

    pub(super) fn float(&mut self, value: f64) {
        written(self.encoder.f64(value));
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) {
        written(self.encoder.bytes(bytes));
    }

    pub(super) fn text(&mut self, text: &str) {
        written(self.encoder.str(text));
    }

    /// Writes the head of a list or map.
    pub(super) fn head(&mut self, collection: Collection, length: u64) {
        written(match collection {
            Collection::List => self.encoder.array(length),
            Collection::Map => self.encoder.map(length),
        });
    }

    /// Opens a list or map, and reserves four bytes for its length.
    pub(super) fn open_collection(&mut self, collection: Collection) -> OpenCollection {
        self.depth += 1;
        self.head(collection, u32::MAX.into());
        OpenCollection { length_at: self.encoder.writer().len() - 4 }
    }

    pub(super) fn close_collection(
        &mut self,
        OpenCollection { length_at }: OpenCollection,
        length: usize,
    ) -> Result<(), CodecError> {
        let length = u32::try_from(length).map_err(CodecError::value)?;
        self.depth -= 1;
        self.encoder.writer_mut()[length_at..][..4].copy_from_slice(&length.to_be_bytes());
        Ok(())
    }

    /// Returns the number of open lists and maps.
    pub(super) fn depth(&self) -> usize {
        self.depth
    }

    pub(super) fn finish(self) -> Vec<u8> {
        self.encoder.into_writer()
    }
}

fn written<T>(result: Result<T, encode::Error<Infallible>>) {
    result.expect("a vector accepts every write");
}

impl From<Vec<u8>> for Writer {
    fn from(bytes: Vec<u8>) -> Self {
        Self { encoder: Encoder::new(bytes), depth: 0 }
    }
}
