//! Converts the JSON of serde to a Protobuf message.

use prost::{
    Message,
    encoding::{WireType, encode_key, encode_varint},
};
use prost_types::value::Kind;
use serde_json::Value;

use super::{
    Content, ValueError,
    json_reader::{Direction, Reader, boolean, not_json, unit, variant_by_name},
};
use crate::{
    protobuf::{MAP_KEY, MAP_VALUE, WRAPPED, is_message, is_packed},
    types::{Record, Shape, Tagging, Type, Types},
};

/// A double represents all integers up to this value exactly.
pub(super) const EXACT_IN_DOUBLE: u64 = 1 << 53;

/// Converts serde's JSON to a message. `envelope` is the number of the field that holds the content, if the
/// content is wrapped.
pub(super) fn convert(
    types: &Types,
    content: Content<'_>,
    envelope: Option<u32>,
    bytes: &[u8],
) -> Result<Vec<u8>, ValueError> {
    let (reader, json) = Reader::new(types, Direction::FromMesh, bytes)?;
    let (reader, mut out) = (&reader, Vec::with_capacity(json.len() + 8));
    match (content, envelope) {
        (Content::Parameters(parameters), None) => record(reader, parameters, None, json, &mut out)?,
        (Content::Parameters(parameters), Some(number)) => {
            nested(number, &mut out, |out| record(reader, parameters, None, json, out))?;
        }
        (Content::Value(ty), Some(number)) => single(reader, number, ty, json, &mut out)?,
        (Content::Value(ty), None) if is_message(ty, types) => payload(reader, ty, json, &mut out)?,
        (Content::Value(ty), None) => field(reader, WRAPPED, ty, json, &mut out)?,
    }
    Ok(out)
}

fn record(
    reader: &Reader<'_>,
    record: &Record,
    tag: Option<&str>,
    json: &str,
    out: &mut Vec<u8>,
) -> Result<(), ValueError> {
    reader.record(record, tag, json, |member, json| field(reader, member.number, &member.ty, json, out))
}

/// Writes a field of any type. A list or map may produce several occurrences, and `None` produces none.
fn field(
    reader: &Reader<'_>,
    number: u32,
    ty: &Type,
    json: &str,
    out: &mut Vec<u8>,
) -> Result<(), ValueError> {
    match ty {
        Type::Optional(_) if json == "null" => Ok(()),
        Type::Optional(inner) => single(reader, number, inner, json, out),
        Type::List(..) if json == "[]" => Ok(()),
        Type::List(item, length) if is_packed(item, reader.types) => {
            nested(number, out, |out| reader.list(*length, json, |json| payload(reader, item, json, out)))
        }
        Type::List(item, length) => {
            reader.list(*length, json, |json| single(reader, number, item, json, out))
        }
        Type::Map(key, value) => reader.map(*key, json, |name, integer, json| {
            nested(number, out, |out| {
                if let Some(integer) = integer {
                    encode_key(MAP_KEY, WireType::Varint, out);
                    encode_varint(integer.low_bits(), out);
                } else {
                    encode_key(MAP_KEY, WireType::LengthDelimited, out);
                    encode_varint(name.len() as u64, out);
                    out.extend_from_slice(name.as_bytes());
                }
                single(reader, MAP_VALUE, value, json, out)
            })
        }),
        _ => single(reader, number, ty, json, out),
    }
}

/// Writes one value, preceded by its Protobuf key (field number and wire type).
fn single(
    reader: &Reader<'_>,
    number: u32,
    ty: &Type,
    json: &str,
    out: &mut Vec<u8>,
) -> Result<(), ValueError> {
    let wire_type = match ty {
        Type::Float => WireType::ThirtyTwoBit,
        Type::Double => WireType::SixtyFourBit,
        _ if is_packed(ty, reader.types) => WireType::Varint,
        _ => return nested(number, out, |out| payload(reader, ty, json, out)),
    };
    encode_key(number, wire_type, out);
    payload(reader, ty, json, out)
}

