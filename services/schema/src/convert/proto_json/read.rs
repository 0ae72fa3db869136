//! Converts a message from Protobuf's JSON mapping to its binary form. The input may also be CBOR.

use std::{borrow::Cow, sync::LazyLock};

use data_encoding::{BASE64_NOPAD, Encoding};
use prost::{
    Message as _,
    encoding::{WireType, encode_key},
};
use prost_reflect::{DynamicMessage, EnumDescriptor, Kind as FieldKind, MessageDescriptor, OneofDescriptor};
use serde::de::value::{Error, StrDeserializer};

use super::{ENCODED_KEY, Form, PAYLOAD, Slot, TYPE_KEY, TYPE_URL, VALUE_KEY, WellKnown, payload_type};
use crate::{
    convert::{
        document::{Document, FLOAT_LIMIT, Kind, Token},
        error::{Done, ValueError, excerpt, given_twice, missing, misspelled, names},
        integer::{BigInteger, out_of_range},
        limits::Limits,
        protobuf::{
            value::{self, Numbers},
            wire::{begin_field, end_field, nested, write_bytes, write_number},
        },
    },
    types::Integer,
};

/// A decoder for both base64 alphabets, without padding.
static ANY_BASE64: LazyLock<Encoding> = LazyLock::new(|| {
    let mut specification = BASE64_NOPAD.specification();
    specification.check_trailing_bits = false;
    (specification.translate.from, specification.translate.to) = ("-_".to_owned(), "+/".to_owned());
    specification.encoding().expect("the alphabets differ only in these characters")
});

/// The settings of one conversion.
#[derive(Clone, Copy)]
pub(in crate::convert) struct MessageReader<'a> {
    pub(in crate::convert) limits: &'a Limits,
    pub(in crate::convert) unknown_fields: UnknownFields,
    /// Whether null also stands for empty bytes or an empty collection, as Go writes them.
    pub(in crate::convert) nil_is_empty: bool,
}

/// The treatment of keys that a message does not declare. A key that differs from a field only in case or
/// separators is always rejected.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::convert) enum UnknownFields {
    Ignored,
    /// Rejected in the outermost message, whose fields are a method's parameters.
    RejectedInParameters,
    Rejected,
}

/// A member of the input, and the field that it sets.
struct Given<D> {
    key: String,
    slot: Slot,
    oneof: Option<OneofDescriptor>,
    value: D,
}

