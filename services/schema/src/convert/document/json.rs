//! JSON. serde_json splits an array or object into the raw text of its members, so numbers keep all their
//! digits.

use std::{borrow::Cow, fmt, io::Write as _};

use data_encoding::BASE64;
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{self, MapAccess, SeqAccess, Visitor},
};
use serde_json::value::RawValue;

use super::{Document, Kind, Syntax, Token, octets};
use crate::{
    convert::{
        error::{Done, ValueError, excerpt},
        limits::Limits,
        writer::{MapKey, Scalar},
    },
    types::Integer,
};

/// The text of one valid JSON value, which is split one level at a time instead of being parsed into a tree.
#[derive(Clone, Copy, Debug)]
pub struct JsonText<'d>(&'d str);

/// The spelling of integers and bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::convert) enum JsonSyntax {
    /// Integers of wide types are strings, which JavaScript does not round. Bytes are base64.
    Client,
    /// Integers are numbers unless the value needs more than 64 bits. Bytes are base64.
    Go,
    /// Integers are numbers, and bytes are arrays of numbers.
    Serde,
}

/// A string that is copied only if it has escapes.
#[derive(Deserialize)]
struct Borrowed<'a>(#[serde(borrow)] Cow<'a, str>);

/// A visitor that passes each member of an array or object to `each`, and keeps the first error of `each`.
struct Members<'f, F, E> {
    each: F,
    error: &'f mut Option<E>,
}

// === impl JsonText ===

impl<'d> JsonText<'d> {
    /// The value `null`.
    pub const NULL: Self = Self("null");

    /// Checks that `bytes` are one JSON value.
    ///
    /// # Errors
    /// The bytes are not JSON.
    pub fn parse(bytes: &'d [u8]) -> Result<Self, ValueError> {
        serde_json::from_slice::<&RawValue>(bytes).map(|json| Self(json.get())).map_err(not_json)
    }

    /// Returns the text, without surrounding whitespace.
    pub const fn as_str(self) -> &'d str {
        self.0
    }

    /// Calls `each` with the key and the value of every member of an object or array. Items have an empty
    /// key.
    ///
    /// # Errors
    /// The first error of `each`. Also fails if the value has no members, or a key has an invalid escape.
    pub fn try_for_each<E: From<ValueError>>(
        self,
        each: impl FnMut(&str, Self) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut error = None;
        let read =
            serde_json::Deserializer::from_str(self.0).deserialize_any(Members { each, error: &mut error });
        read.map_err(|other| error.unwrap_or_else(|| not_json(other).into()))
    }
}

impl<'d> Document<'d> for JsonText<'d> {
    fn kind(self) -> Kind {
        match self.0.as_bytes()[0] {
            b'n' => Kind::Null,
            b'"' => Kind::Text,
            b'[' => Kind::Array,
            b'{' => Kind::Object,
            _ => Kind::Other,
        }
    }

    fn size(self) -> usize {
        self.0.len()
    }

    fn token(self) -> Result<Token<'d>, ValueError> {
        Ok(match self.0.as_bytes()[0] {
            b'n' => Token::Null,
            b't' => Token::Bool(true),
            b'f' => Token::Bool(false),
            b'"' if self.0.contains('\\') => {
                Token::Text(Cow::Owned(serde_json::from_str(self.0).map_err(not_json)?))
            }
            b'"' => Token::Text(self.0[1..self.0.len() - 1].into()),
            b'[' | b'{' => Token::Container,
            _ => Token::Digits(self.0),
        })
    }

    fn for_each(self, each: &mut dyn FnMut(&str, Self) -> Done) -> Done {
        self.try_for_each(each)
    }

    fn octets(self) -> Option<Vec<u8>> {
        octets::read(self.0)
    }

    fn json(self, _: Option<&Limits>) -> Result<Cow<'d, str>, ValueError> {
        Ok(self.0.into())
    }

    fn found(self) -> String {
        match self.kind() {
            Kind::Object => "an object".to_owned(),
            Kind::Array => "an array".to_owned(),
            _ => excerpt(self.0),
        }
    }
}

// === impl JsonSyntax ===

impl Syntax for JsonSyntax {
    fn scalar(self, value: Scalar<'_>, out: &mut Vec<u8>) -> Done {
        match value {
            Scalar::None | Scalar::Unit => out.extend_from_slice(b"null"),
            Scalar::Bool(value) => serialize(&value, out),
            Scalar::Integer(value, range) => match self {
                Self::Client if range.is_wide() => quoted(value, out),
                Self::Go if !value.is_within(Integer::ANY_64_BITS) => quoted(value, out),
                _ => display(value, out),
            },
            Scalar::Float(_, Some(json)) | Scalar::Double(_, Some(json)) => {
                out.extend_from_slice(json.as_bytes())
            }
            Scalar::Float(number, None) => serialize(&number, out),
            Scalar::Double(number, None) => serialize(&number, out),
            Scalar::Text(text) => serialize(&text, out),
            Scalar::Bytes(bytes) if self == Self::Serde => octets::write(&bytes, out),
            Scalar::Bytes(bytes) => base64(&bytes, out),
            Scalar::Constant(variant) => serialize(&variant.name, out),
            // Drop line breaks, which in valid JSON are always insignificant whitespace.
            Scalar::Json(json) => out.extend(json.bytes().filter(|byte| !matches!(byte, b'\n' | b'\r'))),
        }
        Ok(())
    }

