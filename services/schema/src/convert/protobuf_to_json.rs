//! Converts a Protobuf message to the JSON of serde.
//!
//! Protobuf's rules hold: fields come in any order, the last scalar wins, messages are merged, lists
//! may be packed or not, and unknown fields are skipped. A required field that is absent is zero.

use prost::{
    Message,
    encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field},
};
use prost_types::value::Kind;

use super::{
    CONVERTED_BYTES_MAX, Content, VALUE_DEPTH_MAX, ValueError, excerpt,
    json_reader::{check_characters, check_items, names},
    json_to_json::Output,
    json_to_protobuf::EXACT_IN_DOUBLE,
    octets, too_deep,
    whole::{BigInteger, out_of_range},
};
use crate::{
    protobuf::{ARGUMENTS, MAP_KEY, MAP_VALUE, WRAPPED, is_message, is_packed},
    types::{Integer, Key, Record, Shape, Tagging, Type, Types, Variant},
};

/// One occurrence of a field.
#[derive(Clone, Copy)]
struct Entry<'m> {
    number: u32,
    wire_type: WireType,
    /// The field's value, without its key and length.
    bytes: &'m [u8],
}

/// The occurrences of the fields of a message, sorted by number.
struct Fields<'m>(Vec<Entry<'m>>);

/// A position in the type tree. Each method takes all occurrences of the value's field.
#[derive(Clone, Copy)]
struct Walk<'a> {
    types: &'a Types,
    depth: usize,
}

/// Converts a message to serde's JSON. `envelope` is the number of the field that holds the content, if the
/// content is wrapped.
pub(super) fn convert(
    types: &Types,
    content: Content<'_>,
    envelope: Option<u32>,
    bytes: &[u8],
) -> Result<Vec<u8>, ValueError> {
    let message = [Entry { number: 0, wire_type: WireType::LengthDelimited, bytes }];
    let (walk, mut out) = (Walk { types, depth: 0 }, Output(Vec::with_capacity(bytes.len() * 2 + 32)));
    let enveloped = envelope.map(|number| unwrap_envelope(&message, number)).transpose()?;
    let entries = enveloped.as_deref().unwrap_or(&message);
    match content {
        Content::Parameters(parameters) => out.object(|out| walk.members(parameters, entries, out))?,
        Content::Value(ty) if envelope.is_some() || is_message(ty, types) => {
            walk.single(ty, entries, &mut out)?
        }
        Content::Value(ty) => walk.field(ty, Fields::of(entries)?.get(WRAPPED), &mut out)?,
    }
    Ok(out.0)
}

fn unwrap_envelope<'m>(message: &[Entry<'m>], number: u32) -> Result<Vec<Entry<'m>>, ValueError> {
    let entries = Fields::of(message)?.get(number).to_vec();
    match number {
        _ if !entries.is_empty() => Ok(entries),
        ARGUMENTS => Err(ValueError::new("the first message of the stream has to have `arguments`")),
        _ => Err(ValueError::new("each message after the first has to have `item`")),
    }
}

// === impl Walk ===

