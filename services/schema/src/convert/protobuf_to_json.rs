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
struct Occurrence<'m> {
    number: u32,
    wire_type: WireType,
    /// The field's value, without its key and length.
    bytes: &'m [u8],
}

/// The occurrences of the fields of a message, sorted by number.
struct Fields<'m>(Vec<Occurrence<'m>>);

/// The conversion's state at one level of the type tree. Each method takes all occurrences of the value's
/// field.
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
    let message = [Occurrence { number: 0, wire_type: WireType::LengthDelimited, bytes }];
    let (walk, mut out) = (Walk { types, depth: 0 }, Output(Vec::with_capacity(bytes.len() * 2 + 32)));
    let enveloped = envelope.map(|number| unwrap_envelope(&message, number)).transpose()?;
    let occurrences = enveloped.as_deref().unwrap_or(&message);
    match content {
        Content::Parameters(parameters) => out.object(|out| walk.members(parameters, occurrences, out))?,
        Content::Value(ty) if envelope.is_some() || is_message(ty, types) => {
            walk.single(ty, occurrences, &mut out)?
        }
        Content::Value(ty) => walk.field(ty, Fields::of(occurrences)?.get(WRAPPED), &mut out)?,
    }
    Ok(out.0)
}

fn unwrap_envelope<'m>(message: &[Occurrence<'m>], number: u32) -> Result<Vec<Occurrence<'m>>, ValueError> {
    let occurrences = Fields::of(message)?.get(number).to_vec();
    match number {
        _ if !occurrences.is_empty() => Ok(occurrences),
        ARGUMENTS => Err(ValueError::new("the first message of the stream must have `arguments`")),
        _ => Err(ValueError::new("each message after the first must have `item`")),
    }
}

// === impl Walk ===

