//! A peer's frames as values: selects their format, and splits and joins their outermost level.

use bytes::Bytes;
use minicbor::data::Type as CborType;
use qmesh::{Failure, Outcome, Reason};
use qmesh_qtalk::{Codec, plain_cbor};
use qmesh_schema::{Format, JsonText, ValueError, cbor_to_json, types::Type};

use crate::protocols::cbor::{Malformed, Reader, Writer};

/// The outermost level of a value.
pub(super) enum Outline<'a> {
    Null,
    /// An array with `count` items, and the first of these.
    Array {
        count: usize,
        items: Vec<&'a [u8]>,
    },
    Object,
    Other,
}

/// The converter's format for a peer's values.
pub(super) const fn format(codec: Codec) -> Format {
    match codec {
        Codec::Json => Format::GoJson,
        Codec::Cbor => Format::GoCbor,
    }
}

/// Normalizes a frame to [`format()`], without surrounding whitespace. Fails on invalid CBOR. JSON passes
/// through unparsed.
pub(super) fn normalize(codec: Codec, frame: &Bytes) -> Result<Bytes, String> {
    match codec {
        Codec::Json => Ok(frame.slice_ref(frame.trim_ascii())),
        Codec::Cbor => plain_cbor(frame).map(Bytes::from).map_err(|why| why.to_string()),
    }
}

/// Converts a frame to JSON without surrounding whitespace. Fails on invalid CBOR. JSON passes through
/// unparsed.
pub(super) fn to_json(codec: Codec, frame: &Bytes) -> Result<Bytes, String> {
    let value = normalize(codec, frame)?;
    match codec {
        Codec::Json => Ok(value),
        Codec::Cbor => cbor_to_json(&value).map(Bytes::from).map_err(|why| why.to_string()),
    }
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
    if codec == Codec::Json {
        return Ok(json.to_string().into());
    }
    let unwritable = |why: &dyn std::fmt::Display| format!("the value cannot be written for qtalk: {why}");
    let value: serde_json::Value = serde_json::from_str(json.as_str()).map_err(|why| unwritable(&why))?;
    codec.encode(&value).map_err(|why| unwritable(&why))
}

/// Reads the outermost level of a normalized value. Keeps at most `items_max` items of an array.
pub(super) fn outline(codec: Codec, value: &[u8], items_max: usize) -> Result<Outline<'_>, String> {
    match codec {
        Codec::Json => json_outline(value, items_max).map_err(|why| why.to_string()),
        Codec::Cbor => cbor_outline(value, items_max).map_err(|why| why.to_string()),
    }
}

fn json_outline(value: &[u8], items_max: usize) -> Result<Outline<'_>, ValueError> {
    let json = JsonText::parse(value)?;
    Ok(match json.as_str().as_bytes()[0] {
        b'n' => Outline::Null,
        b'{' => Outline::Object,
        b'[' => {
            let (mut count, mut items) = (0, Vec::new());
            json.try_for_each(|_, item| {
                count += 1;
                items.extend((count <= items_max).then_some(item.as_str().as_bytes()));
                Ok::<_, ValueError>(())
            })?;
            Outline::Array { count, items }
        }
        _ => Outline::Other,
    })
}

fn cbor_outline(value: &[u8], items_max: usize) -> Result<Outline<'_>, Malformed> {
    let mut reader = Reader::new(value);
    Ok(match reader.peek() {
        Some(CborType::Null) => Outline::Null,
        Some(CborType::Map) => Outline::Object,
        Some(CborType::Array) => {
            let count = usize::try_from(reader.list()?).or(Err(Malformed::Truncated))?;
            let items = (0..count.min(items_max)).map(|_| reader.encoded()).collect::<Result<_, _>>()?;
            Outline::Array { count, items }
        }
        _ => Outline::Other,
    })
}

/// Encodes an array with at most one item.
pub(super) fn array(codec: Codec, item: Option<&[u8]>) -> Bytes {
    match codec {
        Codec::Json => [b"[", item.unwrap_or_default(), b"]"].concat().into(),
        Codec::Cbor => Writer::default().list(item.iter().len()).encoded(item.unwrap_or_default()).finish(),
    }
}

/// Encodes an object from keys and encoded values.
pub(super) fn object<'a>(codec: Codec, members: impl ExactSizeIterator<Item = (&'a str, &'a [u8])>) -> Bytes {
    if codec == Codec::Cbor {
        let mut cbor = Writer::default();
        cbor.map(members.len());
        return members.fold(&mut cbor, |cbor, (key, value)| cbor.text(key).encoded(value)).finish();
    }
    let mut json = vec![b'{'];
    for (key, value) in members {
        if json.len() > 1 {
            json.push(b',');
        }
        serde_json::to_writer(&mut json, key).expect("writing a string to a Vec cannot fail");
        json.push(b':');
        json.extend_from_slice(value);
    }
    json.push(b'}');
    json.into()
}

/// Splits a converted response into frames: one per tuple element, like Go's multiple return values.
pub(super) fn return_values(codec: Codec, ty: &Type, value: Bytes) -> Result<Vec<Bytes>, Failure> {
    let Type::Tuple(parts) = ty else { return Ok(vec![value]) };
    match outline(codec, &value, parts.len()) {
        Ok(Outline::Array { items, .. }) => Ok(items.into_iter().map(|item| value.slice_ref(item)).collect()),
        _ => Err(Failure::new(Outcome::Unknown, Reason::BadReply, "the response is not a tuple")),
    }
}
