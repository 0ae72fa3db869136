//! Converts a binary message to Protobuf's JSON mapping.

use prost::{Message as _, encoding::WireType};
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind as FieldKind, MessageDescriptor};

use super::{ENCODED_KEY, Form, PAYLOAD, Slot, TYPE_KEY, TYPE_URL, VALUE_KEY, WellKnown, payload_type};
use crate::convert::{
    document::{
        Kind,
        json::{base64, check_escapes, display, next_member, non_finite, quoted, serialize, string_within},
    },
    error::{Done, ValueError, excerpt},
    integer::BigInteger,
    limits::{ANY_DEPTH_MAX, Limits, any_too_deep},
    protobuf::{
        value::{self, Numbers},
        wire::{Fields, Occurrences},
    },
};

/// The settings of one conversion.
#[derive(Clone, Copy)]
pub(in crate::convert) struct JsonWriter<'a> {
    limits: &'a Limits,
    style: Style,
    /// The number of enclosing `Any` messages.
    any_depth: usize,
}

/// The options of the JSON mapping.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::convert) enum Style {
    /// The defaults: fields that are zero are omitted, unless they track presence.
    Canonical,
    /// Fields that are zero are included.
    Complete,
    /// Like `Complete`, with the `.proto` names of fields, and numbers for 64-bit integers.
    Tools,
}

impl<'a> JsonWriter<'a> {
    pub(in crate::convert) const fn new(limits: &'a Limits, style: Style) -> Self {
        Self { limits, style, any_depth: 0 }
    }

    pub(in crate::convert) fn write(
        self,
        descriptor: &MessageDescriptor,
        message: &[u8],
        out: &mut Vec<u8>,
    ) -> Done {
        let (whole, limits) = (Occurrences::of_message(message), self.limits);
        let first_field = || Fields::of(message, limits, |number| number == 1).map(|fields| fields.get(1));
        limits.nested(|| match WellKnown::of(descriptor) {
            None | Some(WellKnown::Empty) => object(out, |out| self.members(descriptor, message, out)),
            Some(WellKnown::Any) => object(out, |out| self.any(descriptor, message, out)),
            Some(WellKnown::FieldMask) => field_mask(first_field()?, limits, out),
            Some(WellKnown::ListValue) => {
                value::members_to_json(whole, Kind::Array, Numbers::Doubles, limits, out)
            }
            Some(WellKnown::Struct) => {
                value::members_to_json(whole, Kind::Object, Numbers::Doubles, limits, out)
            }
            Some(WellKnown::Time) => time(descriptor, message, limits, out),
            Some(WellKnown::Value) => value::to_json(whole, Numbers::Doubles, limits, out),
            Some(WellKnown::Wrapper(slot)) => self.field(&slot, first_field()?, out),
        })?;
        self.limits.check_size(out)
    }

    /// Writes the fields of a message, without braces.
    fn members(self, descriptor: &MessageDescriptor, message: &[u8], out: &mut Vec<u8>) -> Done {
        let is_known =
            |number| descriptor.get_field(number).is_some() || descriptor.get_extension(number).is_some();
        let fields = Fields::of(message, self.limits, is_known)?;
        let mut write = |field: FieldDescriptor| {
            let name = if self.style == Style::Tools { field.name() } else { field.json_name() };
            self.member(name, &Slot::from(&field), occurrences(&fields, &field), out)
        };
        if self.style == Style::Canonical {
            fields.numbers().filter_map(|number| descriptor.get_field(number)).try_for_each(&mut write)?;
        } else {
            descriptor.fields().try_for_each(&mut write)?;
        }
        for extension in fields.numbers().filter_map(|number| descriptor.get_extension(number)) {
            self.member(extension.json_name(), &Slot::from(&extension), fields.get(extension.number()), out)?;
        }
        Ok(())
    }

    fn member(self, name: &str, slot: &Slot, input: Occurrences<'_>, out: &mut Vec<u8>) -> Done {
        let is_omitted = match slot.form {
            Form::Explicit => input.is_empty(),
            Form::Implicit if self.style == Style::Canonical => {
                self.is_zero(slot, input).map_err(|error| error.within(name))?
            }
            _ => false,
        };
        if is_omitted {
            return Ok(());
        }
        let start = out.len();
        next_member(Some(name), out);
        self.field(slot, input, out).map_err(|error| error.within(name))?;
        // A packed list may occur without items.
        if self.style == Style::Canonical && matches!(slot.form, Form::List { .. }) && out.ends_with(b":[]") {
            out.truncate(start);
        }
        Ok(())
    }

