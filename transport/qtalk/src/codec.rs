//! JSON and CBOR, as qtalk's peers write them.
//!
//! One reader knows what those peers mean: JSON is turned into CBOR first, and then read like CBOR.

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

use self::{cbor::Writer, deserializer::Deserializer, plain::Plain};

/// How deep lists and maps may be nested in a value that is decoded. Deeper values are rejected.
const DEPTH_MAX: usize = 64;
/// How many bytes of serde's explanation an error keeps. The explanation can quote a whole value. Longer ones
/// are shortened in the middle.
const EXPLANATION_BYTES_MAX: usize = 256;

/// How values are written. qtalk does not negotiate the codec: both sides must be told the same one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Codec {
    /// JSON. Bytes are base64, as in Go.
    #[default]
    Json,
    /// CBOR (RFC 8949).
    Cbor,
}

/// Why a value cannot be written or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CodecError {
    /// The bytes are not one value of the codec.
    #[error("the frame is no {}: {why}; both sides must use the same codec", codec.title())]
    Malformed {
        /// The codec that was expected.
        codec: Codec,
        /// What is wrong with the bytes.
        why: String,
    },
    /// Lists and maps are nested too deep.
    #[error("lists and maps are nested more than {DEPTH_MAX} deep")]
    TooDeep,
    /// The value is a list, and has another length than the tuple that was asked for.
    #[error("expected a list of {expected} values, got {found}")]
    Length {
        /// The length of the tuple.
        expected: usize,
        /// The length of the list.
        found: u64,
    },
    /// The value does not fit the type, or the codec cannot express the value.
    #[error("{0}")]
    Value(String),
}

/// A text is not the name of a codec or of a dialect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{name}` is not known: say {choices}")]
pub struct UnknownName {
    pub(crate) name: String,
    pub(crate) choices: &'static str,
}

/// Writes JSON whose bytes are base64.
struct GoJson;

/// Rewrites the CBOR of any peer so that a strict reader understands it.
///
/// The result has definite lengths, texts as keys, floats of 64 bits, and no tags but those of integers beyond
/// 64 bits. `undefined` becomes null, a whole float becomes an integer, and a number as a key becomes a text.
///
/// # Errors
///
/// The bytes are not one value of CBOR, the value is too deep, an integer has more than 128 bits, or a key is
/// no text, integer or boolean.
pub fn plain_cbor(frame: &[u8]) -> Result<Vec<u8>, CodecError> {
    let mut writer = Writer::with_capacity(frame.len());
    let mut deserializer = Deserializer::new(frame, Codec::Cbor);
    Plain(&mut writer).deserialize(&mut deserializer)?;
    deserializer.end()?;
    Ok(writer.finish())
}

// === impl Codec ===

impl Codec {
    /// Writes a value. `()` and `None` are null.
    ///
    /// # Errors
    ///
    /// The value refuses to be written, or has keys that JSON cannot express.
    pub fn encode<T: Serialize + ?Sized>(self, value: &T) -> Result<Bytes, CodecError> {
        self.append(Vec::with_capacity(64), value).map(Bytes::from)
    }

    /// Reads a value, and accepts what Go and JavaScript mean by it.
    ///
    /// A whole float is an integer, and `undefined` is null. Null is also an empty list, map or string of bytes.
    /// Tags are skipped, except for those of big integers. In JSON, an integer has 64 bits at most.
    ///
    /// # Errors
    ///
    /// The bytes are not one value of this codec, the value is too deep, or the value does not fit `T`.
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

    /// Checks that a frame is one value, whatever its type and however large its numbers are.
    ///
    /// # Errors
    ///
    /// The bytes are not one value of this codec, or a value of CBOR is too deep.
    pub fn check(self, frame: &[u8]) -> Result<(), CodecError> {
        match self {
            Self::Json => serde_json::from_slice(frame).map_err(|why| self.malformed(why)),
            Self::Cbor => self.decode(frame),
        }
        .map(|IgnoredAny| ())
    }

    /// The frame of the value null.
    pub fn null(self) -> Bytes {
        Bytes::from_static(match self {
            Self::Json => b"null",
            Self::Cbor => &[cbor::NULL],
        })
    }

    /// Writes a value behind the bytes of `out`.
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

    fn title(self) -> &'static str {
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
    let read = Plain(&mut writer).deserialize(&mut deserializer).and_then(|()| deserializer.end());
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
        // serde says at the end what it expected.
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
