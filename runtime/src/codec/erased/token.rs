//! A call of a visitor as a value, and the calls that each kind of visitor can receive.

use std::{convert::Infallible, fmt};

use serde::de::{Expected, Visitor};

use super::{Elements, Entries, Erased, Error, Variant};

/// A method of `Visitor`, with its argument.
pub(super) enum Token<'a, 'de> {
    Bool(bool),
    I8(i8),
    I16(i16),
    I32(i32),
    I64(i64),
    I128(i128),
    U8(u8),
    U16(u16),
    U32(u32),
    U64(u64),
    U128(u128),
    F32(f32),
    F64(f64),
    Char(char),
    Str(&'a str),
    BorrowedStr(&'de str),
    String(String),
    Bytes(&'a [u8]),
    BorrowedBytes(&'de [u8]),
    ByteBuf(Vec<u8>),
    None,
    Unit,
    Some(Erased<'a, 'de>),
    NewtypeStruct(Erased<'a, 'de>),
    Seq(&'a mut dyn Elements<'de>),
    Map(&'a mut dyn Entries<'de>),
    Enum(&'a mut dyn Variant<'de>),
}

/// A visitor that rejects every value, with serde's own messages.
struct Rejecting<'a>(&'a dyn Expected);

pub(super) fn any<'de, V: Visitor<'de>>(token: Token<'_, 'de>, visitor: V) -> Result<V::Value, Error> {
    match token {
        Token::Bool(value) => visitor.visit_bool(value),
        Token::I8(value) => visitor.visit_i8(value),
        Token::I16(value) => visitor.visit_i16(value),
        Token::I32(value) => visitor.visit_i32(value),
        Token::I64(value) => visitor.visit_i64(value),
        Token::I128(value) => visitor.visit_i128(value),
        Token::U8(value) => visitor.visit_u8(value),
        Token::U16(value) => visitor.visit_u16(value),
        Token::U32(value) => visitor.visit_u32(value),
        Token::U64(value) => visitor.visit_u64(value),
        Token::U128(value) => visitor.visit_u128(value),
        Token::F32(value) => visitor.visit_f32(value),
        Token::F64(value) => visitor.visit_f64(value),
        Token::Char(value) => visitor.visit_char(value),
        Token::Str(value) => visitor.visit_str(value),
        Token::BorrowedStr(value) => visitor.visit_borrowed_str(value),
        Token::String(value) => visitor.visit_string(value),
        Token::Bytes(value) => visitor.visit_bytes(value),
        Token::BorrowedBytes(value) => visitor.visit_borrowed_bytes(value),
        Token::ByteBuf(value) => visitor.visit_byte_buf(value),
        Token::None => visitor.visit_none(),
        Token::Unit => visitor.visit_unit(),
        Token::Some(value) => visitor.visit_some(value),
        Token::NewtypeStruct(value) => visitor.visit_newtype_struct(value),
        Token::Seq(value) => visitor.visit_seq(value),
        Token::Map(value) => visitor.visit_map(value),
        Token::Enum(value) => visitor.visit_enum(value),
    }
}

/// A name or an index. Below `flatten`, it may also be the key of a map.
pub(super) fn identifier<'de, V: Visitor<'de>>(token: Token<'_, 'de>, visitor: V) -> Result<V::Value, Error> {
    match token.widened() {
        Token::Bool(value) => visitor.visit_bool(value),
        Token::I64(value) => visitor.visit_i64(value),
        Token::U32(value) => visitor.visit_u32(value),
        Token::U64(value) => visitor.visit_u64(value),
        Token::F64(value) => visitor.visit_f64(value),
        Token::Unit => visitor.visit_unit(),
        Token::Str(value) => visitor.visit_str(value),
        Token::String(value) => visitor.visit_str(&value),
        Token::BorrowedStr(value) => visitor.visit_borrowed_str(value),
        Token::Bytes(value) | Token::BorrowedBytes(value) => visitor.visit_bytes(value),
        Token::ByteBuf(value) => visitor.visit_bytes(&value),
        other => Err(other.unexpected(&visitor)),
    }
}

// === impl Token ===

impl Token<'_, '_> {
    /// Converts the token as the default methods of `Visitor` do.
    fn widened(self) -> Self {
        match self {
            Self::I8(value) => Self::I64(value.into()),
            Self::I16(value) => Self::I64(value.into()),
            Self::I32(value) => Self::I64(value.into()),
            Self::U8(value) => Self::U64(value.into()),
            Self::U16(value) => Self::U64(value.into()),
            Self::F32(value) => Self::F64(value.into()),
            Self::Char(value) => Self::String(value.into()),
            other => other,
        }
    }

    #[cold]
    fn unexpected(self, expected: &dyn Expected) -> Error {
        let Err(error) = any(self, Rejecting(expected));
        error
    }
}

// === impl Rejecting ===

impl Visitor<'_> for Rejecting<'_> {
    type Value = Infallible;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