    fn is_zero(self, slot: &Slot, input: Occurrences<'_>) -> Result<bool, ValueError> {
        Ok(match slot.wire_type() {
            Some(_) => self.bits(slot, input)? == 0,
            None => input.bytes(self.limits)?.is_empty(),
        })
    }

    fn field(self, slot: &Slot, input: Occurrences<'_>, out: &mut Vec<u8>) -> Done {
        if let Some([key_slot, value_slot]) = slot.entry() {
            return object(out, |out| {
                input.items(None, self.limits, &mut |entry| {
                    let is_known = |number| number == key_slot.number || number == value_slot.number;
                    let entry = Fields::of(entry.bytes(self.limits)?, self.limits, is_known)?;
                    let key = self.map_key(&key_slot, entry.get(key_slot.number))?;
                    check_escapes(&key, self.limits, out)?;
                    next_member(Some(&key), out);
                    self.single(&value_slot, entry.get(value_slot.number), out)
                        .map_err(|error| error.within(&key))
                })
            });
        }
        let Form::List { .. } = slot.form else { return self.single(slot, input, out) };
        let mut count = 0;
        out.push(b'[');
        input.items(slot.wire_type(), self.limits, &mut |item| {
            count += 1;
            next_member(None, out);
            self.single(slot, item, out).map_err(|error| error.at(count - 1))
        })?;
        out.push(b']');
        Ok(())
    }

    fn map_key(self, slot: &Slot, input: Occurrences<'_>) -> Result<String, ValueError> {
        Ok(match slot.kind {
            FieldKind::String => input.string(self.limits)?.to_owned(),
            FieldKind::Bool => (self.bits(slot, input)? != 0).to_string(),
            _ => integer(&slot.kind, self.bits(slot, input)?).to_string(),
        })
    }

    fn single(self, slot: &Slot, input: Occurrences<'_>, out: &mut Vec<u8>) -> Done {
        match &slot.kind {
            FieldKind::Message(message) => return self.write(message, &input.merged(self.limits)?, out),
            FieldKind::String => string_within(input.string(self.limits)?, self.limits, out)?,
            FieldKind::Bytes => base64(input.bytes(self.limits)?, out),
            FieldKind::Enum(_) if slot.is_null_value() => out.extend_from_slice(b"null"),
            FieldKind::Enum(enumeration) if input.is_empty() => {
                serialize(enumeration.default_value().name(), out)
            }
            kind => self.number(kind, self.bits(slot, input)?, out),
        }
        self.limits.check_size(out)
    }

    fn number(self, kind: &FieldKind, bits: u64, out: &mut Vec<u8>) {
        let (single, double) = (f32::from_bits(low_half(bits)), f64::from_bits(bits));
        match kind {
            FieldKind::Bool => serialize(&(bits != 0), out),
            FieldKind::Float if let Some(name) = non_finite(single.into()) => display(name, out),
            FieldKind::Float => serialize(&single, out),
            FieldKind::Double if let Some(name) = non_finite(double) => display(name, out),
            FieldKind::Double => serialize(&double, out),
            FieldKind::Enum(all) if let Some(value) = all.get_value(low_half(bits).cast_signed()) => {
                serialize(value.name(), out);
            }
            FieldKind::Int64
            | FieldKind::Sint64
            | FieldKind::Sfixed64
            | FieldKind::Uint64
            | FieldKind::Fixed64
                if self.style != Style::Tools =>
            {
                quoted(integer(kind, bits), out);
            }
            _ => display(integer(kind, bits), out),
        }
    }

    /// Returns the bits of a number on the wire.
    fn bits(self, slot: &Slot, input: Occurrences<'_>) -> Result<u64, ValueError> {
        match slot.wire_type() {
            Some(WireType::ThirtyTwoBit) => input.fixed32(self.limits).map(u64::from),
            Some(WireType::SixtyFourBit) => input.fixed64(self.limits),
            _ => input.varint(self.limits),
        }
    }

