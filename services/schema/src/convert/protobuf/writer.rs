//! Writes a message according to a Rust contract's types.

use prost::encoding::WireType;

use super::{
    value::{self, Numbers},
    wire::{begin_field, end_field, nested, write_bytes, write_number},
};
use crate::{
    convert::{
        document::json::JsonText,
        error::Done,
        walk::Content,
        writer::{Container, MapKey, Member, Scalar, Writer},
    },
    protobuf::{MAP_KEY, MAP_VALUE, WRAPPED, is_message, is_packed},
    types::{Type, Types},
};

/// A [`Writer`] for Protobuf.
pub(in crate::convert) struct MessageWriter<'a> {
    pub(in crate::convert) types: &'a Types,
    pub(in crate::convert) bytes: Vec<u8>,
}

/// The position of a value.
#[derive(Clone, Copy)]
pub(in crate::convert) enum Place {
    /// A field that may have any number of occurrences.
    Field(u32),
    /// A field with exactly one occurrence. An option, list or map is wrapped in a message.
    Single(u32),
    /// No key precedes the value: it is the whole message, or an item of a packed list.
    Bare,
}

/// A container that is being written.
pub(in crate::convert) struct Open {
    /// The position of the length of the container's own message, if it is nested in a field.
    length_at: Option<usize>,
    /// The number of the field that holds the items, the entries or the payload.
    number: u32,
    is_packed: bool,
    /// The position of the length of a packed list, once the list has an item.
    packed_length_at: Option<usize>,
}

// === impl Place ===

impl Place {
    /// The place of `content` in its message. `envelope` is the number of the field that holds it, if it is
    /// wrapped.
    pub(in crate::convert) fn of(types: &Types, content: Content<'_>, envelope: Option<u32>) -> Self {
        match (envelope, content) {
            (Some(number), _) => Self::Single(number),
            (None, Content::Value(ty)) if !is_message(ty, types) => Self::Field(WRAPPED),
            (None, _) => Self::Bare,
        }
    }

    const fn number(self) -> Option<u32> {
        match self {
            Self::Field(number) | Self::Single(number) => Some(number),
            Self::Bare => None,
        }
    }
}

// === impl MessageWriter ===

impl Writer for MessageWriter<'_> {
    type Place = Place;
    type Open = Open;

    fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    fn scalar(&mut self, place: Place, value: Scalar<'_>) -> Done {
        let (number, out) = (place.number(), &mut self.bytes);
        let mut delimited =
            |bytes: &[u8]| number.into_iter().for_each(|number| write_bytes(number, bytes, out));
        match value {
            Scalar::None if matches!(place, Place::Field(_)) => {}
            Scalar::None | Scalar::Unit => delimited(&[]),
            Scalar::Integer(value, range) if range.bits > 64 => delimited(value.to_string().as_bytes()),
            Scalar::Text(text) => delimited(text.as_bytes()),
            Scalar::Bytes(bytes) => delimited(&bytes),
            Scalar::Bool(value) => write_number(number, WireType::Varint, value.into(), out),
            Scalar::Integer(value, _) => write_number(number, WireType::Varint, value.low_bits(), out),
            Scalar::Constant(variant) => write_number(number, WireType::Varint, variant.number.into(), out),
            Scalar::Float(value, _) => {
                write_number(number, WireType::ThirtyTwoBit, value.to_bits().into(), out)
            }
            Scalar::Double(value, _) => write_number(number, WireType::SixtyFourBit, value.to_bits(), out),
            Scalar::Json(json) => {
                let json = JsonText::parse(json.as_bytes())?;
                nested(number.unwrap_or(WRAPPED), out, |out| {
                    value::from_document(json, Numbers::Exact, 0, out)
                })?;
            }
        }
        Ok(())
    }

    fn open(&mut self, place: Place, container: Container<'_>) -> Open {
        let (message, number) = match (container, place) {
            (Container::Some | Container::List(..) | Container::Map(_), Place::Field(number)) => {
                (None, number)
            }
            (Container::Variant { variant, .. }, _) => (place.number(), variant.number),
            _ => (place.number(), WRAPPED),
        };
        let length_at = message.map(|number| begin_field(number, &mut self.bytes));
        if matches!(container, Container::Variant { variant, .. } if variant.payload.is_none()) {
            write_bytes(number, &[], &mut self.bytes);
        }
        let is_packed = matches!(container, Container::List(item, _) if is_packed(item, self.types));
        // The items of a tuple are fields, numbered by their position.
        let number = if matches!(container, Container::Tuple) { 0 } else { number };
        Open { length_at, number, is_packed, packed_length_at: None }
    }

    fn member(
        &mut self,
        open: &mut Open,
        member: Member<'_>,
        _: &Type,
        value: &mut dyn FnMut(&mut Self, Place) -> Done,
    ) -> Done {
        match member {
            Member::Field(_, field) => value(self, Place::Field(field.number)),
            Member::Item(index) if open.number == 0 => {
                value(self, Place::Field(u32::try_from(index + 1).expect("a contract has few tuple items")))
            }
            Member::Item(_) if open.is_packed => {
                open.packed_length_at.get_or_insert_with(|| begin_field(open.number, &mut self.bytes));
                value(self, Place::Bare)
            }
            Member::Item(_) | Member::Payload => value(self, Place::Single(open.number)),
            Member::Entry(key) => {
                let out = &mut self.bytes;
                let length_at = begin_field(open.number, out);
                match key {
                    MapKey::Text(key) => write_bytes(MAP_KEY, key.as_bytes(), out),
                    MapKey::Integer(key) => {
                        write_number(Some(MAP_KEY), WireType::Varint, key.low_bits(), out)
                    }
                }
                value(self, Place::Single(MAP_VALUE))?;
                end_field(length_at, &mut self.bytes);
                Ok(())
            }
        }
    }

    fn close(&mut self, open: Open) -> Done {
        for length_at in [open.packed_length_at, open.length_at].into_iter().flatten() {
            end_field(length_at, &mut self.bytes);
        }
        Ok(())
    }
}
