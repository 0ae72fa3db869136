//! A subset of CBOR (RFC 8949): definite lengths, text keys, 64-bit floats, and no tags except for big
//! integers.

use std::convert::Infallible;

use minicbor::{
    Decoder, Encoder,
    data::{Tag, Type},
    decode, encode,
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

/// Maximum nesting of arrays and maps in a client's CBOR. Deeper values are rejected.
const CBOR_DEPTH_MAX: usize = 64;

const POSITIVE_BIGNUM: u64 = 2;
const NEGATIVE_BIGNUM: u64 = 3;

/// The encoding of integers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::convert) enum CborSyntax {
    /// Integers of wide types are big integers, which JavaScript decodes as `bigint`. Keys are strings.
    Browser,
    /// Integers are strings if the value needs more than 64 bits. Integer keys stay integers.
    Go,
}

/// Checks that `bytes` are one value of the subset.
pub(in crate::convert) fn parse(bytes: &[u8]) -> Result<Packed<'_>, ValueError> {
    let parsed = check_nesting(&mut &*bytes, 0).and_then(|()| Packed::parse(bytes, read_head));
    parsed.map_err(|error| ValueError::new(format!("the CBOR is malformed: {error}")))
}

/// Consumes one value, and checks its depth and its keys.
fn check_nesting(rest: &mut &[u8], depth: usize) -> Done {
    let (count, is_map) = match read_head(rest)? {
        Head::Array(count) => (count, false),
        Head::Map(count) => (count, true),
        _ => return Ok(()),
    };
    if depth == CBOR_DEPTH_MAX {
        return Err(ValueError::new(format!("lists and maps are nested more than {CBOR_DEPTH_MAX} deep")));
    }
    for _ in 0..count {
        if is_map && !matches!(read_head(rest)?, Head::Text(_)) {
            return Err(ValueError::new("a key is not a string"));
        }
        check_nesting(rest, depth + 1)?;
    }
    Ok(())
}

fn read_head<'d>(rest: &mut &'d [u8]) -> Result<Head<'d>, ValueError> {
    let mut decoder = Decoder::new(rest);
    let head = decode_head(&mut decoder).map_err(|error| ValueError::new(error.to_string()))?;
    *rest = &rest[decoder.position()..];
    Ok(head)
}

fn decode_head<'d>(decoder: &mut Decoder<'d>) -> Result<Head<'d>, decode::Error> {
    let indefinite = || decode::Error::message("a length is indefinite");
    Ok(match decoder.datatype()? {
        Type::Null => decoder.null().map(|()| Head::Null)?,
        Type::Bool => Head::Bool(decoder.bool()?),
        Type::U8 | Type::U16 | Type::U32 | Type::U64 => Head::Integer(decoder.u64()?.into()),
        Type::I8 | Type::I16 | Type::I32 | Type::I64 | Type::Int => Head::Integer(decoder.i128()?.into()),
        Type::Tag if decoder.probe().tag()?.as_u64() == POSITIVE_BIGNUM => {
            Head::Integer(decoder.u128()?.into())
        }
        Type::Tag => Head::Integer(decoder.i128()?.into()),
        Type::F64 => Head::Double(decoder.f64()?),
        Type::String => Head::Text(decoder.str()?),
        Type::Bytes => Head::Bytes(decoder.bytes()?),
        Type::Array => Head::Array(decoder.array()?.ok_or_else(indefinite)?),
        Type::Map => Head::Map(decoder.map()?.ok_or_else(indefinite)?),
        other => return Err(decode::Error::type_mismatch(other)),
    })
}

type Out<'o> = Encoder<&'o mut Vec<u8>>;
type Encoded = Result<(), encode::Error<Infallible>>;

fn append(out: &mut Vec<u8>, write: impl FnOnce(&mut Out<'_>) -> Encoded) {
    write(&mut Encoder::new(out)).expect("writing to a Vec cannot fail");
}

/// Writes an integer of at most 64 bits.
fn plain_integer(value: BigInteger, out: &mut Out<'_>) -> Encoded {
    if value.is_negative() {
        out.i64(value.low_bits().cast_signed())?.ok()
    } else {
        out.u64(value.low_bits())?.ok()
    }
}

/// Writes a big integer, even for a small value.
fn big_integer(value: BigInteger, out: &mut Out<'_>) -> Encoded {
    let (tag, magnitude) = if value.is_negative() {
        (NEGATIVE_BIGNUM, value.magnitude() - 1)
    } else {
        (POSITIVE_BIGNUM, value.magnitude())
    };
    out.tag(Tag::new(tag))?.bytes(&magnitude.to_be_bytes()[magnitude.leading_zeros() as usize / 8..])?.ok()
}

impl Syntax for CborSyntax {
    fn scalar(self, value: Scalar<'_>, out: &mut Vec<u8>) -> Done {
        match value {
            Scalar::None | Scalar::Unit => append(out, |out| out.null()?.ok()),
            Scalar::Bool(value) => append(out, |out| out.bool(value)?.ok()),
            Scalar::Integer(value, range) => append(out, |out| match self {
                Self::Browser if range.is_wide() => big_integer(value, out),
                Self::Go if !value.is_within(Integer::ANY_64_BITS) => out.str(&value.to_string())?.ok(),
                _ => plain_integer(value, out),
            }),
            Scalar::Float(number, _) => {
                // Widen by the shortest decimal form, so that a client gets 0.1 instead of 0.10000000149.
                let widened = format!("{number:e}").parse().unwrap_or(f64::NAN);
                append(out, |out| out.f64(widened)?.ok());
            }
            Scalar::Double(number, _) => append(out, |out| out.f64(number)?.ok()),
            Scalar::Text(text) => append(out, |out| out.str(&text)?.ok()),
            Scalar::Bytes(bytes) => append(out, |out| out.bytes(&bytes)?.ok()),
            Scalar::Constant(variant) => append(out, |out| out.str(&variant.name)?.ok()),
            Scalar::Json(json) => transcode(JsonText::parse(json.as_bytes())?, self, None, 0, out)?,
        }
        Ok(())
    }

    fn member(self, _: usize, key: Option<MapKey<'_>>, out: &mut Vec<u8>) {
        append(out, |out| match (key, self) {
            (None, _) => Ok(()),
            (Some(MapKey::Text(key)), _) => out.str(key)?.ok(),
            (Some(MapKey::Integer(key)), Self::Browser) => out.str(&key.to_string())?.ok(),
            (Some(MapKey::Integer(key)), Self::Go) => plain_integer(key, out),
        });
    }

    fn close(self, kind: Kind, start: usize, count: usize, out: &mut Vec<u8>) {
        fill_placeholder(out, start, |out| {
            append(out, |out| {
                if kind == Kind::Object { out.map(count as u64)?.ok() } else { out.array(count as u64)?.ok() }
            });
        });
    }
}
