//! Converts between [`Form::Json`](super::Form::Json) and the JSON of serde.

use std::{fmt, io::Write};

use data_encoding::BASE64;
use serde::Serialize;

use super::{
    Content, ValueError,
    json_reader::{Direction, Reader, boolean, unit, variant_by_name},
    octets,
};
use crate::types::{Record, Shape, Tagging, Type, Types, Variant};

/// JSON that is being written.
pub(super) struct Output(pub(super) Vec<u8>);

pub(super) fn convert(
    types: &Types,
    content: Content<'_>,
    direction: Direction,
    bytes: &[u8],
) -> Result<Vec<u8>, ValueError> {
    let (reader, json) = Reader::new(types, direction, bytes)?;
    let mut out = Output(Vec::with_capacity(json.len() + 16));
    match content {
        Content::Parameters(parameters) => record(&reader, parameters, json, &mut out)?,
        Content::Value(ty) => value(&reader, ty, json, &mut out)?,
    }
    Ok(out.0)
}

fn value(reader: &Reader<'_>, ty: &Type, json: &str, out: &mut Output) -> Result<(), ValueError> {
    let is_for_client = reader.direction == Direction::FromMesh;
    match ty {
        Type::Unit => unit(json).map(|()| out.raw(json))?,
        Type::Bool => boolean(json).map(|_| out.raw(json))?,
        Type::Float | Type::Double => reader.float(ty, json).map(|_| out.raw(json))?,
        Type::String(text) => reader.text(text, json).map(|_| out.raw(json))?,
        // A wide integer has 64 bits or more, and does not fit in a JavaScript number.
        Type::Integer(range) if range.is_wide() && is_for_client => {
            out.display(format_args!("\"{}\"", reader.integer(*range, json)?));
        }
        Type::Integer(range) => out.display(reader.integer(*range, json)?),
        Type::Bytes if is_for_client => {
            out.display(format_args!("\"{}\"", BASE64.encode(&reader.bytes(json)?)))
        }
        Type::Bytes => octets::write(&reader.bytes(json)?, &mut out.0),
        // Drop line breaks, which in valid JSON are always insignificant whitespace.
        Type::Any => out.0.extend(json.bytes().filter(|byte| !matches!(byte, b'\n' | b'\r'))),
        Type::Optional(_) if json == "null" => out.raw(json),
        Type::Optional(inner) => value(reader, inner, json, out)?,
        Type::List(item, length) => {
            out.array(|out| reader.list(*length, json, |json| value(reader, item, json, out.item())))?;
        }
        Type::Tuple(items) => {
            out.array(|out| reader.tuple(items, json, |ty, json| value(reader, ty, json, out.item())))?
        }
        Type::Map(key, ty) => {
            out.object(|out| reader.map(*key, json, |key, _, json| value(reader, ty, json, out.key(key))))?;
        }
        Type::Named(_) => match reader.shape(ty) {
            Shape::Record(fields) => record(reader, fields, json, out)?,
            Shape::Enum(variants) => out.json(&variant_by_name(variants, json)?.name),
            Shape::Union(tagging, variants) => {
                let start = out.0.len();
                reader.union(tagging, variants, json, |chosen, json| {
                    out.0.truncate(start);
                    variant(reader, tagging, chosen, json, out)
                })?;
            }
        },
    }
    Ok(())
}

fn record(reader: &Reader<'_>, record: &Record, json: &str, out: &mut Output) -> Result<(), ValueError> {
    out.object(|out| {
        reader.record(record, None, json, |field, json| value(reader, &field.ty, json, out.key(&field.name)))
    })
}

fn variant(
    reader: &Reader<'_>,
    tagging: &Tagging,
    variant: &Variant,
    json: &str,
    out: &mut Output,
) -> Result<(), ValueError> {
    match (tagging, &variant.payload) {
        (Tagging::Internal { tag }, payload) => out.object(|out| {
            out.key(tag).json(&variant.name);
            let Some(record) = payload.as_ref().and_then(|payload| reader.types.record(payload)) else {
                return Ok(());
            };
            reader.record(record, Some(tag), json, |field, json| {
                value(reader, &field.ty, json, out.key(&field.name))
            })
        }),
        (Tagging::External, Some(payload)) => {
            out.object(|out| value(reader, payload, json, out.key(&variant.name)))
        }
        (Tagging::Untagged, Some(payload)) => value(reader, payload, json, out),
        (Tagging::External | Tagging::Untagged, None) => {
            out.json(&variant.name);
            Ok(())
        }
    }
}

// === impl Output ===

impl Output {
    pub(super) fn raw(&mut self, json: &str) {
        self.0.extend_from_slice(json.as_bytes());
    }

    pub(super) fn display(&mut self, json: impl fmt::Display) {
        write!(self.0, "{json}").expect("writing to a Vec cannot fail");
    }

    pub(super) fn json<T: Serialize + ?Sized>(&mut self, value: &T) {
        serde_json::to_writer(&mut self.0, value).expect("strings, numbers and lists serialize");
    }

    pub(super) fn array(
        &mut self,
        items: impl FnOnce(&mut Self) -> Result<(), ValueError>,
    ) -> Result<(), ValueError> {
        self.0.push(b'[');
        items(self).map(|()| self.0.push(b']'))
    }

    pub(super) fn object(
        &mut self,
        members: impl FnOnce(&mut Self) -> Result<(), ValueError>,
    ) -> Result<(), ValueError> {
        self.0.push(b'{');
        members(self).map(|()| self.0.push(b'}'))
    }

    /// Begins the next item of an array.
    pub(super) fn item(&mut self) -> &mut Self {
        // Write a comma unless this is the first item. No complete value ends in an opening bracket.
        if !matches!(self.0.last(), Some(b'[' | b'{')) {
            self.0.push(b',');
        }
        self
    }

    /// Begins the next member of an object.
    pub(super) fn key(&mut self, key: &str) -> &mut Self {
        self.item().json(key);
        self.0.push(b':');
        self
    }
}
