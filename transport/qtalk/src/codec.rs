//! JSON and CBOR codecs, compatible with the other qtalk implementations.
//!
//! One lenient deserializer handles both: JSON is first converted to CBOR.

mod cbor;
mod deserializer;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod plain;
mod serializer;

use std::{fmt, io, str::FromStr};

use bytes::Bytes;
use data_encoding::BASE64;
use serde::{
    Serialize,
    de::{DeserializeOwned, DeserializeSeed, IgnoredAny},
};

use self::{cbor::Writer, deserializer::Deserializer, plain::Transcoder};

/// Maximum nesting depth of lists and maps in a decoded value. Deeper values are rejected.
const DEPTH_MAX: usize = 64;
/// Maximum length of serde's error message, which can quote a whole value. Longer messages are shortened in
/// the middle.
const EXPLANATION_BYTES_MAX: usize = 256;

/// The encoding of values. qtalk does not negotiate the codec, so both sides must be configured with the same
/// one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Codec {
    /// JSON. Bytes are base64, as in Go.
    #[default]
    Json,
    /// CBOR (RFC 8949).
    Cbor,
}

/// An error encoding or decoding a value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CodecError {
    /// The bytes are not exactly one well-formed value.
    #[error("the frame is not valid {}: {why}; both sides must use the same codec", codec.display_name())]
    Malformed {
        /// The codec that was expected.
        codec: Codec,
        /// What is wrong with the bytes.
        why: String,
    },
    /// Lists and maps are nested too deep.
    #[error("lists and maps are nested more than {DEPTH_MAX} deep")]
    TooDeep,
    /// The length of a list differs from the length of the expected tuple.
    #[error("expected a list of {expected} values, got {found}")]
    Length {
        /// The length of the tuple.
        expected: usize,
        /// The length of the list.
        found: u64,
    },
    /// The value does not match the type, or the codec cannot represent it.
    #[error("{0}")]
    Value(String),
}

/// An error parsing the name of a codec or dialect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{name}` is not known: use {choices}")]
pub struct UnknownName {
    pub(crate) name: String,
    pub(crate) choices: &'static str,
}

/// A JSON formatter that writes bytes as base64, as Go does.
struct GoJson;

/// Normalizes CBOR from any peer so that a strict decoder accepts it.
///
/// The result has definite lengths, string keys, 64-bit floats, and no tags except for integers wider than 64
/// bits. `undefined` becomes null, a whole float becomes an integer, and a numeric key becomes a string.
///
/// # Errors
///
/// The bytes are not exactly one CBOR value, the value is nested too deeply, an integer is wider than 128
/// bits, or a key is not a string, integer or boolean.
pub fn plain_cbor(frame: &[u8]) -> Result<Vec<u8>, CodecError> {
    let mut writer = Writer::with_capacity(frame.len());
    let mut deserializer = Deserializer::new(frame, Codec::Cbor);
    Transcoder(&mut writer).deserialize(&mut deserializer)?;
    deserializer.end()?;
    Ok(writer.finish())
}

// === impl Codec ===

impl Codec {
    /// Encodes a value. `()` and `None` become null.
    ///
    /// # Errors
    ///
    /// The value fails to serialize, or has keys that JSON cannot represent.
    pub fn encode<T: Serialize + ?Sized>(self, value: &T) -> Result<Bytes, CodecError> {
        self.append(Vec::with_capacity(64), value).map(Bytes::from)
    }

    /// Decodes a value, accepting the conventions of Go and JavaScript.
    ///
    /// A whole float is accepted as an integer, and `undefined` as null. Null is also accepted as an empty
    /// list, map or byte string. Tags are skipped, except for big integers. JSON integers are limited to 64
    /// bits.
    ///
    /// # Errors
    ///
    /// The bytes are not exactly one value, the value is nested too deeply, or it does not match `T`.
    pub fn decode<T: DeserializeOwned>(self, frame: &[u8]) -> Result<T, CodecError> {
        let converted;
        let cbor = match self {
            Self::Cbor => frame,
            Self::Json => {
                converted = json_as_cbor(frame)?;
                &converted
            }
        };
        let mut deserializer = Deserializer::new(cbor, self);
        let value = T::deserialize(&mut deserializer)?;
        deserializer.end()?;
        Ok(value)
    }