    fn expanded_bytes(self, value: &Scalar<'_>) -> usize {
        match value {
            Scalar::Text(text) => escaped_bytes(text),
            // Each byte becomes a number and a comma.
            Scalar::Bytes(bytes) if self == Self::Serde => {
                bytes.iter().map(|byte| 2 + usize::from(*byte >= 10) + usize::from(*byte >= 100)).sum()
            }
            _ => 0,
        }
    }

    fn member(self, index: usize, key: Option<MapKey<'_>>, out: &mut Vec<u8>) {
        if index > 0 {
            out.push(b',');
        }
        match key {
            None => return,
            Some(MapKey::Text(key)) => serialize(key, out),
            Some(MapKey::Integer(key)) => quoted(key, out),
        }
        out.push(b':');
    }

    fn close(self, kind: Kind, start: usize, _: usize, out: &mut Vec<u8>) {
        let [open, close] = if kind == Kind::Object { *b"{}" } else { *b"[]" };
        out[start] = open;
        out.push(close);
    }
}

/// Starts a member of the array or object that `out` ends in.
pub(in crate::convert) fn next_member(key: Option<&str>, out: &mut Vec<u8>) {
    // No complete value ends in an opening bracket.
    let index = usize::from(!matches!(out.last(), Some(b'[' | b'{')));
    JsonSyntax::Client.member(index, key.map(MapKey::Text), out);
}

/// Writes a string, unless its escapes would exceed the size limit.
pub(in crate::convert) fn string_within(text: &str, limits: &Limits, out: &mut Vec<u8>) -> Done {
    check_escapes(text, limits, out).map(|()| serialize(text, out))
}

/// Fails if a string or a key would exceed the size limit once it is escaped and appended to `out`.
pub(in crate::convert) fn check_escapes(text: &str, limits: &Limits, out: &[u8]) -> Done {
    limits.check_expansion(out.len(), &Scalar::Text(text.into()), |_| escaped_bytes(text))
}

/// The minimum size of a string in JSON. Most control characters take six bytes.
fn escaped_bytes(text: &str) -> usize {
    let size = |byte| match byte {
        0..8 | 11 | 14..32 => 6,
        8..=10 | 12 | 13 | b'"' | b'\\' => 2,
        _ => 1_usize,
    };
    text.bytes().map(size).sum()
}

pub(in crate::convert) fn serialize<T: Serialize + ?Sized>(value: &T, out: &mut Vec<u8>) {
    serde_json::to_writer(out, value).expect("strings and numbers serialize to a Vec");
}

pub(in crate::convert) fn display(json: impl fmt::Display, out: &mut Vec<u8>) {
    write!(out, "{json}").expect("writing to a Vec cannot fail");
}

pub(in crate::convert) fn quoted(digits: impl fmt::Display, out: &mut Vec<u8>) {
    display(format_args!("\"{digits}\""), out);
}

pub(in crate::convert) fn base64(bytes: &[u8], out: &mut Vec<u8>) {
    let start = out.len() + 1;
    let end = start + BASE64.encode_len(bytes.len());
    out.resize(end + 1, b'"');
    BASE64.encode_mut(bytes, &mut out[start..end]);
}

/// The JSON string for a float that is not finite, as Protobuf's JSON mapping defines it.
pub(in crate::convert) fn non_finite(number: f64) -> Option<&'static str> {
    match number {
        f64::INFINITY => Some("\"Infinity\""),
        f64::NEG_INFINITY => Some("\"-Infinity\""),
        _ => number.is_nan().then_some("\"NaN\""),
    }
}

/// Converts the output of a JSON writer to a string.
pub(in crate::convert) fn into_text(json: Vec<u8>) -> Cow<'static, str> {
    String::from_utf8(json).expect("JSON is written as UTF-8").into()
}

fn not_json(error: serde_json::Error) -> ValueError {
    ValueError::new(format!("this is not JSON: {error}"))
}

// === impl Members ===

impl<'d, F: FnMut(&str, JsonText<'d>) -> Result<(), E>, E> Members<'_, F, E> {
    fn visit_member<Stop: de::Error>(&mut self, key: &str, value: &'d RawValue) -> Result<(), Stop> {
        (self.each)(key, JsonText(value.get())).map_err(|error| {
            *self.error = Some(error);
            Stop::custom("a member does not fit")
        })
    }
}

impl<'d, F: FnMut(&str, JsonText<'d>) -> Result<(), E>, E> Visitor<'d> for Members<'_, F, E> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array or an object")
    }

    fn visit_seq<A: SeqAccess<'d>>(mut self, mut items: A) -> Result<(), A::Error> {
        while let Some(item) = items.next_element()? {
            self.visit_member::<A::Error>("", item)?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'d>>(mut self, mut entries: A) -> Result<(), A::Error> {
        while let Some((Borrowed(key), value)) = entries.next_entry()? {
            self.visit_member::<A::Error>(&key, value)?;
        }
        Ok(())
    }
}
