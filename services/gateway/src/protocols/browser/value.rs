//! Encodes responses and errors as CBOR. The contract's types determine which JSON strings are wide integers
//! or bytes, so that a client decodes them as `bigint` and `Uint8Array` without generated code.

use bytes::Bytes;
use data_encoding::BASE64;
use qmesh::{Failure, Outcome, Reason};
use qmesh_schema::types::{Type, Types};
use serde_json::{Number, Value};

use crate::{
    dispatch::status::Status,
    protocols::{
        cbor::Writer,
        value_types::{field_type, item_type, type_of},
    },
};

/// The integers that a JavaScript number represents exactly.
const SAFE_INTEGERS: std::ops::RangeInclusive<i64> = 1 - (1 << 53)..=(1 << 53) - 1;

/// Converts a response or a stream item from the contract's JSON (`Form::Json`) to CBOR.
pub(super) fn answer(types: &Types, ty: &Type, json: &[u8]) -> Result<Bytes, Failure> {
    let value = serde_json::from_slice(json).map_err(|why| {
        Failure::new(Outcome::Unknown, Reason::BadReply, format!("the response is not JSON: {why}"))
    })?;
    let mut out = Writer::default();
    write(&mut out, types, ty, &value);
    Ok(out.finish())
}

/// Encodes a frame's error. `error_type` is the type of the service's own error.
pub(super) fn error(status: &Status, error_type: Option<(&Types, &Type)>) -> Bytes {
    let outcome = match status.outcome {
        Some(Outcome::NotSent) => "notSent",
        Some(Outcome::NotExecuted) => "notExecuted",
        Some(Outcome::Unknown) => "unknown",
        None => "answered",
    };
    // If the value cannot be converted, the code and message are still reported.
    let value =
        error_type.zip(status.error.as_ref()).and_then(|((types, ty), json)| answer(types, ty, json).ok());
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

/// Writes a value. A value that does not match its type is written unchanged.
fn write(out: &mut Writer, types: &Types, ty: &Type, value: &Value) {
    match (type_of(types, ty, value), value) {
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
        // Parse strings too, because Protobuf's JSON writes "NaN" and "Infinity" as strings.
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

#[cfg(test)]
mod tests;