impl MessageReader<'_> {
    /// Writes the fields of a message.
    pub(in crate::convert) fn message<'d, D: Document<'d>>(
        self,
        descriptor: &MessageDescriptor,
        input: D,
        out: &mut Vec<u8>,
    ) -> Done {
        self.limits.nested(|| match WellKnown::of(descriptor) {
            None => self.fields(descriptor, input, None, out),
            Some(known) => self.well_known(descriptor, known, input, out),
        })?;
        self.limits.check_size(out)
    }

    /// Like [`message`](Self::message), for the message under the key `value`.
    pub(in crate::convert) fn wrapped_message<'d, D: Document<'d>>(
        self,
        descriptor: &MessageDescriptor,
        input: D,
        out: &mut Vec<u8>,
    ) -> Done {
        self.only_keys(&[VALUE_KEY], input)?;
        self.under_value_key(descriptor, input, out)
    }

    /// Checks the keys of an object that is not a message.
    fn only_keys<'d>(self, keys: &[&str], input: impl Document<'d>) -> Done {
        input.members(Kind::Object, self.limits, &mut |key, _| {
            if keys.contains(&key)
                || self.may_ignore(input, misspelled(key, keys.iter().copied()).as_slice())?
            {
                Ok(())
            } else {
                Err(ValueError::unknown_field(key, keys))
            }
        })
    }

    /// Whether an unknown key of `input` may be ignored. `meant` holds the names of the field that the key
    /// resembles, if there is one.
    fn may_ignore<'d>(self, input: impl Document<'d>, meant: &[&str]) -> Result<bool, ValueError> {
        Ok(self.unknown_fields == UnknownFields::Ignored
            && (meant.is_empty() || input.has_any_key(meant, self.limits)?))
    }

    fn under_value_key<'d, D: Document<'d>>(
        self,
        descriptor: &MessageDescriptor,
        input: D,
        out: &mut Vec<u8>,
    ) -> Done {
        let value = input.member(VALUE_KEY, self.limits)?.ok_or_else(|| missing(VALUE_KEY))?;
        self.inner().message(descriptor, value, out).map_err(|error| error.within(VALUE_KEY))
    }

    /// The settings for nested messages.
    fn inner(self) -> Self {
        match self.unknown_fields {
            UnknownFields::RejectedInParameters => Self { unknown_fields: UnknownFields::Ignored, ..self },
            UnknownFields::Ignored | UnknownFields::Rejected => self,
        }
    }

    /// Writes the members of an object in the order of their field numbers. `skipped` is a key to ignore.
    fn fields<'d, D: Document<'d>>(
        self,
        descriptor: &MessageDescriptor,
        input: D,
        skipped: Option<&str>,
        out: &mut Vec<u8>,
    ) -> Done {
        let mut all = Vec::<Given<D>>::new();
        input.members(Kind::Object, self.limits, &mut |key, value| {
            let field = descriptor.get_field_by_json_name(key).or_else(|| descriptor.get_field_by_name(key));
            let (slot, oneof) = match field {
                Some(field) => (Slot::from(&field), field.containing_oneof()),
                None if let Some(extension) = descriptor.get_extension_by_json_name(key) => {
                    (Slot::from(&extension), None)
                }
                None if skipped == Some(key) => return Ok(()),
                None => return self.check_unknown_field(descriptor, input, key),
            };
            if value.kind() == Kind::Null && !takes_null(&slot) {
                return Ok(());
            }
            let Err(index) = all.binary_search_by_key(&slot.number, |given| given.slot.number) else {
                return Err(given_twice(key));
            };
            if let Some(other) = oneof.as_ref().and_then(|_| all.iter().find(|given| given.oneof == oneof)) {
                let problem = format!("{} is also given, and only one of the two may be set", other.key);
                return Err(ValueError::new(problem).within(key));
            }
            all.insert(index, Given { key: key.to_owned(), slot, oneof, value });
            Ok(())
        })?;
        let mut write = |given: &Given<D>| self.inner().field(&given.slot, given.value, out);
        all.iter().try_for_each(|given| write(given).map_err(|error| error.within(&given.key)))
    }

    fn check_unknown_field<'d>(
        self,
        descriptor: &MessageDescriptor,
        input: impl Document<'d>,
        key: &str,
    ) -> Done {
        self.limits.spend(descriptor.fields().len())?;
        let fields: Vec<_> = descriptor.fields().collect();
        let spellings = || fields.iter().map(|field| [field.json_name(), field.name()]);
        let meant = misspelled(key, spellings().flatten())
            .and_then(|name| spellings().find(|both| both.contains(&name)));
        if self.may_ignore(input, meant.as_slice().as_flattened())? {
            return Ok(());
        }
        Err(ValueError::unknown_field(key, fields.iter().map(|field| field.json_name())))
    }

    fn field<'d, D: Document<'d>>(self, slot: &Slot, input: D, out: &mut Vec<u8>) -> Done {
        if let Some([key_slot, value_slot]) = slot.entry() {
            return input.members(Kind::Object, self.limits, &mut |key, value| {
                nested(slot.number, out, |out| {
                    map_key(&key_slot, key, out)?;
                    self.single(&value_slot, value, out).map_err(|error| error.within(key))
                })
            });
        }
        let Form::List { is_packed } = slot.form else { return self.single(slot, input, out) };
        let (mut count, mut length_at) = (0, None);
        input.members(Kind::Array, self.limits, &mut |_, item| {
            count += 1;
            if is_packed {
                length_at.get_or_insert_with(|| begin_field(slot.number, out));
            }
            self.single(slot, item, out).map_err(|error| error.at(count - 1))
        })?;
        length_at.into_iter().for_each(|at| end_field(at, out));
        Ok(())
    }

    /// Writes one value of a field. A zero is omitted unless the field tracks presence or is repeated.
    fn single<'d, D: Document<'d>>(self, slot: &Slot, input: D, out: &mut Vec<u8>) -> Done {
        let is_implicit = slot.form == Form::Implicit;
        let bytes = match (&slot.kind, slot.wire_type()) {
            (FieldKind::Message(message), _) if slot.is_group => {
                encode_key(slot.number, WireType::StartGroup, out);
                self.message(message, input, out)?;
                encode_key(slot.number, WireType::EndGroup, out);
                return Ok(());
            }
            (FieldKind::Message(message), _) => {
                return nested(slot.number, out, |out| self.message(message, input, out));
            }
            (_, Some(wire_type)) => {
                let bits = number(slot, input)?;
                let key = (slot.form != Form::List { is_packed: true }).then_some(slot.number);
                if bits != 0 || !is_implicit {
                    write_number(key, wire_type, bits, out);
                }
                return self.limits.check_size(out);
            }
            (FieldKind::String, None) => match input.text()? {
                Cow::Borrowed(text) => text.as_bytes().into(),
                Cow::Owned(text) => text.into_bytes().into(),
            },
            (_, None) => self.bytes(input)?,
        };
        if !bytes.is_empty() || !is_implicit {
            write_bytes(slot.number, &bytes, out);
        }
        self.limits.check_size(out)
    }

    fn bytes<'d>(self, input: impl Document<'d>) -> Result<Cow<'d, [u8]>, ValueError> {
        let decoded = match input.token()? {
            Token::Bytes(bytes) => return Ok(bytes.into()),
            Token::Null if self.nil_is_empty => Some(Vec::new()),
            Token::Text(text) => ANY_BASE64.decode(text.trim_end_matches('=').as_bytes()).ok(),
            _ => None,
        };
        decoded.map(Cow::Owned).ok_or_else(|| input.expected("a string in base64"))
    }

    fn well_known<'d, D: Document<'d>>(
        self,
        descriptor: &MessageDescriptor,
        known: WellKnown,
        input: D,
        out: &mut Vec<u8>,
    ) -> Done {
        match (known, input.kind()) {
            (WellKnown::Any | WellKnown::Struct | WellKnown::ListValue, Kind::Null) if self.nil_is_empty => {
                Ok(())
            }
            (WellKnown::Any, _) => self.any(descriptor, input, out),
            (WellKnown::Empty, _) => {
                Self { unknown_fields: UnknownFields::Rejected, ..self }.fields(descriptor, input, None, out)
            }
            (WellKnown::FieldMask, _) => field_mask(&input.text()?, out),
            (WellKnown::Struct, Kind::Object) | (WellKnown::ListValue, Kind::Array) => {
                value::members_from_document(input, Numbers::Doubles, 0, out)
            }
            (WellKnown::Struct, _) => Err(input.expected("an object")),
            (WellKnown::ListValue, _) => Err(input.expected("an array")),
            (WellKnown::Time, _) => {
                let text = input.text()?;
                let time =
                    DynamicMessage::deserialize(descriptor.clone(), StrDeserializer::<Error>::new(&text));
                let invalid = |why: Error| input.expected(format_args!("a {} ({why})", descriptor.name()));
                time.map(|time| out.extend(time.encode_to_vec())).map_err(invalid)
            }
            (WellKnown::Value, _) => value::from_document(input, Numbers::Doubles, 0, out),
            (WellKnown::Wrapper(slot), _) => self.field(&slot, input, out),
        }
    }

    fn any<'d, D: Document<'d>>(self, descriptor: &MessageDescriptor, input: D, out: &mut Vec<u8>) -> Done {
        let Some(type_url) = input.member(TYPE_KEY, self.limits)? else {
            // An empty object is an empty `Any`.
            return input.for_each(&mut |_, _| Err(missing(TYPE_KEY)));
        };
        let type_url = type_url.text().map_err(|error| error.within(TYPE_KEY))?;
        write_bytes(TYPE_URL, type_url.as_bytes(), out);
        if let Some(encoded) = input.member(ENCODED_KEY, self.limits)? {
            Self { unknown_fields: UnknownFields::Rejected, ..self }
                .only_keys(&[TYPE_KEY, ENCODED_KEY], input)?;
            write_bytes(PAYLOAD, &self.bytes(encoded).map_err(|error| error.within(ENCODED_KEY))?, out);
            return Ok(());
        }
        let payload = payload_type(descriptor, &type_url).ok_or_else(|| {
            let name = excerpt(type_url.rsplit('/').next().unwrap_or_default());
            let problem = format!(
                "the contract has no message {name:?}; write a URL such as type.googleapis.com/PACKAGE.NAME, \
                 or give the encoded message as base64 in `{ENCODED_KEY}`"
            );
            ValueError::new(problem).within(TYPE_KEY)
        })?;
        nested(PAYLOAD, out, |out| match WellKnown::of(&payload) {
            Some(WellKnown::Empty) => Ok(()),
            Some(_) => {
                self.inner().only_keys(&[TYPE_KEY, VALUE_KEY], input)?;
                self.under_value_key(&payload, input, out)
            }
            None => self.inner().fields(&payload, input, Some(TYPE_KEY), out),
        })
    }
}

