//! MessagePack: the mesh codecs of `docs/protocol/calls.md`, and the values of `docs/protocol/workers.md`.

use std::{fmt, io::Write as _};

use rmp::{
    Marker,
    encode::{self, ByteBuf},
};

use super::{
    Kind, Syntax,
    json::JsonText,
    packed::{Head, Packed, ReadHead},
    transcode, writer,
};
use crate::{
    convert::{
        error::{Done, ValueError},
        integer::BigInteger,
        limits::untyped_members,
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

pub(in crate::convert) const NIL: u8 = 0xc0;
pub(in crate::convert) const EMPTY_MAP: u8 = 0x80;
/// The integers that have 32 bits, signed or not.
const ANY_32_BITS: Integer = Integer { max: u32::MAX as u128, ..Integer::of(32, true) };
/// Maximum length of a formatted integer or `f32`.
const NUMBER_BYTES_MAX: usize = 40;

/// A form of MessagePack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::convert) enum MessagePackSyntax {
    /// The codec `msgpack-exact`.
    Exact,
    /// The codec `msgpack`.
    Plain,
    /// [`Format::MessagePack`](crate::Format::MessagePack).
    Worker,
    /// [`Format::JsMessagePack`](crate::Format::JsMessagePack).
    JavaScript,
}

/// Checks that `bytes` are one value.
pub(in crate::convert) fn parse(syntax: MessagePackSyntax, bytes: &[u8]) -> Result<Packed<'_>, ValueError> {
    let read_head: ReadHead = match syntax {
        MessagePackSyntax::Exact => read_head,
        MessagePackSyntax::Plain | MessagePackSyntax::Worker => read_plain_head,
        MessagePackSyntax::JavaScript => read_javascript_head,
    };
    Packed::parse(bytes, read_head)
}

/// JavaScript has one type for integers and floats, and its encoders write large integers as floats.
fn read_javascript_head<'d>(rest: &mut &'d [u8]) -> Result<Head<'d>, ValueError> {
    Ok(match read_plain_head(rest)? {
        Head::Double(number)
            if number.to_bits() != (-0.0_f64).to_bits()
                && let Some(integer) = BigInteger::from_safe_float(number) =>
        {
            Head::Integer(integer)
        }
        head => head,
    })
}

fn read_plain_head<'d>(rest: &mut &'d [u8]) -> Result<Head<'d>, ValueError> {
    // These are the markers `ext 8` to `ext 32`, and `fixext 1` to `fixext 16`.
    if matches!(rest.first(), Some(0xc7..=0xc9 | 0xd4..=0xd8)) {
        return Err(ValueError::new("expected plain MessagePack, found an extension type"));
    }
    read_head(rest)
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