impl Walk<'_> {
    fn members(self, record: &Record, entries: &[Entry<'_>], out: &mut Output) -> Result<(), ValueError> {
        let fields = Fields::of(entries)?;
        for field in &record.fields {
            let entries = fields.get(field.number);
            if field.required || !entries.is_empty() {
                self.field(&field.ty, entries, out.key(&field.name))
                    .map_err(|error| error.within(&field.name))?;
            }
        }
        Ok(())
    }

    fn field(self, ty: &Type, entries: &[Entry<'_>], out: &mut Output) -> Result<(), ValueError> {
        match ty {
            Type::Optional(_) if entries.is_empty() => self.single(&Type::Unit, entries, out),
            Type::Optional(inner) => self.single(inner, entries, out),
            Type::List(item, length) => {
                out.array(|out| check_items(*length, self.items(item, entries, out)?))
            }
            Type::Map(key, value) => out.object(|out| self.map(*key, value, entries, out)),
            _ => self.single(ty, entries, out),
        }
    }

    /// Writes the items of a list, and counts them.
    fn items(self, ty: &Type, entries: &[Entry<'_>], out: &mut Output) -> Result<usize, ValueError> {
        let wire_type = match ty {
            Type::Float => WireType::ThirtyTwoBit,
            Type::Double => WireType::SixtyFourBit,
            _ => WireType::Varint,
        };
        let mut count = 0;
        let mut write = |entry: Entry<'_>| {
            count += 1;
            self.single(ty, &[entry], out.item()).map_err(|error| error.at(count - 1))
        };
        for entry in entries {
            if entry.wire_type == WireType::LengthDelimited && is_packed(ty, self.types) {
                let mut rest = entry.bytes;
                while !rest.is_empty() {
                    write(take(entry.number, wire_type, &mut rest)?)?;
                }
            } else {
                write(*entry)?;
            }
        }
        Ok(count)
    }

    fn map(self, key: Key, ty: &Type, entries: &[Entry<'_>], out: &mut Output) -> Result<(), ValueError> {
        for entry in entries {
            let fields = Fields::of(&[*entry])?;
            let name = match key {
                Key::String => string(fields.get(MAP_KEY))?.to_owned(),
                Key::Integer(range) => integer(range, fields.get(MAP_KEY))?.to_string(),
            };
            self.single(ty, fields.get(MAP_VALUE), out.key(&name)).map_err(|error| error.within(&name))?;
        }
        Ok(())
    }

    fn single(self, ty: &Type, entries: &[Entry<'_>], out: &mut Output) -> Result<(), ValueError> {
        if self.depth > VALUE_DEPTH_MAX {
            return Err(too_deep());
        }
        if out.0.len() > CONVERTED_BYTES_MAX {
            return Err(ValueError::new(format!(
                "the message has more than {CONVERTED_BYTES_MAX} bytes as JSON"
            )));
        }
        let inner = Self { depth: self.depth + 1, ..self };
        match ty {
            Type::Unit => Fields::of(entries).map(|_| out.raw("null"))?,
            Type::Bool => out.json(&(varint(entries)? != 0)),
            Type::Integer(range) => out.display(integer(*range, entries)?),
            Type::Float => {
                let number = f32::from_le_bytes(fixed(WireType::ThirtyTwoBit, entries)?);
                finite(number.into()).map(|_| out.json(&number))?;
            }
            Type::Double => out.json(&finite(f64::from_le_bytes(fixed(WireType::SixtyFourBit, entries)?))?),
            Type::String(text) => {
                let value = string(entries)?;
                check_characters(text, value).map(|()| out.json(value))?;
            }
            Type::Bytes => octets::write(last(WireType::LengthDelimited, entries)?, &mut out.0),
            Type::Any => {
                let value = prost_types::Value::decode(last(WireType::LengthDelimited, entries)?);
                any(&value.map_err(not_protobuf)?, out)?;
            }
            Type::Optional(_) | Type::List(..) | Type::Map(..) => {
                inner.field(ty, Fields::of(entries)?.get(WRAPPED), out)?
            }
            Type::Tuple(items) => {
                let fields = Fields::of(entries)?;
                out.array(|out| {
                    (1..).zip(items).enumerate().try_for_each(|(index, (number, ty))| {
                        inner.field(ty, fields.get(number), out.item()).map_err(|error| error.at(index))
                    })
                })?;
            }
            Type::Named(_) => match self.types.shape(ty).expect("each name in a contract has a definition") {
                Shape::Record(record) => out.object(|out| inner.members(record, entries, out))?,
                Shape::Enum(variants) => {
                    let number = varint(entries)?;
                    let variant = variants.iter().find(|variant| u64::from(variant.number) == number);
                    out.json(&variant.ok_or_else(|| no_variant(variants))?.name);
                }
                Shape::Union(tagging, variants) => inner.union(tagging, variants, entries, out)?,
            },
        }
        Ok(())
    }

    fn union(
        self,
        tagging: &Tagging,
        variants: &[Variant],
        entries: &[Entry<'_>],
        out: &mut Output,
    ) -> Result<(), ValueError> {
        // The last variant wins. Keep only its occurrences after the last occurrence of another variant.
        let (mut chosen, mut occurrences) = (None::<&Variant>, Vec::new());
        for entry in split(entries)? {
            if let Some(variant) = variants.iter().find(|variant| variant.number == entry.number) {
                if chosen.replace(variant).is_some_and(|before| before.number != variant.number) {
                    occurrences.clear();
                }
                occurrences.push(entry);
            }
        }
        let Variant { name, payload, .. } = chosen.ok_or_else(|| no_variant(variants))?;
        let written = match (tagging, payload) {
            (Tagging::Internal { tag }, payload) => out.object(|out| {
                out.key(tag).json(name);
                let record = payload.as_ref().and_then(|payload| self.types.record(payload));
                record.map_or(Ok(()), |record| self.members(record, &occurrences, out))
            }),
            (Tagging::External, Some(payload)) => {
                out.object(|out| self.single(payload, &occurrences, out.key(name)))
            }
            (Tagging::Untagged, Some(payload)) => self.single(payload, &occurrences, out),
            (Tagging::External | Tagging::Untagged, None) => Fields::of(&occurrences).map(|_| out.json(name)),
        };
        written.map_err(|error| error.within(name))
    }
}

// === impl Fields ===

impl<'m> Fields<'m> {
    fn of(messages: &[Entry<'m>]) -> Result<Self, ValueError> {
        let mut entries = split(messages)?;
        entries.sort_by_key(|entry| entry.number);
        Ok(Self(entries))
    }

    fn get(&self, number: u32) -> &[Entry<'m>] {
        let rest = &self.0[self.0.partition_point(|entry| entry.number < number)..];
        &rest[..rest.partition_point(|entry| entry.number == number)]
    }
}

/// The fields of all occurrences of a message, in their order.
fn split<'m>(messages: &[Entry<'m>]) -> Result<Vec<Entry<'m>>, ValueError> {
    let mut entries = Vec::new();
    for message in messages {
        let mut rest = last(WireType::LengthDelimited, &[*message])?;
        while !rest.is_empty() {
            let (number, wire_type) = decode_key(&mut rest).map_err(not_protobuf)?;
            entries.push(take(number, wire_type, &mut rest)?);
        }
    }
    Ok(entries)
}

/// Consumes the value that follows a key from `rest`.
fn take<'m>(number: u32, wire_type: WireType, rest: &mut &'m [u8]) -> Result<Entry<'m>, ValueError> {
    let before = *rest;
    skip_field(wire_type, number, rest, DecodeContext::default()).map_err(not_protobuf)?;
    let mut bytes = &before[..before.len() - rest.len()];
    if wire_type == WireType::LengthDelimited {
        decode_varint(&mut bytes).map_err(not_protobuf)?;
    }
    Ok(Entry { number, wire_type, bytes })
}

