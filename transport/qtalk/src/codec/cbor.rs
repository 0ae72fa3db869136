//! Low-level CBOR (RFC 8949). The reader accepts any encoding, and the writer uses definite lengths.

use std::borrow::Cow;

use super::{Codec, CodecError};

const UNSIGNED: u8 = 0;
const NEGATIVE: u8 = 1;
const BYTES: u8 = 2;
const TEXT: u8 = 3;
pub(super) const LIST: u8 = 4;
pub(super) const MAP: u8 = 5;
const TAG: u8 = 6;
const TAG_UNSIGNED: u64 = 2;
const TAG_NEGATIVE: u64 = 3;
const FALSE: u8 = 0xf4;
const TRUE: u8 = 0xf5;
pub(super) const NULL: u8 = 0xf6;
const UNDEFINED: u8 = 0xf7;
const FLOAT_16: u8 = 0xf9;
const FLOAT_32: u8 = 0xfa;
const FLOAT_64: u8 = 0xfb;
const BREAK: u8 = 0xff;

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
pub(super) struct Reader<'a>(&'a [u8]);

/// Writes items one after the other.
#[derive(Debug)]
pub(super) struct Writer {
    bytes: Vec<u8>,
    depth: usize,
}

/// An open list or map whose length will be filled in later.
#[derive(Debug)]
pub(super) struct OpenCollection {
    /// The offset of the four length bytes in the output.
    length_at: usize,
}

fn malformed(why: &str) -> CodecError {
    Codec::Cbor.malformed(why)
}

fn truncated() -> CodecError {
    malformed("the bytes end in the middle of a value")
}

// === impl Reader ===

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(super) fn item(&mut self) -> Result<Item<'a>, CodecError> {
        let mut tag = None;
        loop {
            let [first] = self.array()?;
            return Ok(match (first, first >> 5) {
                (FALSE | TRUE, _) => Item::Boolean(first == TRUE),
                (NULL | UNDEFINED, _) => Item::Null,
                (FLOAT_16, _) => float_item(decode_half_float(u16::from_be_bytes(self.array()?))),
                (FLOAT_32, _) => float_item(f32::from_be_bytes(self.array()?).into()),
                (FLOAT_64, _) => float_item(f64::from_be_bytes(self.array()?)),
                (_, UNSIGNED) => Item::Unsigned(self.head_argument(first)?.into()),
                (_, NEGATIVE) => Item::Negative(-1 - i128::from(self.head_argument(first)?)),
                (_, BYTES) => match (tag, self.string(first)?) {
                    (Some(tag @ (TAG_UNSIGNED | TAG_NEGATIVE)), digits) => big_integer(tag, &digits),
                    (_, bytes) => Item::Bytes(bytes),
                },
                (_, TEXT) => Item::Text(text(self.string(first)?)?),
                (_, LIST) => Item::List(self.length(first)?),
                (_, MAP) => Item::Map(self.length(first)?),
                (_, TAG) => {
                    tag = Some(self.head_argument(first)?);
                    continue;
                }
                _ => return Err(malformed("a value starts with an invalid byte")),
            });
        }
    }

    /// Consumes null or undefined, if it is next.
    pub(super) fn take_null(&mut self) -> bool {
        self.take_byte(NULL) || self.take_byte(UNDEFINED)
    }

    /// Consumes the break that ends an indefinite-length list or map, if it is next.
    pub(super) fn take_break(&mut self) -> bool {
        self.take_byte(BREAK)
    }

    /// Checks that no byte is left.
    pub(super) fn end(self) -> Result<(), CodecError> {
        if self.0.is_empty() { Ok(()) } else { Err(malformed("bytes follow the value")) }
    }

    fn string(&mut self, first: u8) -> Result<Cow<'a, [u8]>, CodecError> {
        if let Some(length) = self.length(first)? {
            return self.take(length).map(Cow::Borrowed);
        }
        let mut whole = Vec::new();
        while !self.take_break() {
            let [piece] = self.array()?;
            if piece >> 5 != first >> 5 {
                return Err(malformed("a string chunk has the wrong type"));
            }
            let length = self.head_argument(piece)?;
            whole.extend_from_slice(self.take(length)?);
        }
        Ok(Cow::Owned(whole))
    }

    fn length(&mut self, first: u8) -> Result<Option<u64>, CodecError> {
        if first & 0x1f == 0x1f { Ok(None) } else { self.head_argument(first).map(Some) }
    }

    /// Reads the argument of a head: a value, a length or a tag.
    fn head_argument(&mut self, first: u8) -> Result<u64, CodecError> {
        match first & 0x1f {
            small @ 0..24 => Ok(small.into()),
            size @ 24..28 => {
                let digits = self.take(1 << (size - 24))?;
                Ok(digits.iter().fold(0, |sum, digit| sum << 8 | u64::from(*digit)))
            }
            _ => Err(malformed("an item header has no valid argument")),
        }
    }

    fn take_byte(&mut self, byte: u8) -> bool {
        self.0.strip_prefix(&[byte]).inspect(|rest| self.0 = rest).is_some()
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], CodecError> {
        let (array, rest) = self.0.split_first_chunk().ok_or_else(truncated)?;
        self.0 = rest;
        Ok(*array)
    }

    fn take(&mut self, length: u64) -> Result<&'a [u8], CodecError> {
        usize::try_from(length).ok().and_then(|length| self.0.split_off(..length)).ok_or_else(truncated)
    }
}