    /// Writes the members of an `Any`. A message of an unknown type stays encoded.
    fn any(self, descriptor: &MessageDescriptor, message: &[u8], out: &mut Vec<u8>) -> Done {
        if self.any_depth == ANY_DEPTH_MAX {
            return Err(any_too_deep());
        }
        let fields = Fields::of(message, self.limits, |number| matches!(number, TYPE_URL | PAYLOAD))?;
        let (type_url, payload) =
            (fields.get(TYPE_URL).string(self.limits)?, fields.get(PAYLOAD).bytes(self.limits)?);
        if type_url.is_empty() && payload.is_empty() {
            return Ok(());
        }
        next_member(Some(TYPE_KEY), out);
        string_within(type_url, self.limits, out)?;
        let inner = Self { any_depth: self.any_depth + 1, ..self };
        match payload_type(descriptor, type_url) {
            None => {
                next_member(Some(ENCODED_KEY), out);
                base64(payload, out);
                Ok(())
            }
            Some(descriptor) if WellKnown::of(&descriptor).is_some() => {
                next_member(Some(VALUE_KEY), out);
                inner.write(&descriptor, payload, out)
            }
            Some(descriptor) => inner.members(&descriptor, payload, out),
        }
    }
}

fn object(out: &mut Vec<u8>, members: impl FnOnce(&mut Vec<u8>) -> Done) -> Done {
    out.push(b'{');
    members(out).map(|()| out.push(b'}'))
}

/// The occurrences of a field. In a `oneof`, only the last field has any.
fn occurrences<'m>(fields: &Fields<'m>, field: &FieldDescriptor) -> Occurrences<'m> {
    let own = fields.get(field.number());
    let Some(oneof) = field.containing_oneof().filter(|_| !own.is_empty()) else { return own };
    match fields.last_of(oneof.fields().map(|field| field.number())) {
        Some((number, occurrences)) if number == field.number() => occurrences,
        _ => Occurrences::None,
    }
}

#[expect(clippy::cast_possible_truncation, reason = "Protobuf truncates the value of a 32-bit field")]
const fn low_half(bits: u64) -> u32 {
    bits as u32
}

/// Decodes an integer from its bits on the wire.
fn integer(kind: &FieldKind, bits: u64) -> BigInteger {
    let zigzag = |bits: u64| (bits >> 1).cast_signed() ^ -(bits & 1).cast_signed();
    match kind {
        FieldKind::Uint64 | FieldKind::Fixed64 => bits.into(),
        FieldKind::Uint32 | FieldKind::Fixed32 => u64::from(low_half(bits)).into(),
        FieldKind::Int64 | FieldKind::Sfixed64 => bits.cast_signed().into(),
        FieldKind::Sint64 => zigzag(bits).into(),
        FieldKind::Sint32 => zigzag(low_half(bits).into()).into(),
        _ => i64::from(low_half(bits).cast_signed()).into(),
    }
}

/// Writes a `Timestamp` or a `Duration`, which have the same fields.
fn time(descriptor: &MessageDescriptor, message: &[u8], limits: &Limits, out: &mut Vec<u8>) -> Done {
    let fields = Fields::of(message, limits, |number| number <= 2)?;
    let seconds = fields.get(1).varint(limits)?.cast_signed();
    let nanos = low_half(fields.get(2).varint(limits)?).cast_signed();
    // Encode only these fields again, so that prost-reflect does not collect unknown ones.
    let time = prost_types::Duration { seconds, nanos }.encode_to_vec();
    let time = DynamicMessage::decode(descriptor.clone(), &time[..]);
    let time = time.map_err(|error| ValueError::new(error.to_string()))?;
    serde_json::to_writer(out, &time).map_err(|error| ValueError::new(error.to_string()))
}

/// Writes the paths of a `FieldMask` in camel case, separated by commas.
fn field_mask(paths: Occurrences<'_>, limits: &Limits, out: &mut Vec<u8>) -> Done {
    let mut text = String::new();
    paths.items(None, limits, &mut |path| {
        let path = path.string(limits)?;
        let mut words = path.split('_');
        let is_lower_case = |word: &str| word.starts_with(|first: char| first.is_ascii_lowercase());
        if path.contains(|letter: char| letter.is_ascii_uppercase())
            || !words.clone().skip(1).all(is_lower_case)
        {
            return Err(ValueError::new(format!("the path {:?} has no form in camel case", excerpt(path))));
        }
        text.extend((!text.is_empty()).then_some(','));
        text.extend(words.next());
        for word in words {
            text.push_str(&word[..1].to_ascii_uppercase());
            text.push_str(&word[1..]);
        }
        Ok(())
    })?;
    string_within(&text, limits, out)
}
