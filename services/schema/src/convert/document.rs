//! Self-describing formats: JSON, CBOR and MessagePack.
//!
//! A [`Document`] is one value in its encoded form. It is split one level at a time, so no tree is built, and
//! a tag may follow the fields whose types it determines. A [`Syntax`] encodes the parts of a value. `reader`
//! and `writer` map the types of a contract to both, in the same way for every format.

pub(super) mod cbor;
pub(super) mod json;
pub(super) mod messagepack;
mod octets;
mod packed;
mod reader;
mod target;
mod writer;

use std::{borrow::Cow, fmt};

pub(crate) use self::reader::FLOAT_LIMIT;
pub(super) use self::{
    target::Target,
    writer::{DocumentWriter, transcode},
};
use super::{
    error::{Done, ValueError},
    integer::BigInteger,
    limits::Limits,
    writer::{MapKey, Scalar},
};

/// One well-formed value.
pub(super) trait Document<'d>: Copy {
    fn kind(self) -> Kind;

    /// The approximate number of bytes, which is the work of reading the value once.
    fn size(self) -> usize;

    fn token(self) -> Result<Token<'d>, ValueError>;

    /// Calls `each` for every member of an object, an array or a byte string. Items have an empty key.
    fn for_each(self, each: &mut dyn FnMut(&str, Self) -> Done) -> Done;

    /// Reads an array of numbers as bytes.
    fn octets(self) -> Option<Vec<u8>>;

    /// Returns the value as JSON. `limits` bounds its size, if it has to be converted.
    fn json(self, limits: Option<&Limits>) -> Result<Cow<'d, str>, ValueError>;

    /// Appends the value, which has no type, to `out`.
    fn copy(self, target: Target, limits: &Limits, out: &mut Vec<u8>) -> Done {
        transcode(self, target, Some(limits), 0, out)
    }

    /// Describes the value for an error message. Strings are truncated.
    fn found(self) -> String;

    fn expected(self, what: impl fmt::Display) -> ValueError {
        ValueError::new(format!("expected {what}, found {}", self.found()))
    }

    /// Returns the value if it is a string.
    fn text(self) -> Result<Cow<'d, str>, ValueError> {
        match self.token()? {
            Token::Text(text) => Ok(text),
            _ => Err(self.expected("a string")),
        }
    }

    /// Like [`for_each`](Self::for_each), but checks that the value is of this `kind`, and counts the work.
    fn members(self, kind: Kind, limits: &Limits, each: &mut dyn FnMut(&str, Self) -> Done) -> Done {
        if self.kind() != kind {
            return Err(self.expected(if kind == Kind::Object { "an object" } else { "an array" }));
        }
        limits.spend(self.size())?;
        self.for_each(each)
    }

    /// Finds the member `key` of an object.
    fn member(self, key: &str, limits: &Limits) -> Result<Option<Self>, ValueError> {
        let mut found = None;
        self.members(Kind::Object, limits, &mut |name, value| {
            if name == key && found.replace(value).is_some() {
                return Err(super::error::given_twice(key));
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// Whether an object has a member with one of these keys.
    fn has_any_key(self, keys: &[&str], limits: &Limits) -> Result<bool, ValueError> {
        let mut is_found = false;
        self.members(Kind::Object, limits, &mut |name, _| {
            is_found |= keys.contains(&name);
            Ok(())
        })?;
        Ok(is_found)
    }
}

/// Appends the parts of a value in one format.
pub(super) trait Syntax: Copy {
    fn scalar(self, value: Scalar<'_>, out: &mut Vec<u8>) -> Done;

    /// See [`Writer::expanded_bytes`](super::writer::Writer::expanded_bytes).
    fn expanded_bytes(self, _value: &Scalar<'_>) -> usize {
        0
    }

    /// Starts the member at `index` of an array, or of an object if it has a key.
    fn member(self, index: usize, key: Option<MapKey<'_>>, out: &mut Vec<u8>);

    /// Finishes an array or object with `count` members. Its first byte, at `start`, is a placeholder.
    fn close(self, kind: Kind, start: usize, count: usize, out: &mut Vec<u8>);
}

/// The outermost level of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Null,
    Text,
    Bytes,
    Array,
    Object,
    /// A number or a Boolean.
    Other,
}

/// A document's value, without its members.
#[derive(Debug)]
pub(super) enum Token<'d> {
    Null,
    Bool(bool),
    /// A JSON number, with all its digits.
    Digits(&'d str),
    Integer(BigInteger),
    Float(f32),
    Double(f64),
    Text(Cow<'d, str>),
    Bytes(&'d [u8]),
    /// An array or an object.
    Container,
}

impl<'d> Token<'d> {
    /// Returns a whole number, such as `7` or `7.0`.
    pub(super) fn integer(&self) -> Option<BigInteger> {
        match *self {
            Self::Digits(digits) => BigInteger::from_json(digits),
            Self::Integer(integer) => Some(integer),
            Self::Double(number) => BigInteger::from_float(number),
            _ => None,
        }
    }

    /// Returns a finite number as JSON.
    pub(super) fn digits(&self) -> Option<Cow<'d, str>> {
        match *self {
            Self::Digits(digits) => Some(digits.into()),
            Self::Integer(integer) => Some(integer.to_string().into()),
            Self::Float(number) if number.is_finite() => Some(format!("{number:?}").into()),
            Self::Double(number) if number.is_finite() => Some(format!("{number:?}").into()),
            _ => None,
        }
    }
}
