//! Answers and errors as CBOR. The types of the contract say which strings of their JSON are wide integers or
//! bytes, so that a client needs no generated code to make `bigint` and `Uint8Array` of them.

use bytes::Bytes;
use data_encoding::BASE64;
use qmesh::{Failure, Outcome, Reason};
use qmesh_schema::types::{Record, Shape, Tagging, Type, Types, Variant};
use serde_json::{Map, Number, Value};

use super::cbor::Writer;
use crate::status::Status;

/// The integers that a number of JavaScript holds exactly.
const SAFE_INTEGERS: std::ops::RangeInclusive<i64> = 1 - (1 << 53)..=(1 << 53) - 1;
/// How many untagged enums may stand directly inside of each other. Such a type can contain itself.
const UNTAGGED_LEVELS: usize = 8;

/// Converts an answer or an item from `Form::Json`.
pub(super) fn answer(types: &Types, ty: &Type, json: &[u8]) -> Result<Bytes, Failure> {
    let value = serde_json::from_slice(json).map_err(|why| {
        Failure::new(Outcome::Unknown, Reason::BadReply, format!("the answer is no JSON: {why}"))
    })?;
    let mut out = Writer::default();
    write(&mut out, types, ty, &value);
    Ok(out.finish())
}

/// The error of a frame. `own` is the type of the service's own error.
pub(super) fn error(status: &Status, own: Option<(&Types, &Type)>) -> Bytes {
    let outcome = match status.outcome {
        Some(Outcome::NotSent) => "notSent",
        Some(Outcome::NotExecuted) => "notExecuted",
        Some(Outcome::Unknown) => "unknown",
        None => "answered",
    };
    // Without the value, the code and the text still say what happened.
    let value = own.zip(status.error.as_ref()).and_then(|((types, ty), json)| answer(types, ty, json).ok());
    let mut out = Writer::default();
    out.map(3 + usize::from(value.is_some()));
    out.text("code")
        .text(status.code.name())
        .text("outcome")
        .text(outcome)
        .text("message")
        .text(&status.text);
    if let Some(value) = value {
        out.text("error").encoded(&value);
    }
    out.finish()
}

/// Writes a value. What does not fit its type is written as it is.
fn write(out: &mut Writer, types: &Types, ty: &Type, value: &Value) {
    match (settle(types, ty, value, UNTAGGED_LEVELS).unwrap_or(ty), value) {
        (Type::Integer(integer), Value::String(digits)) if integer.is_wide() => {
            if out.big_integer(digits).is_none() {
                out.text(digits);
            }
        }
        (Type::Bytes, Value::String(text)) => {
            match BASE64.decode(text.as_bytes()) {
                Ok(bytes) => out.bytes(&bytes),
                Err(_) => out.text(text),
            };
        }
        // The JSON of Protobuf has "NaN" and "Infinity".
        (Type::Float | Type::Double, _) if let Some(float) = float(value) => {
            out.float(float);
        }
        (ty, Value::Array(items)) => {
            out.list(items.len());
            for (index, item) in items.iter().enumerate() {
                write(out, types, item_type(ty, index), item);
            }
        }
        (ty, Value::Object(object)) => {
            out.map(object.len());
            for (key, field) in object {
                write(out.text(key), types, field_type(types, ty, object, key), field);
            }
        }
        (_, Value::Number(number)) => write_number(out, number),
        (_, Value::String(text)) => _ = out.text(text),
        (_, Value::Bool(value)) => _ = out.boolean(*value),
        (_, Value::Null) => _ = out.null(),
    }
}

fn write_number(out: &mut Writer, number: &Number) {
    if let Some(integer) = number.as_i64().filter(|integer| SAFE_INTEGERS.contains(integer)) {
        out.integer(integer);
    } else if number.is_f64() || out.big_integer(&number.to_string()).is_none() {
        out.float(number.as_f64().unwrap_or(f64::NAN));
    }
}

fn float(value: &Value) -> Option<f64> {
    match value.as_str() {
        Some(text @ ("NaN" | "Infinity" | "-Infinity")) => text.parse().ok(),
        _ => value.as_f64(),
    }
}

/// Looks through options and untagged enums, to the type that the value has. `None` if no variant fits.
fn settle<'a>(types: &'a Types, ty: &'a Type, value: &Value, levels: usize) -> Option<&'a Type> {
    match (ty, shape(types, ty)) {
        (Type::Optional(_), _) if value.is_null() => Some(&Type::Unit),
        (Type::Optional(inner), _) => settle(types, inner, value, levels),
        (_, Some(Shape::Union(Tagging::Untagged, variants))) => {
            let levels = levels.checked_sub(1)?;
            let payloads = variants.iter().flat_map(|variant| &variant.payload);
            payloads
                .filter_map(|payload| settle(types, payload, value, levels))
                .find(|ty| fits(types, ty, value))
        }
        _ => Some(ty),
    }
}

