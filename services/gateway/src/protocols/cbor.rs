//! The subset of CBOR (RFC 8949) used for frames and their values.
//!
//! The subset has definite lengths, string map keys, 64-bit floats, and no tags except for big integers.
//! JavaScript decodes a big integer as `bigint`.

use data_encoding::BASE64;

/// Maximum nesting depth of lists and maps in a client's value. A deeper value fails its call.
const DEPTH_MAX: usize = 64;

const UNSIGNED: u8 = 0;
const NEGATIVE: u8 = 1;
const BYTES: u8 = 2;
const TEXT: u8 = 3;
const LIST: u8 = 4;
const MAP: u8 = 5;
const TAG: u8 = 6;
const TAG_UNSIGNED: u64 = 2;
const TAG_NEGATIVE: u64 = 3;
const FALSE: u8 = 0xf4;
const TRUE: u8 = 0xf5;
const NULL: u8 = 0xf6;
const FLOAT: u8 = 0xfb;

/// Reads items one after the other.
#[derive(Debug)]
pub(crate) struct Reader<'a>(&'a [u8]);

/// Writes items one after the other.
#[derive(Debug, Default)]
pub(crate) struct Writer(Vec<u8>);

/// A CBOR decoding error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("the bytes end in the middle of an item")]
    Truncated,
    #[error("{0} was expected")]
    Expected(&'static str),
    #[error("lists and maps are nested more than {DEPTH_MAX} deep")]
    TooDeep,
}

/// Turns one value into JSON: bytes become base64, and integers of more than 64 bits become strings.
pub(crate) fn to_json(value: &[u8]) -> Result<Vec<u8>, Malformed> {
    let (mut reader, mut json) = (Reader(value), Vec::with_capacity(value.len()));
    reader.json(&mut json, 0)?;
    reader.end()?;
    Ok(json)
}

fn push_json(json: &mut Vec<u8>, value: &(impl serde::Serialize + ?Sized)) {
    serde_json::to_writer(json, value).expect("strings and numbers serialize to a Vec");
}

// === impl Reader ===

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(crate) fn unsigned(&mut self) -> Result<u64, Malformed> {
        self.expect_head(UNSIGNED, "an unsigned integer")
    }

    pub(crate) fn boolean(&mut self) -> Result<bool, Malformed> {
        match self.take_array()? {
            [FALSE] => Ok(false),
            [TRUE] => Ok(true),
            _ => Err(Malformed::Expected("true or false")),
        }
    }

    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], Malformed> {
        let length = self.expect_head(BYTES, "a byte string")?;
        self.take(length)
    }

    pub(crate) fn text(&mut self) -> Result<&'a str, Malformed> {
        let length = self.expect_head(TEXT, "a text")?;
        str::from_utf8(self.take(length)?).or(Err(Malformed::Expected("UTF-8")))
    }

    /// Reads the head of a map, and returns the number of entries that the head claims.
    pub(crate) fn map(&mut self) -> Result<u64, Malformed> {
        self.expect_head(MAP, "a map")
    }

    /// Reads null, or else what `read` reads.
    pub(crate) fn optional<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Option<T>, Malformed> {
        match self.0 {
            [NULL, rest @ ..] => {
                self.0 = rest;
                Ok(None)
            }
            _ => read(self).map(Some),
        }
    }

    /// Takes all bytes that are left.
    pub(crate) fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }

    /// Checks that no byte is left.
    pub(crate) fn end(self) -> Result<(), Malformed> {
        if self.0.is_empty() { Ok(()) } else { Err(Malformed::Expected("the end")) }
    }

    fn json(&mut self, json: &mut Vec<u8>, depth: usize) -> Result<(), Malformed> {
        let first = *self.0.first().ok_or(Malformed::Truncated)?;
        match (first, first >> 5) {
            (FALSE | TRUE, _) => push_json(json, &self.boolean()?),
            (NULL, _) => push_json(json, &self.optional(Self::boolean)?),
            (FLOAT, _) => {
                let [_, float @ ..] = self.take_array::<9>()?;
                match f64::from_be_bytes(float) {
                    f64::INFINITY => push_json(json, "Infinity"),
                    f64::NEG_INFINITY => push_json(json, "-Infinity"),
                    float if float.is_nan() => push_json(json, "NaN"),
                    float => push_json(json, &float),
                }
            }
            (_, UNSIGNED) => push_json(json, &self.unsigned()?),
            (_, NEGATIVE) => push_json(json, &(-1 - i128::from(self.head()?))),
            (_, BYTES) => push_json(json, &BASE64.encode(self.bytes()?)),
            (_, TEXT) => push_json(json, self.text()?),
            (_, LIST | MAP) if depth == DEPTH_MAX => return Err(Malformed::TooDeep),
            (_, major @ (LIST | MAP)) => {
                json.push(if major == MAP { b'{' } else { b'[' });
                for index in 0..self.head()? {
                    if index > 0 {
                        json.push(b',');
                    }
                    if major == MAP {
                        push_json(json, self.text()?);
                        json.push(b':');
                    }
                    self.json(json, depth + 1)?;
                }
                json.push(if major == MAP { b'}' } else { b']' });
            }
            (_, TAG) => self.big_integer(json)?,
            _ => return Err(Malformed::Expected("true, false, null or a float of 64 bits")),
        }
        Ok(())
    }

    fn big_integer(&mut self, json: &mut Vec<u8>) -> Result<(), Malformed> {
        let too_large = Malformed::Expected("an integer of 128 bits at most");
        let tag = self.head()?;
        if tag != TAG_UNSIGNED && tag != TAG_NEGATIVE {
            return Err(Malformed::Expected("the tag of a big integer"));
        }
        let add_digit = |sum: u128, digit: &u8| Some(sum.checked_mul(256)? + u128::from(*digit));
        let magnitude = self.bytes()?.iter().try_fold(0, add_digit).ok_or(too_large)?;
        let (digits, has_64_bits) = if tag == TAG_UNSIGNED {
            (magnitude.to_string(), u64::try_from(magnitude).is_ok())
        } else {
            let value = -1 - i128::try_from(magnitude).or(Err(too_large))?;
            (value.to_string(), i64::try_from(value).is_ok())
        };
        if has_64_bits {
            json.extend_from_slice(digits.as_bytes());
        } else {
            push_json(json, &digits);
        }
        Ok(())
    }

    fn expect_head(&mut self, major: u8, name: &'static str) -> Result<u64, Malformed> {
        match self.0.first() {
            Some(first) if first >> 5 != major => Err(Malformed::Expected(name)),
            _ => self.head(),
        }
    }

    /// Reads the head of an item, and returns its number: a value, a length or a tag.
    fn head(&mut self) -> Result<u64, Malformed> {
        let [first] = self.take_array()?;
        match first & 0x1f {
            small @ 0..24 => Ok(small.into()),
            size @ 24..28 => {
                let digits = self.take(1 << (size - 24))?;
                Ok(digits.iter().fold(0, |sum, digit| sum << 8 | u64::from(*digit)))
            }
            _ => Err(Malformed::Expected("a definite length")),
        }
    }

    fn take_array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (array, rest) = self.0.split_first_chunk().ok_or(Malformed::Truncated)?;
        self.0 = rest;
        Ok(*array)
    }

    fn take(&mut self, length: u64) -> Result<&'a [u8], Malformed> {
        let length = usize::try_from(length).or(Err(Malformed::Truncated))?;
        self.0.split_off(..length).ok_or(Malformed::Truncated)
    }
}