/// Whether null is a value of the field, rather than its absence.
fn takes_null(slot: &Slot) -> bool {
    let is_value = slot.kind.as_message().is_some_and(|it| it.full_name() == "google.protobuf.Value");
    matches!(slot.form, Form::Implicit | Form::Explicit) && (is_value || slot.is_null_value())
}

/// Reads a Boolean, an enum or a number, and returns its bits on the wire.
fn number<'d>(slot: &Slot, input: impl Document<'d>) -> Result<u64, ValueError> {
    let token = input.token()?;
    match (&slot.kind, &token) {
        (FieldKind::Bool, Token::Bool(value)) => Ok((*value).into()),
        (FieldKind::Bool, _) => Err(input.expected("true or false")),
        (FieldKind::Float | FieldKind::Double, _) => float(slot.kind == FieldKind::Float, token)
            .ok_or_else(|| input.expected("a number in the field's range")),
        (FieldKind::Enum(_), Token::Null) if slot.is_null_value() => Ok(0),
        (FieldKind::Enum(enumeration), Token::Text(name)) => match enumeration.get_value_by_name(name) {
            Some(value) => Ok(i64::from(value.number()).cast_unsigned()),
            None => Err(ValueError::unknown_variant(name, value_names(enumeration))),
        },
        (FieldKind::Enum(enumeration), _) => integer(&slot.kind, token.integer())
            .map_err(|_range| input.expected(format_args!("one of {}", names(value_names(enumeration))))),
        (kind, Token::Text(digits)) => {
            integer(kind, quoted_integer(digits)).map_err(|range| out_of_range(range, input.found()))
        }
        (kind, _) => integer(kind, token.integer()).map_err(|range| out_of_range(range, input.found())),
    }
}

