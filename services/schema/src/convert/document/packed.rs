//! Values in a binary format that prefixes arrays and maps with their length: CBOR or MessagePack.

use std::borrow::Cow;

use super::{
    Document, Kind, Target, Token,
    json::{JsonSyntax, into_text},
    messagepack::MessagePackSyntax,
    transcode,
};
use crate::convert::{
    error::{Done, ValueError, excerpt},
    integer::BigInteger,
    limits::Limits,
};

/// One well-formed value.
#[derive(Clone, Copy)]
pub(in crate::convert) struct Packed<'d> {
    head: Head<'d>,
    /// The encoded members of an array or map.
    members: &'d [u8],
    read_head: ReadHead,
}

/// A scalar, or the start of an array or map.
#[derive(Clone, Copy, Debug)]
pub(super) enum Head<'d> {
    Null,
    Bool(bool),
    Integer(BigInteger),
    Float(f32),
    Double(f64),
    Text(&'d str),
    Bytes(&'d [u8]),
    /// An array with this number of items.
    Array(u64),
    /// A map with this number of entries.
    Map(u64),
}

/// Consumes one head from the start of the input.
pub(super) type ReadHead = for<'d> fn(&mut &'d [u8]) -> Result<Head<'d>, ValueError>;

// === impl Head ===

impl Head<'_> {
    /// The number of values that follow the head and belong to it.
    const fn values(self) -> u64 {
        match self {
            Self::Array(items) => items,
            Self::Map(entries) => entries.saturating_mul(2),
            _ => 0,
        }
    }
}

// === impl Packed ===

impl<'d> Packed<'d> {
    /// Checks that `bytes` are one value.
    pub(super) fn parse(mut bytes: &'d [u8], read_head: ReadHead) -> Result<Self, ValueError> {
        let value = Self::take(&mut bytes, read_head)?;
        if bytes.is_empty() { Ok(value) } else { Err(ValueError::new("bytes follow the value")) }
    }

    fn take(rest: &mut &'d [u8], read_head: ReadHead) -> Result<Self, ValueError> {
        let head = read_head(rest)?;
        let (start, mut values_left) = (*rest, head.values());
        while values_left > 0 {
            values_left = (values_left - 1).saturating_add(read_head(rest)?.values());
        }
        Ok(Self { head, members: &start[..start.len() - rest.len()], read_head })
    }

    /// Appends the value, which has no type, in one pass.
    pub(in crate::convert) fn copy_to_messagepack(self, to: MessagePackSyntax, out: &mut Vec<u8>) -> Done {
        to.copy(self.head, &mut { self.members }, self.read_head, 0, out)
    }

    /// Returns the value as the key of a JSON object.
    fn key(self) -> Result<Cow<'d, str>, ValueError> {
        match self.head {
            Head::Text(key) => Ok(key.into()),
            Head::Bool(key) => Ok(key.to_string().into()),
            _ => self.token()?.digits().ok_or_else(|| self.expected("a string or a number as a key")),
        }
    }
}

impl<'d> Document<'d> for Packed<'d> {
    fn kind(self) -> Kind {
        match self.head {
            Head::Null => Kind::Null,
            Head::Text(_) => Kind::Text,
            Head::Bytes(_) => Kind::Bytes,
            Head::Array(_) => Kind::Array,
            Head::Map(_) => Kind::Object,
            Head::Bool(_) | Head::Integer(_) | Head::Float(_) | Head::Double(_) => Kind::Other,
        }
    }

    fn size(self) -> usize {
        1 + match self.head {
            Head::Text(text) => text.len(),
            Head::Bytes(bytes) => bytes.len(),
            _ => self.members.len(),
        }
    }

    fn token(self) -> Result<Token<'d>, ValueError> {
        Ok(match self.head {
            Head::Null => Token::Null,
            Head::Bool(value) => Token::Bool(value),
            Head::Integer(value) => Token::Integer(value),
            Head::Float(value) => Token::Float(value),
            Head::Double(value) => Token::Double(value),
            Head::Text(text) => Token::Text(text.into()),
            Head::Bytes(bytes) => Token::Bytes(bytes),
            Head::Array(_) | Head::Map(_) => Token::Container,
        })
    }

    fn for_each(self, each: &mut dyn FnMut(&str, Self) -> Done) -> Done {
        if let Head::Bytes(bytes) = self.head {
            let item = |byte: &u8| Self { head: Head::Integer(u64::from(*byte).into()), ..self };
            return bytes.iter().try_for_each(|byte| each("", item(byte)));
        }
        let (mut rest, is_map) = (self.members, self.kind() == Kind::Object);
        while !rest.is_empty() {
            let key = if is_map { Self::take(&mut rest, self.read_head)?.key()? } else { "".into() };
            each(&key, Self::take(&mut rest, self.read_head)?)?;
        }
        Ok(())
    }

    fn octets(self) -> Option<Vec<u8>> {
        let (Head::Array(count), mut rest) = (self.head, self.members) else { return None };
        let octet = |_| match (self.read_head)(&mut rest) {
            Ok(Head::Integer(value)) if !value.is_negative() => u8::try_from(value.magnitude()).ok(),
            _ => None,
        };
        (0..count).map(octet).collect()
    }

    fn json(self, limits: Option<&Limits>) -> Result<Cow<'d, str>, ValueError> {
        let mut json = Vec::with_capacity(self.size());
        transcode(self, JsonSyntax::Go, limits, 0, &mut json)?;
        Ok(into_text(json))
    }

    fn copy(self, target: Target, limits: &Limits, out: &mut Vec<u8>) -> Done {
        match target {
            Target::Json => transcode(self, target, Some(limits), 0, out),
            Target::MessagePack(to) => self.copy_to_messagepack(to, out),
        }
    }

    fn found(self) -> String {
        match self.head {
            Head::Null => "null".to_owned(),
            Head::Bool(value) => value.to_string(),
            Head::Integer(value) => value.to_string(),
            Head::Float(value) => format!("{value:?}"),
            Head::Double(value) => format!("{value:?}"),
            Head::Text(text) => format!("{:?}", excerpt(text)),
            Head::Bytes(_) => "a byte string".to_owned(),
            Head::Array(_) => "an array".to_owned(),
            Head::Map(_) => "an object".to_owned(),
        }
    }
}