impl Walk<'_> {
    fn members(
        self,
        record: &Record,
        occurrences: &[Occurrence<'_>],
        out: &mut Output,
    ) -> Result<(), ValueError> {
        let fields = Fields::of(occurrences)?;
        for field in &record.fields {
            let occurrences = fields.get(field.number);
            if field.required || !occurrences.is_empty() {
                self.field(&field.ty, occurrences, out.key(&field.name))
                    .map_err(|error| error.within(&field.name))?;
            }
        }
        Ok(())
    }

    fn field(self, ty: &Type, occurrences: &[Occurrence<'_>], out: &mut Output) -> Result<(), ValueError> {
        match ty {
            Type::Optional(_) if occurrences.is_empty() => self.single(&Type::Unit, occurrences, out),
            Type::Optional(inner) => self.single(inner, occurrences, out),
            Type::List(item, length) => {
                out.array(|out| check_items(*length, self.items(item, occurrences, out)?))
            }
            Type::Map(key, value) => out.object(|out| self.map(*key, value, occurrences, out)),
            _ => self.single(ty, occurrences, out),
        }
    }

    /// Writes the items of a list, and counts them.
    fn items(self, ty: &Type, occurrences: &[Occurrence<'_>], out: &mut Output) -> Result<usize, ValueError> {
        let wire_type = match ty {
            Type::Float => WireType::ThirtyTwoBit,
            Type::Double => WireType::SixtyFourBit,
            _ => WireType::Varint,
        };
        let mut count = 0;
        let mut write = |occurrence: Occurrence<'_>| {
            count += 1;
            self.single(ty, &[occurrence], out.item()).map_err(|error| error.at(count - 1))
        };
        for occurrence in occurrences {
            if occurrence.wire_type == WireType::LengthDelimited && is_packed(ty, self.types) {
                let mut rest = occurrence.bytes;
                while !rest.is_empty() {
                    write(take(occurrence.number, wire_type, &mut rest)?)?;
                }
            } else {
                write(*occurrence)?;
            }
        }
        Ok(count)
    }

    fn map(
        self,
        key: Key,
        ty: &Type,
        occurrences: &[Occurrence<'_>],
        out: &mut Output,
    ) -> Result<(), ValueError> {
        for occurrence in occurrences {
            let fields = Fields::of(&[*occurrence])?;
            let name = match key {
                Key::String => string(fields.get(MAP_KEY))?.to_owned(),
                Key::Integer(range) => integer(range, fields.get(MAP_KEY))?.to_string(),
            };
            self.single(ty, fields.get(MAP_VALUE), out.key(&name)).map_err(|error| error.within(&name))?;
        }
        Ok(())
    }

    /// Writes a value from a position where Protobuf allows only a single value, such as a list item. An
    /// option, list or map in such a position is wrapped in a message.
    fn single(self, ty: &Type, occurrences: &[Occurrence<'_>], out: &mut Output) -> Result<(), ValueError> {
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
            Type::Unit => Fields::of(occurrences).map(|_| out.raw("null"))?,
            Type::Bool => out.json(&(varint(occurrences)? != 0)),
            Type::Integer(range) => out.display(integer(*range, occurrences)?),
            Type::Float => {
                let number = f32::from_le_bytes(fixed(WireType::ThirtyTwoBit, occurrences)?);
                finite(number.into()).map(|_| out.json(&number))?;
            }
            Type::Double => {
                out.json(&finite(f64::from_le_bytes(fixed(WireType::SixtyFourBit, occurrences)?))?)
            }
            Type::String(text) => {
                let value = string(occurrences)?;
                check_characters(text, value).map(|()| out.json(value))?;
            }
            Type::Bytes => octets::write(last(WireType::LengthDelimited, occurrences)?, &mut out.0),
            Type::Any => {
                let value = prost_types::Value::decode(last(WireType::LengthDelimited, occurrences)?);
                any(&value.map_err(not_protobuf)?, out)?;
            }
            Type::Optional(_) | Type::List(..) | Type::Map(..) => {
                inner.field(ty, Fields::of(occurrences)?.get(WRAPPED), out)?
            }
            Type::Tuple(items) => {
                let fields = Fields::of(occurrences)?;
                out.array(|out| {
                    (1..).zip(items).enumerate().try_for_each(|(index, (number, ty))| {
                        inner.field(ty, fields.get(number), out.item()).map_err(|error| error.at(index))
                    })
                })?;
            }
            Type::Named(_) => match self.types.shape(ty).expect("each name in a contract has a definition") {
                Shape::Record(record) => out.object(|out| inner.members(record, occurrences, out))?,
                Shape::Enum(variants) => {
                    let number = varint(occurrences)?;
                    let variant = variants.iter().find(|variant| u64::from(variant.number) == number);
                    out.json(&variant.ok_or_else(|| no_variant(variants))?.name);
                }
                Shape::Union(tagging, variants) => inner.union(tagging, variants, occurrences, out)?,
            },
        }
        Ok(())
    }

    fn union(
        self,
        tagging: &Tagging,
        variants: &[Variant],
        occurrences: &[Occurrence<'_>],
        out: &mut Output,
    ) -> Result<(), ValueError> {
        // The last variant wins. Keep only its occurrences after the last occurrence of another variant.
        let (mut chosen, mut selected) = (None::<&Variant>, Vec::new());
        for occurrence in split(occurrences)? {
            if let Some(variant) = variants.iter().find(|variant| variant.number == occurrence.number) {
                if chosen.replace(variant).is_some_and(|before| before.number != variant.number) {
                    selected.clear();
                }
                selected.push(occurrence);
            }
        }
        let Variant { name, payload, .. } = chosen.ok_or_else(|| no_variant(variants))?;
        let written = match (tagging, payload) {
            (Tagging::Internal { tag }, payload) => out.object(|out| {
                out.key(tag).json(name);
                let record = payload.as_ref().and_then(|payload| self.types.record(payload));
                record.map_or(Ok(()), |record| self.members(record, &selected, out))
            }),
            (Tagging::External, Some(payload)) => {
                out.object(|out| self.single(payload, &selected, out.key(name)))
            }
            (Tagging::Untagged, Some(payload)) => self.single(payload, &selected, out),
            (Tagging::External | Tagging::Untagged, None) => Fields::of(&selected).map(|_| out.json(name)),
        };
        written.map_err(|error| error.within(name))
    }
}

// === impl Fields ===

impl<'m> Fields<'m> {
    fn of(messages: &[Occurrence<'m>]) -> Result<Self, ValueError> {
        let mut occurrences = split(messages)?;
        occurrences.sort_by_key(|occurrence| occurrence.number);
        Ok(Self(occurrences))
    }

    fn get(&self, number: u32) -> &[Occurrence<'m>] {
        let rest = &self.0[self.0.partition_point(|occurrence| occurrence.number < number)..];
        &rest[..rest.partition_point(|occurrence| occurrence.number == number)]
    }
}

/// The fields of all occurrences of a message, in their order.
fn split<'m>(messages: &[Occurrence<'m>]) -> Result<Vec<Occurrence<'m>>, ValueError> {
    let mut occurrences = Vec::new();
    for message in messages {
        let mut rest = last(WireType::LengthDelimited, &[*message])?;
        while !rest.is_empty() {
            let (number, wire_type) = decode_key(&mut rest).map_err(not_protobuf)?;
            occurrences.push(take(number, wire_type, &mut rest)?);
        }
    }
    Ok(occurrences)
}

/// Consumes the value that follows a key from `rest`.
fn take<'m>(number: u32, wire_type: WireType, rest: &mut &'m [u8]) -> Result<Occurrence<'m>, ValueError> {
    let before = *rest;
    skip_field(wire_type, number, rest, DecodeContext::default()).map_err(not_protobuf)?;
    let mut bytes = &before[..before.len() - rest.len()];
    if wire_type == WireType::LengthDelimited {
        decode_varint(&mut bytes).map_err(not_protobuf)?;
    }
    Ok(Occurrence { number, wire_type, bytes })
}