fn value_names(enumeration: &EnumDescriptor) -> impl Iterator<Item = String> {
    enumeration.values().map(|value| value.name().to_owned())
}

/// Reads an integer in a string, which may have any form of a number, such as `1e3`.
fn quoted_integer(text: &str) -> Option<BigInteger> {
    let as_float = || text.parse::<f64>().ok().and_then(|_| BigInteger::from_json(text));
    text.parse::<i128>().ok().map(BigInteger::from).or_else(as_float)
}

/// Returns an integer's bits on the wire. The error is the valid range.
fn integer(kind: &FieldKind, value: Option<BigInteger>) -> Result<u64, Integer> {
    let range = match kind {
        FieldKind::Int64 | FieldKind::Sint64 | FieldKind::Sfixed64 => Integer::of(64, true),
        FieldKind::Uint64 | FieldKind::Fixed64 => Integer::of(64, false),
        FieldKind::Uint32 | FieldKind::Fixed32 => Integer::of(32, false),
        _ => Integer::of(32, true),
    };
    let bits = value.filter(|value| value.is_within(range)).ok_or(range)?.low_bits();
    let is_zigzag = matches!(kind, FieldKind::Sint32 | FieldKind::Sint64);
    Ok(if is_zigzag { (bits << 1) ^ (bits.cast_signed() >> 63).cast_unsigned() } else { bits })
}

/// Returns a float's bits. It may be written as a string, also with the name of a value that is not finite.
fn float(is_single: bool, token: Token<'_>) -> Option<u64> {
    let text = match token {
        Token::Text(text) => text,
        Token::Double(number) if !number.is_finite() => number.to_string().into(),
        token => token.digits()?,
    };
    let number = text.parse::<f64>().ok()?;
    let is_named = !text.contains(|character: char| character.is_ascii_digit());
    if !is_named && number.abs() > if is_single { FLOAT_LIMIT } else { f64::MAX } {
        return None;
    }
    Some(if is_single { text.parse::<f32>().ok()?.to_bits().into() } else { number.to_bits() })
}

fn map_key(slot: &Slot, key: &str, out: &mut Vec<u8>) -> Done {
    let Some(wire_type) = slot.wire_type() else {
        write_bytes(slot.number, key.as_bytes(), out);
        return Ok(());
    };
    let found = || format!("the key {:?}", excerpt(key));
    let bits = match (&slot.kind, key.parse::<bool>()) {
        (FieldKind::Bool, Ok(key)) => key.into(),
        (FieldKind::Bool, Err(_)) => {
            return Err(ValueError::new(format!("expected true or false, found {}", found())));
        }
        (kind, _) => integer(kind, quoted_integer(key)).map_err(|range| out_of_range(range, found()))?,
    };
    write_number(Some(slot.number), wire_type, bits, out);
    Ok(())
}

/// Writes the paths of a `FieldMask`, which JSON spells in camel case and separates by commas.
fn field_mask(text: &str, out: &mut Vec<u8>) -> Done {
    for path in text.split(',').filter(|path| !path.is_empty()) {
        if path.contains('_') {
            let problem =
                format!("write the paths of a field mask in camel case, not as {:?}", excerpt(path));
            return Err(ValueError::new(problem));
        }
        nested(1, out, |out| {
            for byte in path.bytes() {
                out.extend(byte.is_ascii_uppercase().then_some(b'_'));
                out.push(byte.to_ascii_lowercase());
            }
            Ok(())
        })?;
    }
    Ok(())
}