    /// Checks that a frame is exactly one well-formed value, of any type and with numbers of any size.
    ///
    /// # Errors
    ///
    /// The bytes are not exactly one value, or a CBOR value is nested too deeply.
    pub fn check(self, frame: &[u8]) -> Result<(), CodecError> {
        match self {
            Self::Json => serde_json::from_slice(frame).map_err(|why| self.malformed(why)),
            Self::Cbor => self.decode(frame),
        }
        .map(|IgnoredAny| ())
    }

    /// Returns the encoding of null.
    pub fn null(self) -> Bytes {
        Bytes::from_static(match self {
            Self::Json => b"null",
            Self::Cbor => &[cbor::NULL],
        })
    }

    /// Appends an encoded value to `out`.
    pub(crate) fn append<T: Serialize + ?Sized>(
        self,
        mut out: Vec<u8>,
        value: &T,
    ) -> Result<Vec<u8>, CodecError> {
        match self {
            Self::Json => {
                let mut serializer = serde_json::Serializer::with_formatter(&mut out, GoJson);
                value.serialize(&mut serializer).map_err(CodecError::value)?;
                Ok(out)
            }
            Self::Cbor => {
                let mut writer = Writer::from(out);
                value.serialize(&mut writer)?;
                Ok(writer.finish())
            }
        }
    }

    fn display_name(self) -> &'static str {
        match self {
            Self::Json => "JSON",
            Self::Cbor => "CBOR",
        }
    }

    fn malformed(self, why: impl fmt::Display) -> CodecError {
        CodecError::Malformed { codec: self, why: why.to_string() }
    }
}

fn json_as_cbor(json: &[u8]) -> Result<Vec<u8>, CodecError> {
    let mut writer = Writer::with_capacity(json.len() + 8);
    let mut deserializer = serde_json::Deserializer::from_slice(json);
    let read = Transcoder(&mut writer).deserialize(&mut deserializer).and_then(|()| deserializer.end());
    match read {
        Ok(()) => Ok(writer.finish()),
        Err(_) if writer.depth() > DEPTH_MAX => Err(CodecError::TooDeep),
        Err(why) => Err(Codec::Json.malformed(why)),
    }
}

impl FromStr for Codec {
    type Err = UnknownName;

    fn from_str(name: &str) -> Result<Self, UnknownName> {
        match name {
            "json" => Ok(Self::Json),
            "cbor" => Ok(Self::Cbor),
            _ => Err(UnknownName { name: name.to_owned(), choices: "`json` or `cbor`" }),
        }
    }
}

impl fmt::Display for Codec {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Json => "json",
            Self::Cbor => "cbor",
        })
    }
}

// === impl CodecError ===

impl CodecError {
    fn value(why: impl fmt::Display) -> Self {
        let why = why.to_string();
        if why.len() <= EXPLANATION_BYTES_MAX {
            return Self::Value(why);
        }
        // Keep the end, where serde states what it expected.
        let start = why.floor_char_boundary(EXPLANATION_BYTES_MAX / 2);
        let end = why.ceil_char_boundary(why.len() - EXPLANATION_BYTES_MAX / 2);
        Self::Value(format!("{}…{}", &why[..start], &why[end..]))
    }
}

impl serde::de::Error for CodecError {
    fn custom<T: fmt::Display>(why: T) -> Self {
        Self::value(why)
    }
}

impl serde::ser::Error for CodecError {
    fn custom<T: fmt::Display>(why: T) -> Self {
        Self::value(why)
    }
}

// === impl GoJson ===

impl serde_json::ser::Formatter for GoJson {
    fn write_byte_array<W: ?Sized + io::Write>(&mut self, writer: &mut W, bytes: &[u8]) -> io::Result<()> {
        write!(writer, "\"{}\"", BASE64.encode_display(bytes))
    }
}

#[cfg(test)]
mod tests;
