//! `google.protobuf.Value`, `Struct` and `ListValue`, which hold untyped JSON.

use prost::encoding::WireType;

use super::wire::{Fields, Occurrences, nested, write_bytes, write_number};
use crate::{
    convert::{
        document::{
            Document, Kind, Token,
            json::{display, next_member, serialize, string_within},
        },
        error::{Done, check_finite},
        integer::BigInteger,
        limits::{Limits, untyped_members},
    },
    protobuf::{MAP_KEY, MAP_VALUE},
    types::Integer,
};

/// The fields of `Value`.
const NULL: u32 = 1;
const NUMBER: u32 = 2;
const STRING: u32 = 3;
const BOOL: u32 = 4;
const STRUCT: u32 = 5;
const LIST: u32 = 6;
/// The only field of `Struct` and of `ListValue`.
const MEMBERS: u32 = 1;

/// A double represents all integers up to this value exactly.
const EXACT_IN_DOUBLE: u64 = 1 << 53;

/// The treatment of integers, since a `Value` has only doubles.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::convert) enum Numbers {
    /// Every number is a double, as in Protobuf's JSON mapping.
    Doubles,
    /// A whole double is read as an integer, and an integer that a double would round is written as a string.
    Exact,
}

/// Writes the fields of a `Value`. `depth` is 0 for the outermost value.
pub(in crate::convert) fn from_document<'d>(
    input: impl Document<'d>,
    numbers: Numbers,
    depth: usize,
    out: &mut Vec<u8>,
) -> Done {
    match input.token()? {
        Token::Null => write_number(Some(NULL), WireType::Varint, 0, out),
        Token::Bool(value) => write_number(Some(BOOL), WireType::Varint, value.into(), out),
        Token::Text(text) => write_bytes(STRING, text.as_bytes(), out),
        Token::Bytes(bytes) => write_bytes(STRING, data_encoding::BASE64.encode(bytes).as_bytes(), out),
        Token::Container => {
            let number = if input.kind() == Kind::Object { STRUCT } else { LIST };
            nested(number, out, |out| members_from_document(input, numbers, depth, out))?;
        }
        token => {
            let digits = token.digits().ok_or_else(|| input.expected("a finite number"))?;
            let is_rounded = |integer: BigInteger| {
                integer.magnitude() > EXACT_IN_DOUBLE.into() && integer.is_within(Integer::ANY_64_BITS)
            };
            if numbers == Numbers::Exact && BigInteger::from_digits(&digits).is_some_and(is_rounded) {
                write_bytes(STRING, digits.as_bytes(), out);
            } else {
                let number = digits.parse().unwrap_or(f64::NAN);
                check_finite(number)?;
                write_number(Some(NUMBER), WireType::SixtyFourBit, number.to_bits(), out);
            }
        }
    }
    Ok(())
}

/// Writes an object as the fields of a `Struct`, or an array as the fields of a `ListValue`.
pub(in crate::convert) fn members_from_document<'d, D: Document<'d>>(
    input: D,
    numbers: Numbers,
    depth: usize,
    out: &mut Vec<u8>,
) -> Done {
    let (is_object, depth) = (input.kind() == Kind::Object, untyped_members(depth)?);
    input.for_each(&mut |key, member| {
        nested(MEMBERS, out, |out| {
            if !is_object {
                return from_document(member, numbers, depth, out);
            }
            write_bytes(MAP_KEY, key.as_bytes(), out);
            nested(MAP_VALUE, out, |out| from_document(member, numbers, depth, out))
        })
    })
}

/// Writes a `Value` as JSON.
pub(in crate::convert) fn to_json(
    input: Occurrences<'_>,
    numbers: Numbers,
    limits: &Limits,
    out: &mut Vec<u8>,
) -> Done {
    let message = input.merged(limits)?;
    let fields = Fields::of(&message, limits, |number| number <= LIST)?;
    match fields.last_of(fields.numbers()) {
        Some((NUMBER, input)) => {
            let number = f64::from_bits(input.fixed64(limits)?);
            check_finite(number)?;
            if numbers == Numbers::Exact && number.fract() == 0.0 && number.abs() <= EXACT_IN_DOUBLE as f64 {
                display(number, out);
            } else {
                serialize(&number, out);
            }
        }
        Some((STRING, input)) => string_within(input.string(limits)?, limits, out)?,
        Some((BOOL, input)) => serialize(&(input.varint(limits)? != 0), out),
        Some((STRUCT, input)) => members_to_json(input, Kind::Object, numbers, limits, out)?,
        Some((LIST, input)) => members_to_json(input, Kind::Array, numbers, limits, out)?,
        _ => out.extend_from_slice(b"null"),
    }
    limits.check_size(out)
}

/// Writes a `Struct` as an object, or a `ListValue` as an array.
pub(in crate::convert) fn members_to_json(
    input: Occurrences<'_>,
    kind: Kind,
    numbers: Numbers,
    limits: &Limits,
    out: &mut Vec<u8>,
) -> Done {
    let message = input.merged(limits)?;
    let members = Fields::of(&message, limits, |number| number == MEMBERS)?.get(MEMBERS);
    let [open, close] = if kind == Kind::Object { *b"{}" } else { *b"[]" };
    out.push(open);
    limits.nested(|| {
        members.items(None, limits, &mut |member| {
            if kind != Kind::Object {
                next_member(None, out);
                return to_json(member, numbers, limits, out);
            }
            let entry = Fields::of(member.bytes(limits)?, limits, |number| number <= MAP_VALUE)?;
            next_member(Some(entry.get(MAP_KEY).string(limits)?), out);
            to_json(entry.get(MAP_VALUE), numbers, limits, out)
        })
    })?;
    out.push(close);
    Ok(())
}