fn text(bytes: Cow<'_, [u8]>) -> Result<Cow<'_, str>, CodecError> {
    match bytes {
        Cow::Borrowed(bytes) => str::from_utf8(bytes).ok().map(Cow::Borrowed),
        Cow::Owned(bytes) => String::from_utf8(bytes).ok().map(Cow::Owned),
    }
    .ok_or_else(|| malformed("a string is not valid UTF-8"))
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

/// Decodes a half-precision float.
fn decode_half_float(bits: u16) -> f64 {
    let fraction = f64::from(bits & 0x3ff);
    let magnitude = match bits >> 10 & 0x1f {
        0 => fraction / f64::from(1 << 24),
        31 if fraction == 0.0 => f64::INFINITY,
        31 => f64::NAN,
        exponent => (1024.0 + fraction) * f64::from(1_u32 << exponent) / f64::from(1 << 25),
    };
    if bits >> 15 == 0 { magnitude } else { -magnitude }
}

fn big_integer(tag: u64, digits: &[u8]) -> Item<'static> {
    let add_digit = |sum: u128, digit: &u8| Some(sum.checked_mul(256)? + u128::from(*digit));
    match digits.iter().try_fold(0, add_digit) {
        Some(magnitude) if tag == TAG_UNSIGNED => Item::Unsigned(magnitude),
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
        self.bytes.push(NULL);
    }

    pub(super) fn boolean(&mut self, value: bool) {
        self.bytes.push(if value { TRUE } else { FALSE });
    }

    pub(super) fn unsigned(&mut self, value: u128) {
        self.magnitude(UNSIGNED, TAG_UNSIGNED, value);
    }

    pub(super) fn integer(&mut self, value: i128) {
        match u128::try_from(value) {
            Ok(value) => self.unsigned(value),
            Err(_) => self.magnitude(NEGATIVE, TAG_NEGATIVE, value.unsigned_abs() - 1),
        }
    }

    pub(super) fn float(&mut self, value: f64) {
        self.bytes.push(FLOAT_64);
        self.bytes.extend_from_slice(&value.to_be_bytes());
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) {
        self.head(BYTES, bytes.len() as u64);
        self.bytes.extend_from_slice(bytes);
    }

    pub(super) fn text(&mut self, text: &str) {
        self.head(TEXT, text.len() as u64);
        self.bytes.extend_from_slice(text.as_bytes());
    }

    /// Writes the shortest head that holds the number.
    pub(super) fn head(&mut self, major: u8, number: u64) {
        let digits = number.to_be_bytes();
        let (size, length) = match number {
            0..24 => (digits[7], 0),
            24..0x100 => (24, 1),
            0x100..0x1_0000 => (25, 2),
            0x1_0000..0x1_0000_0000 => (26, 4),
            _ => (27, 8),
        };
        self.bytes.push(major << 5 | size);
        self.bytes.extend_from_slice(&digits[8 - length..]);
    }

    /// Opens a list or map, and reserves four bytes for its length.
    pub(super) fn open_collection(&mut self, major: u8) -> OpenCollection {
        self.depth += 1;
        self.bytes.extend_from_slice(&[major << 5 | 26, 0, 0, 0, 0]);
        OpenCollection { length_at: self.bytes.len() - 4 }
    }

    pub(super) fn close_collection(
        &mut self,
        OpenCollection { length_at }: OpenCollection,
        length: usize,
    ) -> Result<(), CodecError> {
        let length = u32::try_from(length).map_err(CodecError::value)?;
        self.depth -= 1;
        self.bytes[length_at..][..4].copy_from_slice(&length.to_be_bytes());
        Ok(())
    }

    /// Returns the number of open lists and maps.
    pub(super) fn depth(&self) -> usize {
        self.depth
    }

    pub(super) fn finish(self) -> Vec<u8> {
        self.bytes
    }

    fn magnitude(&mut self, major: u8, tag: u64, magnitude: u128) {
        match u64::try_from(magnitude) {
            Ok(magnitude) => self.head(major, magnitude),
            Err(_) => {
                self.head(TAG, tag);
                self.bytes(&magnitude.to_be_bytes()[magnitude.leading_zeros() as usize / 8..]);
            }
        }
    }
}

impl From<Vec<u8>> for Writer {
    fn from(bytes: Vec<u8>) -> Self {
        Self { bytes, depth: 0 }
    }
}
