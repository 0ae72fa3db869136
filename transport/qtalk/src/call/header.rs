//! Call and response headers, in both dialects.

use std::{fmt, str::FromStr};

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer, de::Error as _, ser::SerializeStruct};

use super::{FrameError, frame};
use crate::{Codec, CodecError, UnknownName};

/// Maximum size of a call header. A larger one fails the call before memory is allocated.
pub(super) const CALL_HEADER_BYTES_MAX: usize = 4096;

/// The spelling of header keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// `Selector`, `Error` and `Continue`, as used by qtalk-go and qtalk-js.
    #[default]
    Selector,
    /// `S`, `E` and `C`, as used by the duplex library.
    Short,
}

/// The first frame from the caller.
#[derive(Debug, PartialEq)]
pub(super) struct CallHeader<Text = String> {
    pub(super) dialect: Dialect,
    pub(super) selector: Text,
}

/// The first frame from the responder. JavaScript omits keys that have no value.
#[derive(Debug, Deserialize, PartialEq)]
#[serde(expecting = "the header of a response")]
pub(super) struct ResponseHeader {
    #[serde(rename = "Error", alias = "E")]
    pub(super) error: Option<String>,
    #[serde(rename = "Continue", alias = "C")]
    pub(super) continues: Option<bool>,
}

/// An outgoing response header.
pub(super) struct OutgoingHeader<'a> {
    pub(super) dialect: Dialect,
    pub(super) error: Option<&'a str>,
    pub(super) continues: bool,
}

/// Normalizes a selector for comparison: adds a leading `/`, and replaces each `.` with `/`.
///
/// ```
/// assert_eq!(qmesh_qtalk::clean_selector("chat.Chat.History"), "/chat/Chat/History");
/// assert_eq!(qmesh_qtalk::clean_selector(""), "/");
/// ```
pub fn clean_selector(selector: &str) -> String {
    let mut clean = String::with_capacity(selector.len() + 1);
    for part in selector.strip_prefix('/').unwrap_or(selector).split('.') {
        clean.push('/');
        clean.push_str(part);
    }
    clean
}

// === impl Dialect ===

impl FromStr for Dialect {
    type Err = UnknownName;

    fn from_str(name: &str) -> Result<Self, UnknownName> {
        match name {
            "selector" => Ok(Self::Selector),
            "short" => Ok(Self::Short),
            _ => Err(UnknownName { name: name.to_owned(), choices: "`selector` or `short`" }),
        }
    }
}

impl fmt::Display for Dialect {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Selector => "selector",
            Self::Short => "short",
        })
    }
}

// === impl CallHeader ===

impl CallHeader {
    pub(super) fn decode(codec: Codec, value: &[u8]) -> Result<Self, CodecError> {
        #[derive(Deserialize)]
        #[serde(expecting = "the header of a call")]
        struct Keys {
            #[serde(rename = "Selector")]
            long: Option<String>,
            #[serde(rename = "S")]
            short: Option<String>,
        }
        match codec.decode(value)? {
            Keys { long: Some(selector), .. } => Ok(Self { dialect: Dialect::Selector, selector }),
            Keys { short: Some(selector), .. } => Ok(Self { dialect: Dialect::Short, selector }),
            _ => Err(CodecError::custom("the header of a call needs the key `Selector` or `S`")),
        }
    }
}

impl<Text: Serialize> Serialize for CallHeader<Text> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let key = match self.dialect {
            Dialect::Selector => "Selector",
            Dialect::Short => "S",
        };
        let mut header = serializer.serialize_struct("CallHeader", 1)?;
        header.serialize_field(key, &self.selector)?;
        header.end()
    }
}

// === impl OutgoingHeader ===

impl OutgoingHeader<'_> {
    /// Builds the frames of an error response. Callers expect a value even after an error.
    pub(super) fn failure(codec: Codec, dialect: Dialect, text: &str) -> Result<[Bytes; 2], FrameError> {
        let header = OutgoingHeader { dialect, error: Some(text), continues: false };
        Ok([frame::from_value(codec, &header)?, frame::from_value(codec, &())?])
    }
}

impl Serialize for OutgoingHeader<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (error, continues) = match self.dialect {
            Dialect::Selector => ("Error", "Continue"),
            Dialect::Short => ("E", "C"),
        };
        let mut header = serializer.serialize_struct("AnswerHeader", 2)?;
        header.serialize_field(error, &self.error)?;
        header.serialize_field(continues, &self.continues)?;
        header.end()
    }
}