/// The bytes of the last occurrence, or an empty slice if the field is absent.
fn last<'m>(wire_type: WireType, entries: &[Entry<'m>]) -> Result<&'m [u8], ValueError> {
    match entries.last() {
        None => Ok(&[]),
        Some(entry) if entry.wire_type == wire_type => Ok(entry.bytes),
        Some(entry) => Err(ValueError::new(format!(
            "expected the wire type {wire_type:?}, found {:?}: generate the client from the present contract",
            entry.wire_type
        ))),
    }
}

fn varint(entries: &[Entry<'_>]) -> Result<u64, ValueError> {
    match last(WireType::Varint, entries)? {
        [] => Ok(0),
        mut bytes => decode_varint(&mut bytes).map_err(not_protobuf),
    }
}

fn fixed<const N: usize>(wire_type: WireType, entries: &[Entry<'_>]) -> Result<[u8; N], ValueError> {
    Ok(last(wire_type, entries)?.try_into().unwrap_or([0; N]))
}

fn string<'m>(entries: &[Entry<'m>]) -> Result<&'m str, ValueError> {
    str::from_utf8(last(WireType::LengthDelimited, entries)?)
        .map_err(|error| ValueError::new(format!("the string is not UTF-8: {error}")))
}

fn integer(range: Integer, entries: &[Entry<'_>]) -> Result<BigInteger, ValueError> {
    let whole = match (range.bits, range.signed) {
        (128, _) => match string(entries)? {
            "" => BigInteger::from(0_u64),
            digits => BigInteger::from_digits(digits)
                .ok_or_else(|| out_of_range(range, format_args!("{:?}", excerpt(digits))))?,
        },
        (64, true) => varint(entries)?.cast_signed().into(),
        (_, true) => {
            // Sign-extend, because some encoders write a negative `int32` with only 32 bits.
            let bits = varint(entries)?;
            u32::try_from(bits).map_or_else(|_| bits.cast_signed(), |bits| bits.cast_signed().into()).into()
        }
        (_, false) => varint(entries)?.into(),
    };
    if whole.is_within(range) { Ok(whole) } else { Err(out_of_range(range, whole)) }
}

fn finite(number: f64) -> Result<f64, ValueError> {
    if number.is_finite() {
        Ok(number)
    } else {
        Err(ValueError::new(format!("expected a finite number, found {number}")))
    }
}

/// Writes a `google.protobuf.Value`, whose depth prost has bounded. A whole number becomes an integer.
fn any(value: &prost_types::Value, out: &mut Output) -> Result<(), ValueError> {
    match &value.kind {
        None | Some(Kind::NullValue(_)) => out.raw("null"),
        Some(Kind::BoolValue(value)) => out.json(value),
        Some(Kind::NumberValue(number))
            if number.fract() == 0.0 && number.abs() <= EXACT_IN_DOUBLE as f64 =>
        {
            out.display(number);
        }
        Some(Kind::NumberValue(number)) => out.json(&finite(*number)?),
        Some(Kind::StringValue(text)) => out.json(text),
        Some(Kind::ListValue(list)) => {
            out.array(|out| list.values.iter().try_for_each(|item| any(item, out.item())))?
        }
        Some(Kind::StructValue(object)) => {
            out.object(|out| object.fields.iter().try_for_each(|(key, value)| any(value, out.key(key))))?;
        }
    }
    Ok(())
}

fn no_variant(variants: &[Variant]) -> ValueError {
    ValueError::new(format!(
        "no known variant is set; set one of {}",
        names(variants.iter().map(|variant| &variant.name))
    ))
}

fn not_protobuf(error: prost::DecodeError) -> ValueError {
    ValueError::new(error.to_string())
}