/// Writes one value without its key and its length.
fn payload(reader: &Reader<'_>, ty: &Type, json: &str, out: &mut Vec<u8>) -> Result<(), ValueError> {
    match ty {
        Type::Unit => unit(json)?,
        Type::Bool => out.push(boolean(json)?.into()),
        Type::Integer(range) if range.bits <= 64 => {
            encode_varint(reader.integer(*range, json)?.low_bits(), out)
        }
        Type::Integer(range) => out.extend_from_slice(reader.integer(*range, json)?.to_string().as_bytes()),
        // Parse directly as `f32`, because rounding twice can give a different result.
        Type::Float => {
            out.extend(reader.float(ty, json).map(|_| json.parse().unwrap_or(f32::NAN))?.to_le_bytes())
        }
        Type::Double => out.extend(reader.float(ty, json)?.to_le_bytes()),
        Type::String(text) => out.extend_from_slice(reader.text(text, json)?.as_bytes()),
        Type::Bytes => out.extend(reader.bytes(json)?),
        Type::Any => out.extend(any(serde_json::from_str(json).map_err(not_json)?).encode_to_vec()),
        Type::Optional(_) | Type::List(..) | Type::Map(..) => field(reader, WRAPPED, ty, json, out)?,
        Type::Tuple(items) => {
            let mut number = 0;
            reader.tuple(items, json, |ty, json| {
                number += 1;
                field(reader, number, ty, json, out)
            })?;
        }
        Type::Named(_) => match reader.shape(ty) {
            Shape::Record(fields) => record(reader, fields, None, json, out)?,
            Shape::Enum(variants) => encode_varint(variant_by_name(variants, json)?.number.into(), out),
            Shape::Union(tagging, variants) => {
                let start = out.len();
                reader.union(tagging, variants, json, |variant, json| {
                    out.truncate(start);
                    let Some(ty) = &variant.payload else { return nested(variant.number, out, |_| Ok(())) };
                    match (tagging, reader.types.record(ty)) {
                        (Tagging::Internal { tag }, Some(fields)) => {
                            nested(variant.number, out, |out| record(reader, fields, Some(tag), json, out))
                        }
                        _ => single(reader, variant.number, ty, json, out),
                    }
                })?;
            }
        },
    }
    Ok(())
}

/// Writes a length-delimited field. One byte is reserved for the length, which is usually enough.
fn nested(
    number: u32,
    out: &mut Vec<u8>,
    contents: impl FnOnce(&mut Vec<u8>) -> Result<(), ValueError>,
) -> Result<(), ValueError> {
    encode_key(number, WireType::LengthDelimited, out);
    let length_offset = out.len();
    out.push(0);
    contents(out)?;
    match u8::try_from(out.len() - length_offset - 1) {
        Ok(length @ ..0x80) => out[length_offset] = length,
        _ => {
            let mut length = Vec::new();
            encode_varint((out.len() - length_offset - 1) as u64, &mut length);
            drop(out.splice(length_offset..=length_offset, length));
        }
    }
    Ok(())
}

/// Converts any JSON to a `google.protobuf.Value`. An integer that a double cannot represent exactly becomes
/// a string.
fn any(json: Value) -> prost_types::Value {
    let kind = match json {
        Value::Null => Kind::NullValue(0),
        Value::Bool(value) => Kind::BoolValue(value),
        Value::Number(number) => match (number.as_i128(), number.as_f64()) {
            (integer, Some(double))
                if integer.is_none_or(|integer| integer.unsigned_abs() <= EXACT_IN_DOUBLE.into()) =>
            {
                Kind::NumberValue(double)
            }
            _ => Kind::StringValue(number.to_string()),
        },
        Value::String(text) => Kind::StringValue(text),
        Value::Array(items) => {
            Kind::ListValue(prost_types::ListValue { values: items.into_iter().map(any).collect() })
        }
        Value::Object(members) => {
            let fields = members.into_iter().map(|(key, value)| (key, any(value))).collect();
            Kind::StructValue(prost_types::Struct { fields })
        }
    };
    prost_types::Value { kind: Some(kind) }
}
