//! The JSON form of a payload: text if it is UTF-8, and base64 otherwise.

use bytes::Bytes;
use data_encoding::BASE64;
use qmesh::Describe;
use serde::{Deserialize, Serialize};

/// Longer strings are encoded as base64, since JSON may use six bytes per character.
const TEXT_BYTES_MAX: usize = 512 << 10;

/// A payload in JSON: `{"text":"hello"}` or `{"base64":"AAE="}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Describe)]
#[serde(rename_all = "snake_case")]
pub enum Content {
    /// A payload that is UTF-8.
    Text(String),
    /// Any payload, in base64 with padding.
    Base64(String),
}

impl Content {
    /// Chooses the representation for a payload.
    #[must_use]
    pub fn of(payload: &[u8]) -> Self {
        match str::from_utf8(payload) {
            Ok(text) if text.len() <= TEXT_BYTES_MAX => Self::Text(text.to_owned()),
            _ => Self::Base64(BASE64.encode(payload)),
        }
    }

    /// The payload. `None` if the base64 is not valid.
    #[must_use]
    pub fn into_bytes(self) -> Option<Bytes> {
        match self {
            Self::Text(text) => Some(text.into()),
            Self::Base64(text) => BASE64.decode(text.as_bytes()).ok().map(Bytes::from),
        }
    }
}
