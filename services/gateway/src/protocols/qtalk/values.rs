//! Converts between a peer's frames and the gateway's plain JSON (`Form::Json`).
//!
//! `Form::Json` encodes wide integers and bytes as strings. Go only decodes integers from numbers, and CBOR
//! has byte strings, so the contract's types determine how each value is written.

use bytes::Bytes;
use data_encoding::BASE64;
use qmesh::{Failure, Outcome, Reason};
use qmesh_qtalk::{Codec, plain_cbor};
use qmesh_schema::types::{Key, Type, Types};
use serde::{Serialize, Serializer};
use serde_json::Value;

use crate::protocols::{
    cbor,
    value_types::{field_type, item_type, type_of},
};

/// A JSON value with its contract type. Serializes in the representation that a peer expects.
#[derive(Clone, Copy)]
struct Typed<'a> {
    codec: Codec,
    types: &'a Types,
    ty: &'a Type,
    value: &'a Value,
}

/// Digits that serialize as a number if they fit in 64 bits.
struct Digits<'a>(&'a str);

/// Converts a frame to JSON without surrounding whitespace. Fails on invalid CBOR. JSON passes through
/// unparsed.
pub(super) fn to_json(codec: Codec, frame: &Bytes) -> Result<Bytes, String> {
    if codec == Codec::Json {
        return Ok(frame.slice_ref(frame.trim_ascii()));
    }
    let plain = plain_cbor(frame).map_err(|why| why.to_string())?;
    cbor::to_json(&plain).map(Bytes::from).map_err(|why| why.to_string())
}

/// Converts a frame to JSON. Used by the `qmesh` CLI.
///
/// # Errors
/// The frame is not a valid value.
#[cfg(feature = "run")]
pub fn json_of_frame(codec: Codec, frame: &Bytes) -> Result<qmesh::Json, String> {
    serde_json::from_slice(&to_json(codec, frame)?).map_err(|why| why.to_string())
}

/// Converts an untyped value to a frame. Used by the `qmesh` CLI.
///
/// # Errors
/// The value cannot be encoded.
#[cfg(feature = "run")]
pub fn frame_of_json(codec: Codec, json: &qmesh::Json) -> Result<Bytes, String> {
    to_frame(codec, &Types::default(), &Type::Any, json.to_string().into())
        .map_err(|why| why.detail().to_owned())
}

/// Encodes a value as a frame.
pub(super) fn to_frame(codec: Codec, types: &Types, ty: &Type, json: Bytes) -> Result<Bytes, Failure> {
    if codec == Codec::Json && matches!(ty, Type::Any | Type::String(_) | Type::Bytes) {
        return Ok(json);
    }
    Typed { codec, types, ty, value: &serde_json::from_slice(&json).map_err(unwritable)? }.frame()
}

/// Encodes a response as frames: one per tuple element, like Go's multiple return values.
pub(super) fn return_values(
    codec: Codec,
    types: &Types,
    ty: &Type,
    json: Bytes,
) -> Result<Vec<Bytes>, Failure> {
    let Type::Tuple(parts) = ty else { return Ok(vec![to_frame(codec, types, ty, json)?]) };
    let values: Vec<Value> = serde_json::from_slice(&json).map_err(unwritable)?;
    parts.iter().zip(&values).map(|(ty, value)| Typed { codec, types, ty, value }.frame()).collect()
}

fn unwritable(why: impl std::fmt::Display) -> Failure {
    Failure::new(Outcome::Unknown, Reason::BadReply, format!("the value cannot be written for qtalk: {why}"))
}

impl<'a> Typed<'a> {
    fn frame(self) -> Result<Bytes, Failure> {
        self.codec.encode(&self).map_err(unwritable)
    }

    const fn child(self, ty: &'a Type, value: &'a Value) -> Self {
        Self { ty, value, ..self }
    }
}

// === impl Typed ===

impl Serialize for Typed<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let is_cbor = self.codec == Codec::Cbor;
        match (type_of(self.types, self.ty, self.value), self.value) {
            (Type::Integer(_), Value::String(digits)) => Digits(digits).serialize(out),
            (Type::Bytes, Value::String(text))
                if is_cbor && let Ok(bytes) = BASE64.decode(text.as_bytes()) =>
            {
                out.serialize_bytes(&bytes)
            }
            // Protobuf's JSON writes "NaN" and "Infinity" as strings. CBOR can carry them as floats.
            (Type::Float | Type::Double, Value::String(text)) if is_cbor && let Ok(float) = text.parse() => {
                out.serialize_f64(float)
            }
            (ty, Value::Array(items)) => out.collect_seq(
                items.iter().enumerate().map(|(index, item)| self.child(item_type(ty, index), item)),
            ),
            (Type::Map(Key::Integer(_), ty), Value::Object(object)) => {
                out.collect_map(object.iter().map(|(key, member)| (Digits(key), self.child(ty, member))))
            }
            (ty, Value::Object(object)) => out.collect_map(
                object
                    .iter()
                    .map(|(key, member)| (key, self.child(field_type(self.types, ty, object, key), member))),
            ),
            (_, plain) => plain.serialize(out),
        }
    }
}

// === impl Digits ===

impl Serialize for Digits<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match (self.0.parse(), self.0.parse()) {
            (Ok(unsigned), _) => out.serialize_u64(unsigned),
            (_, Ok(signed)) => out.serialize_i64(signed),
            _ => out.serialize_str(self.0),
        }
    }
}
