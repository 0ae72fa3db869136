//! The mesh codec `msgpack-exact`, which `docs/protocol/nodes.md` describes.

use rmp::{
    Marker,
    encode::{self, ByteBuf},
};

use super::{
    Kind, Syntax,
    json::JsonText,
    packed::{Head, Packed},
    transcode,
};
use crate::{
    convert::{
        error::{Done, ValueError},
        integer::BigInteger,
        writer::{MapKey, Scalar, fill_placeholder},
    },
    types::Integer,
};

/// The extension type of `Some` around an empty value, which JSON writes as null.
const SOMES: i8 = 1;
/// The extension type of a non-empty sequence of `u8`.
const OCTETS: i8 = 2;
/// The extension types of integers beyond 64 bits.
const U128: i8 = 3;
const I128: i8 = 4;

/// Writes `msgpack-exact`.
#[derive(Clone, Copy, Debug)]
pub(in crate::convert) struct ExactSyntax;

/// Checks that `bytes` are one value.
pub(in crate::convert) fn parse(bytes: &[u8]) -> Result<Packed<'_>, ValueError> {
    Packed::parse(bytes, read_head)
}

fn read_head<'d>(rest: &mut &'d [u8]) -> Result<Head<'d>, ValueError> {
    try_read_head(rest).ok_or_else(|| ValueError::new("this is not MessagePack"))
}

fn try_read_head<'d>(rest: &mut &'d [u8]) -> Option<Head<'d>> {
    let marker = Marker::from_u8(*rest.split_off_first()?);
    // The number in the marker, or after it: a value or a length.
    let number: u64 = match marker {
        Marker::FixPos(number)
        | Marker::FixStr(number)
        | Marker::FixArray(number)
        | Marker::FixMap(number) => number.into(),
        Marker::FixExt1 => 1,
        Marker::FixExt2 => 2,
        Marker::FixExt4 => 4,
        Marker::FixExt8 => 8,
        Marker::FixExt16 => 16,
        Marker::U8 | Marker::Str8 | Marker::Bin8 | Marker::Ext8 => u8::from_be_bytes(array(rest)?).into(),
        Marker::U16 | Marker::Str16 | Marker::Bin16 | Marker::Ext16 | Marker::Array16 | Marker::Map16 => {
            u16::from_be_bytes(array(rest)?).into()
        }
        Marker::U32 | Marker::Str32 | Marker::Bin32 | Marker::Ext32 | Marker::Array32 | Marker::Map32 => {
            u32::from_be_bytes(array(rest)?).into()
        }
        Marker::U64 => u64::from_be_bytes(array(rest)?),
        _ => 0,
    };
    let signed = |value: i64| Head::Integer(value.into());
    Some(match marker {
        Marker::Null => Head::Null,
        Marker::True | Marker::False => Head::Bool(marker == Marker::True),
        Marker::FixPos(_) | Marker::U8 | Marker::U16 | Marker::U32 | Marker::U64 => {
            Head::Integer(number.into())
        }
        Marker::FixNeg(value) => signed(value.into()),
        Marker::I8 => signed(i8::from_be_bytes(array(rest)?).into()),
        Marker::I16 => signed(i16::from_be_bytes(array(rest)?).into()),
        Marker::I32 => signed(i32::from_be_bytes(array(rest)?).into()),
        Marker::I64 => signed(i64::from_be_bytes(array(rest)?)),
        Marker::F32 => Head::Float(f32::from_be_bytes(array(rest)?)),
        Marker::F64 => Head::Double(f64::from_be_bytes(array(rest)?)),
        Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
            Head::Text(str::from_utf8(take(rest, number)?).ok()?)
        }
        Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => Head::Bytes(take(rest, number)?),
        Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => Head::Array(number),
        Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => Head::Map(number),
        Marker::Reserved => return None,
        _ => match (i8::from_be_bytes(array(rest)?), take(rest, number)?) {
            (SOMES, _) => Head::Null,
            (OCTETS, bytes) => Head::Bytes(bytes),
            (U128, bytes) => Head::Integer(u128::from_be_bytes(bytes.try_into().ok()?).into()),
            (I128, bytes) => Head::Integer(i128::from_be_bytes(bytes.try_into().ok()?).into()),
            _ => return None,
        },
    })
}