/// The bytes of the last occurrence, or an empty slice if the field is absent.
fn last<'m>(wire_type: WireType, occurrences: &[Occurrence<'m>]) -> Result<&'m [u8], ValueError> {
    match occurrences.last() {
        None => Ok(&[]),
        Some(occurrence) if occurrence.wire_type == wire_type => Ok(occurrence.bytes),
        Some(occurrence) => Err(ValueError::new(format!(
            "expected the wire type {wire_type:?}, found {:?}: generate the client from the current contract",
            occurrence.wire_type
        ))),
    }
}

fn varint(occurrences: &[Occurrence<'_>]) -> Result<u64, ValueError> {
    match last(WireType::Varint, occurrences)? {
        [] => Ok(0),
        mut bytes => decode_varint(&mut bytes).map_err(not_protobuf),
    }
}

fn fixed<const N: usize>(wire_type: WireType, occurrences: &[Occurrence<'_>]) -> Result<[u8; N], ValueError> {
    Ok(last(wire_type, occurrences)?.try_into().unwrap_or([0; N]))
}

fn string<'m>(occurrences: &[Occurrence<'m>]) -> Result<&'m str, ValueError> {
    str::from_utf8(last(WireType::LengthDelimited, occurrences)?)
        .map_err(|error| ValueError::new(format!("the string is not UTF-8: {error}")))
}

fn integer(range: Integer, occurrences: &[Occurrence<'_>]) -> Result<BigInteger, ValueError> {
    let parsed = match (range.bits, range.signed) {
        (128, _) => match string(occurrences)? {
            "" => BigInteger::from(0_u64),
            digits => BigInteger::from_digits(digits)
                .ok_or_else(|| out_of_range(range, format_args!("{:?}", excerpt(digits))))?,
        },
        (64, true) => varint(occurrences)?.cast_signed().into(),
        (_, true) => {
            // Sign-extend, because some encoders write a negative `int32` with only 32 bits.
            let bits = varint(occurrences)?;
            u32::try_from(bits).map_or_else(|_| bits.cast_signed(), |bits| bits.cast_signed().into()).into()
        }
        (_, false) => varint(occurrences)?.into(),
    };
    if parsed.is_within(range) { Ok(parsed) } else { Err(out_of_range(range, parsed)) }
}

fn finite(number: f64) -> Result<f64, ValueError> {
    if number.is_finite() {
        Ok(number)
    } else {
        Err(ValueError::new(format!("expected a finite number, found {number}")))
    }
}

/// Writes a `google.protobuf.Value`. The recursion is bounded, because prost limited the depth while
/// decoding. A whole number becomes an integer.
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