/// Starts an array or a map with `count` members.
fn header(is_map: bool, count: u32, out: &mut Vec<u8>) {
    append(
        out,
        |out| if is_map { encode::write_map_len(out, count) } else { encode::write_array_len(out, count) },
    );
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

/// Writes a value of the extension type `ty`.
fn extension(ty: i8, bytes: &[u8], out: &mut Vec<u8>) {
    append(out, |out| encode::write_ext_meta(out, length(bytes.len()), ty));
    out.extend_from_slice(bytes);
}

fn binary(bytes: &[u8], out: &mut Vec<u8>) {
    append(out, |out| encode::write_bin_len(out, length(bytes.len())));
    out.extend_from_slice(bytes);
}

/// Writes the digits of an integer as a string.
fn digits(value: BigInteger, out: &mut Vec<u8>) {
    text(formatted(format_args!("{value}"), &mut [0; NUMBER_BYTES_MAX]), out);
}

/// Widens by the shortest decimal form, so that a worker gets 0.1 instead of 0.10000000149.
#[expect(clippy::cast_possible_truncation, reason = "checks that the worker can send the value back")]
fn widened(number: f32) -> f64 {
    let shortest = formatted(format_args!("{number:e}"), &mut [0; NUMBER_BYTES_MAX]).parse::<f64>();
    shortest.ok().filter(|wide| (*wide as f32).to_bits() == number.to_bits()).unwrap_or_else(|| number.into())
}

/// Formats a number without an allocation.
fn formatted<'b>(number: fmt::Arguments<'_>, buffer: &'b mut [u8; NUMBER_BYTES_MAX]) -> &'b str {
    let mut rest = &mut buffer[..];
    rest.write_fmt(number).expect("the buffer holds every number");
    let length = NUMBER_BYTES_MAX - rest.len();
    str::from_utf8(&buffer[..length]).expect("numbers are ASCII")
}

// === impl MessagePackSyntax ===

impl MessagePackSyntax {
    const fn is_worker(self) -> bool {
        matches!(self, Self::Worker | Self::JavaScript)
    }

    /// Writes a value that has no type. It starts with `head`, and its members are taken from `rest`.
    pub(super) fn copy<'d>(
        self,
        head: Head<'d>,
        rest: &mut &'d [u8],
        read_head: ReadHead,
        depth: usize,
        out: &mut Vec<u8>,
    ) -> Done {
        let scalar = match head {
            Head::Null => Scalar::Unit,
            Head::Bool(value) => Scalar::Bool(value),
            Head::Integer(value) => writer::integer(value),
            Head::Float(number) => Scalar::Float(number, None),
            Head::Double(number) => Scalar::Double(number, None),
            Head::Text(text) => Scalar::Text(text.into()),
            // Without a type, an empty array would not be read back as bytes.
            Head::Bytes([]) if self == Self::Exact => {
                binary(&[], out);
                return Ok(());
            }
            Head::Bytes(bytes) => Scalar::Bytes(bytes.into()),
            Head::Array(count) | Head::Map(count) => {
                let (is_map, depth) = (matches!(head, Head::Map(_)), untyped_members(depth)?);
                header(is_map, u32::try_from(count).unwrap_or(u32::MAX), out);
                for _ in 0..count {
                    match is_map.then(|| read_head(rest)).transpose()? {
                        Some(Head::Integer(key)) if self == Self::JavaScript => digits(key, out),
                        Some(key) => self.copy(key, rest, read_head, depth, out)?,
                        None => {}
                    }
                    self.copy(read_head(rest)?, rest, read_head, depth, out)?;
                }
                return Ok(());
            }
        };
        self.scalar(scalar, out)
    }

    fn integer(self, value: BigInteger, range: Integer, out: &mut Vec<u8>) {
        match (self, value.is_within(Integer::ANY_64_BITS)) {
            (Self::Exact, false) => {
                extension(if value.is_negative() { I128 } else { U128 }, &value.to_be_bytes(), out);
            }
            (Self::Plain, false) => binary(&value.to_be_bytes(), out),
            (Self::Worker | Self::JavaScript, false) => digits(value, out),
            (Self::JavaScript, true) if range.is_wide() => {
                out.push(if value.is_negative() { Marker::I64 } else { Marker::U64 }.to_u8());
                out.extend(value.low_bits().to_be_bytes());
            }
            (Self::JavaScript, true) if !value.is_within(ANY_32_BITS) => {
                append(out, |out| encode::write_f64(out, value.to_float()));
            }
            (_, true) => integer(value, out),
        }
    }

    fn bytes(self, bytes: &[u8], out: &mut Vec<u8>) {
        // The codecs get a sequence instead of `bin`. Only a sequence is read as both `Bytes` and `Vec<u8>`
        // after serde has buffered it for `flatten`, `tag` or `untagged`.
        match self {
            Self::Worker | Self::JavaScript => binary(bytes, out),
            Self::Exact if !bytes.is_empty() => extension(OCTETS, bytes, out),
            Self::Exact | Self::Plain => {
                header(false, length(bytes.len()), out);
                for byte in bytes {
                    out.extend((!byte.is_ascii()).then(|| Marker::U8.to_u8()));
                    out.push(*byte);
                }
            }
        }
    }
}

impl Syntax for MessagePackSyntax {
    fn scalar(self, value: Scalar<'_>, out: &mut Vec<u8>) -> Done {
        let has_64_bits = |value: &BigInteger| value.is_within(Integer::ANY_64_BITS);
        match value {
            Scalar::None | Scalar::Unit => out.push(NIL),
            Scalar::Bool(value) => append(out, |out| encode::write_bool(out, value)),
            Scalar::Integer(value, range) => self.integer(value, range, out),
            // Keep a number that was written as an integer, for types such as `serde_json::Number`.
            Scalar::Double(_, Some(json))
                if !self.is_worker()
                    && let Some(value) = BigInteger::from_digits(&json).filter(has_64_bits) =>
            {
                integer(value, out);
            }
            Scalar::Float(number, _) if self.is_worker() => {
                append(out, |out| encode::write_f64(out, widened(number)));
            }
            Scalar::Float(number, _) => append(out, |out| encode::write_f32(out, number)),
            Scalar::Double(number, _) => append(out, |out| encode::write_f64(out, number)),
            Scalar::Text(value) => text(&value, out),
            Scalar::Bytes(bytes) => self.bytes(&bytes, out),
            Scalar::Constant(variant) => text(&variant.name, out),
            Scalar::Json(json) => transcode(JsonText::parse(json.as_bytes())?, self, None, 0, out)?,
        }
        Ok(())
    }

    fn member(self, _: usize, key: Option<MapKey<'_>>, out: &mut Vec<u8>) {
        match key {
            None => {}
            Some(MapKey::Text(key)) => text(key, out),
            Some(MapKey::Integer(key)) if self == Self::JavaScript => digits(key, out),
            Some(MapKey::Integer(key)) => integer(key, out),
        }
    }

    fn close(self, kind: Kind, start: usize, count: usize, out: &mut Vec<u8>) {
        fill_placeholder(out, start, |out| header(kind == Kind::Object, length(count), out));
    }
}