/// Whether a value is one of a settled type.
fn fits(types: &Types, ty: &Type, value: &Value) -> bool {
    let items_fit = |items: &[Value]| {
        items.iter().enumerate().all(|(index, item)| part_fits(types, item_type(ty, index), item))
    };
    match (ty, value) {
        (Type::Any, _) | (Type::Unit, Value::Null) | (Type::Bool, Value::Bool(_)) => true,
        (Type::String(_), Value::String(_)) => true,
        (Type::Integer(integer), Value::String(digits)) if integer.is_wide() => {
            digits.parse::<i128>().is_ok_and(|number| number < 0 && number >= integer.min)
                || digits.parse::<u128>().is_ok_and(|number| number <= integer.max)
        }
        (Type::Integer(integer), Value::Number(number)) => !integer.is_wide() && !number.is_f64(),
        (Type::Float | Type::Double, Value::Number(_)) => true,
        (Type::Bytes, Value::String(text)) => BASE64.decode(text.as_bytes()).is_ok(),
        (Type::List(..), Value::Array(items)) => items_fit(items),
        (Type::Tuple(parts), Value::Array(items)) => parts.len() == items.len() && items_fit(items),
        (Type::Named(_), Value::String(name)) => match shape(types, ty) {
            Some(Shape::Enum(variants) | Shape::Union(Tagging::External, variants)) => {
                variants.iter().any(|variant| variant.name == *name)
            }
            _ => false,
        },
        (Type::Map(..) | Type::Named(_), Value::Object(object)) => {
            let has_its_keys = match shape(types, ty) {
                Some(Shape::Record(Record { fields, closed })) => {
                    fields.iter().all(|field| !field.always_sent || object.contains_key(&field.name))
                        && !(*closed
                            && object.keys().any(|key| fields.iter().all(|field| field.name != *key)))
                }
                Some(Shape::Union(tagging, variants)) => variant(tagging, variants, object).is_some(),
                Some(Shape::Enum(_)) => false,
                None => true,
            };
            has_its_keys
                && object
                    .iter()
                    .all(|(key, field)| part_fits(types, field_type(types, ty, object, key), field))
        }
        _ => false,
    }
}

fn part_fits(types: &Types, ty: &Type, part: &Value) -> bool {
    // The variant of an untagged enum was checked when it was chosen.
    let is_chosen = matches!(shape(types, ty), Some(Shape::Union(Tagging::Untagged, _)));
    match ty {
        Type::Optional(inner) => part.is_null() || part_fits(types, inner, part),
        _ if is_chosen => settle(types, ty, part, UNTAGGED_LEVELS).is_some(),
        _ => fits(types, ty, part),
    }
}

fn shape<'a>(types: &'a Types, ty: &Type) -> Option<&'a Shape> {
    let Type::Named(name) = ty else { return None };
    types.get(name).map(|definition| &definition.shape)
}

fn item_type(ty: &Type, index: usize) -> &Type {
    match ty {
        Type::List(item, _) => item,
        Type::Tuple(items) => items.get(index).unwrap_or(&Type::Any),
        _ => &Type::Any,
    }
}

fn field_type<'a>(types: &'a Types, ty: &'a Type, object: &Map<String, Value>, key: &str) -> &'a Type {
    let of_record =
        |record: &'a Record| record.fields.iter().find(|field| field.name == key).map(|field| &field.ty);
    let found = match (ty, shape(types, ty)) {
        (Type::Map(_, value), _) => Some(&**value),
        (_, Some(Shape::Record(record))) => of_record(record),
        (_, Some(Shape::Union(tagging, variants))) => {
            let payload = variant(tagging, variants, object).and_then(|variant| variant.payload.as_ref());
            match tagging {
                Tagging::Internal { .. } => {
                    payload.and_then(|payload| types.record(payload)).and_then(of_record)
                }
                Tagging::External | Tagging::Untagged => payload,
            }
        }
        _ => None,
    };
    found.unwrap_or(&Type::Any)
}

/// The variant that the tag of an object names.
fn variant<'a>(
    tagging: &Tagging,
    variants: &'a [Variant],
    object: &Map<String, Value>,
) -> Option<&'a Variant> {
    let name = match tagging {
        Tagging::External => object.keys().next()?.as_str(),
        Tagging::Internal { tag } => object.get(tag)?.as_str()?,
        Tagging::Untagged => return None,
    };
    variants.iter().find(|variant| variant.name == name)
}

#[cfg(test)]
mod tests;