fn array<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    rest.split_off(..N)?.try_into().ok()
}

fn take<'d>(rest: &mut &'d [u8], length: u64) -> Option<&'d [u8]> {
    rest.split_off(..usize::try_from(length).ok()?)
}

/// Runs one of rmp's encoders, which cannot fail on a `ByteBuf`.
fn append<T>(out: &mut Vec<u8>, write: impl FnOnce(&mut ByteBuf) -> T) {
    let mut buffer = ByteBuf::from_vec(std::mem::take(out));
    write(&mut buffer);
    *out = buffer.into_vec();
}

/// Converts a length. A longer value would exceed the size limit of every conversion.
fn length(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

fn text(text: &str, out: &mut Vec<u8>) {
    append(out, |out| encode::write_str_len(out, length(text.len())));
    out.extend_from_slice(text.as_bytes());
}

/// Writes an integer of at most 64 bits.
fn integer(value: BigInteger, out: &mut Vec<u8>) {
    if value.is_negative() {
        append(out, |out| encode::write_sint(out, value.low_bits().cast_signed()));
    } else {
        append(out, |out| encode::write_uint(out, value.low_bits()));
    }
}

impl Syntax for ExactSyntax {
    fn scalar(self, value: Scalar<'_>, out: &mut Vec<u8>) -> Done {
        let has_64_bits = |value: &BigInteger| value.is_within(Integer::ANY_64_BITS);
        match value {
            Scalar::None | Scalar::Unit => append(out, encode::write_nil),
            Scalar::Bool(value) => append(out, |out| encode::write_bool(out, value)),
            Scalar::Integer(value, _) if has_64_bits(&value) => integer(value, out),
            Scalar::Integer(..) => return Err(ValueError::new("the integer has more than 64 bits")),
            // Keep a number that was written as an integer, for types such as `serde_json::Number`.
            Scalar::Double(_, Some(json))
                if let Some(value) = BigInteger::from_digits(&json).filter(has_64_bits) =>
            {
                integer(value, out);
            }
            Scalar::Float(number, _) => append(out, |out| encode::write_f32(out, number)),
            Scalar::Double(number, _) => append(out, |out| encode::write_f64(out, number)),
            Scalar::Text(value) => text(&value, out),
            Scalar::Bytes(bytes) if bytes.is_empty() => append(out, |out| encode::write_array_len(out, 0)),
            // Write a sequence instead of `bin`. Only a sequence is read as both `Bytes` and `Vec<u8>` after
            // serde has buffered it for `flatten`, `tag` or `untagged`.
            Scalar::Bytes(bytes) => {
                append(out, |out| encode::write_ext_meta(out, length(bytes.len()), OCTETS));
                out.extend_from_slice(&bytes);
            }
            Scalar::Constant(variant) => text(&variant.name, out),
            Scalar::Json(json) => transcode(JsonText::parse(json.as_bytes())?, self, None, 0, out)?,
        }
        Ok(())
    }

    fn member(self, _: usize, key: Option<MapKey<'_>>, out: &mut Vec<u8>) {
        match key {
            None => {}
            Some(MapKey::Text(key)) => text(key, out),
            Some(MapKey::Integer(key)) => integer(key, out),
        }
    }

    fn close(self, kind: Kind, start: usize, count: usize, out: &mut Vec<u8>) {
        fill_placeholder(out, start, |out| match kind {
            Kind::Object => append(out, |out| encode::write_map_len(out, length(count))),
            _ => append(out, |out| encode::write_array_len(out, length(count))),
        });
    }
}