// === impl Writer ===

impl Writer {
    pub(crate) fn unsigned(&mut self, value: u64) -> &mut Self {
        self.head(UNSIGNED, value)
    }

    pub(crate) fn integer(&mut self, value: i64) -> &mut Self {
        match u64::try_from(value) {
            Ok(value) => self.head(UNSIGNED, value),
            Err(_) => self.head(NEGATIVE, value.unsigned_abs() - 1),
        }
    }

    /// Writes a big integer from its decimal digits. Returns `None` and writes nothing unless the digits are
    /// an integer of at most 128 bits.
    pub(crate) fn big_integer(&mut self, digits: &str) -> Option<&mut Self> {
        let (tag, magnitude) = match digits.parse::<i128>() {
            Ok(value @ ..0) => (TAG_NEGATIVE, value.unsigned_abs() - 1),
            _ => (TAG_UNSIGNED, digits.parse::<u128>().ok()?),
        };
        let zeros = magnitude.leading_zeros() as usize / 8;
        Some(self.head(TAG, tag).bytes(&magnitude.to_be_bytes()[zeros..]))
    }

    pub(crate) fn float(&mut self, value: f64) -> &mut Self {
        self.encoded(&[FLOAT]).encoded(&value.to_be_bytes())
    }

    pub(crate) fn boolean(&mut self, value: bool) -> &mut Self {
        self.encoded(&[if value { TRUE } else { FALSE }])
    }

    pub(crate) fn null(&mut self) -> &mut Self {
        self.encoded(&[NULL])
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.head(BYTES, bytes.len() as u64).encoded(bytes)
    }

    pub(crate) fn text(&mut self, text: &str) -> &mut Self {
        self.head(TEXT, text.len() as u64).encoded(text.as_bytes())
    }

    /// Starts a list. Its items follow.
    pub(crate) fn list(&mut self, items: usize) -> &mut Self {
        self.head(LIST, items as u64)
    }

    /// Starts a map. A string key and a value follow for each entry.
    pub(crate) fn map(&mut self, entries: usize) -> &mut Self {
        self.head(MAP, entries as u64)
    }

    /// Appends already encoded CBOR.
    pub(crate) fn encoded(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    /// Returns the encoded bytes.
    pub(crate) fn finish(&mut self) -> bytes::Bytes {
        std::mem::take(&mut self.0).into()
    }

    fn head(&mut self, major: u8, number: u64) -> &mut Self {
        let digits = number.to_be_bytes();
        let (size, length) = match number {
            0..24 => (digits[7], 0),
            24..0x100 => (24, 1),
            0x100..0x1_0000 => (25, 2),
            0x1_0000..0x1_0000_0000 => (26, 4),
            _ => (27, 8),
        };
        self.encoded(&[major << 5 | size]).encoded(&digits[8 - length..])
    }
}
