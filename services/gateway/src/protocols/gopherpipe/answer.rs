//! Writes a call's response as gob.
//!
//! Go's decoder matches fields by exact name, and silently drops unmatched fields. Programs spell `user_id`
//! as `UserID` or `UserId`, so such a field is sent under both names.

mod layout;

use std::collections::BTreeMap;

use bytes::Bytes;
use qmesh_schema::{
    ConvertError, Converter, Part, ValueError,
    types::{Integer, Key, Length, Type, Types},
    writer::{self, BigInteger, Container, MapKey, Member, Scalar, fill_placeholder},
};

use self::layout::{FieldNumbers, Layout, is_byte};
use super::gob::{self, Writer};

type WriteResult = Result<(), ValueError>;
type WriteValue<'f, 'a> = &'f mut dyn FnMut(&mut AnswerWriter<'a>, Place) -> WriteResult;

/// The state of one response.
struct AnswerWriter<'a> {
    field_numbers: &'a BTreeMap<&'a str, Vec<FieldNumbers>>,
    gob: Writer,
}

#[derive(Clone, Copy)]
struct Place {
    position: Position,
    spelling: Spelling,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    /// A struct's field. An option is a pointer here, and gob sends only the pointee.
    Field,
    /// An item of a `[]byte`.
    Byte,
    Other,
}

/// The spelling of field names: styled (`UserID`) or plain (`UserId`). A field with two names is written
/// twice, and its nested fields use only the spelling of the copy that contains them. A response therefore at
/// most doubles in size.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Spelling {
    Both,
    Styled,
    Plain,
}

/// A value whose members are being written.
struct Open<'a> {
    form: Form<'a>,
    spelling: Spelling,
    /// In a struct, the previous field's number plus one. Otherwise, the number of members so far.
    next: usize,
}

#[derive(Clone, Copy)]
enum Form<'a> {
    /// A pointer, of which only the pointee is written.
    Pointer,
    /// A struct with these named fields. An option or a tuple has none.
    Struct(&'a [FieldNumbers]),
    /// A slice, or an array of this length. The count precedes the items, at `count_at`.
    List {
        count_at: usize,
        items: Position,
        array: Option<Length>,
    },
    Map {
        count_at: usize,
        key: Key,
    },
}

/// Encodes a response of type `ty` as a gob stream. `value` is in the converter's mesh codec.
///
/// # Errors
/// The response does not match its type, or exceeds the converter's size limit.
pub(super) fn to_gob(
    types: &Types,
    ty: &Type,
    converter: Converter<'_>,
    value: Bytes,
) -> Result<Bytes, ConvertError> {
    let layout = Layout::new(types, ty);
    let mut out = AnswerWriter { field_numbers: &layout.field_numbers, gob: Writer::default() };
    converter.write(
        Part::Answer,
        value,
        &mut out,
        Place { position: Position::Other, spelling: Spelling::Both },
    )?;
    Ok(gob::encode(&layout.go, layout.ty, &out.gob.0).into())
}

impl<'a> AnswerWriter<'a> {
    fn integer(&mut self, value: BigInteger, range: Integer) {
        match range {
            Integer { bits: 65.., .. } => self.gob.bytes(value.to_string().as_bytes()),
            Integer { signed: true, .. } => self.gob.int(value.low_bits().cast_signed()),
            Integer { .. } => self.gob.uint(value.low_bits()),
        }
    }

    /// Writes a field once for each of its spellings that the enclosing fields allow.
    fn named_field(
        &mut self,
        open: &mut Open<'a>,
        numbers: FieldNumbers,
        ty: &Type,
        value: WriteValue<'_, 'a>,
    ) -> WriteResult {
        let outer = open.spelling;
        let Some(plain) = numbers.plain else { return self.field(open, numbers.styled, ty, value) };
        for (spelling, number) in [(Spelling::Styled, numbers.styled), (Spelling::Plain, plain)] {
            if outer == Spelling::Both || outer == spelling {
                open.spelling = spelling;
                self.field(open, number, ty, value)?;
            }
        }
        open.spelling = outer;
        Ok(())
    }

    /// Writes the struct field `number`. Omits `None` and, as Go does, zero values. `Some(0)` is sent, so
    /// that Go sets its pointer.
    fn field(
        &mut self,
        open: &mut Open<'a>,
        number: usize,
        ty: &Type,
        value: WriteValue<'_, 'a>,
    ) -> WriteResult {
        let (before, next_before) = (self.gob.0.len(), open.next);
        let start = self.gob.field(&mut open.next, number).0.len();
        value(self, Place { position: Position::Field, spelling: open.spelling })?;
        let is_omitted = match self.gob.0[start..] {
            [] => true,
            [0] => !matches!(ty, Type::Optional(_) | Type::Named(_) | Type::Tuple(_)),
            _ => false,
        };
        if is_omitted {
            self.gob.0.truncate(before);
            open.next = next_before;
        }
        Ok(())
    }

    /// Reserves a byte for a count, and returns its position.
    fn reserve_count(&mut self) -> usize {
        self.gob.uint(0);
        self.gob.0.len() - 1
    }
}

impl<'a> writer::Writer for AnswerWriter<'a> {
    type Place = Place;
    type Open = Open<'a>;

    const NEEDS_DECLARED_ORDER: bool = true;

    fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.gob.0
    }

    fn scalar(&mut self, place: Place, value: Scalar<'_>) -> WriteResult {
        match value {
            Scalar::None if place.position == Position::Field => {}
            Scalar::None | Scalar::Unit => self.gob.uint(0),
            Scalar::Bool(value) => self.gob.uint(value.into()),
            Scalar::Integer(value, _) if place.position == Position::Byte => {
                self.gob.0.push(value.low_bits().to_le_bytes()[0]);
            }
            Scalar::Integer(value, range) => self.integer(value, range),
            Scalar::Float(number, _) => self.gob.float(number.into()),
            Scalar::Double(number, _) => self.gob.float(number),
            Scalar::Text(text) | Scalar::Json(text) => self.gob.bytes(text.as_bytes()),
            Scalar::Bytes(bytes) => self.gob.bytes(&bytes),
            Scalar::Constant(variant) => self.gob.bytes(variant.name.as_bytes()),
        }
        Ok(())
    }

    fn open(&mut self, Place { position, spelling }: Place, container: Container<'_>) -> Open<'a> {
        let (mut next, field_numbers) = (0, self.field_numbers);
        let form = match container {
            Container::Some if position == Position::Field => Form::Pointer,
            Container::Some => {
                self.gob.field(&mut next, 0).uint(1);
                Form::Struct(&[])
            }
            Container::List(item, length) => {
                let array = (length.max == Some(length.min)).then_some(length);
                let items = if is_byte(item) && array.is_none() { Position::Byte } else { Position::Other };
                Form::List { count_at: self.reserve_count(), items, array }
            }
            Container::Tuple => Form::Struct(&[]),
            Container::Map(key) => Form::Map { count_at: self.reserve_count(), key },
            Container::Record { name, .. } => Form::Struct(&field_numbers[name]),
            Container::Variant { union, index, variant, .. } => {
                self.gob.field(&mut next, 0).bytes(variant.name.as_bytes());
                Form::Struct(&field_numbers[union][index..=index])
            }
        };
        Open { form, spelling, next }
    }

    fn member(
        &mut self,
        open: &mut Open<'a>,
        member: Member<'_>,
        ty: &Type,
        value: &mut dyn FnMut(&mut Self, Place) -> WriteResult,
    ) -> WriteResult {
        let position = match (open.form, member) {
            (Form::Struct([]), Member::Payload) => return self.field(open, 1, ty, value),
            (Form::Struct(numbers), Member::Payload) => return self.named_field(open, numbers[0], ty, value),
            (Form::Struct(numbers), Member::Field(index, _)) => {
                return self.named_field(open, numbers[index], ty, value);
            }
            (Form::Struct(_), Member::Item(index)) => return self.field(open, index, ty, value),
            // The Go struct has no field for a Protobuf extension.
            (Form::Struct(_), Member::Entry(_)) => return Ok(()),
            (Form::Map { key: Key::Integer(range), .. }, Member::Entry(MapKey::Integer(key))) => {
                self.integer(key, range);
                Position::Other
            }
            (Form::Map { .. }, Member::Entry(MapKey::Text(key))) => {
                self.gob.bytes(key.as_bytes());
                Position::Other
            }
            (Form::List { items, .. }, _) => items,
            (Form::Pointer | Form::Map { .. }, _) => Position::Other,
        };
        open.next += 1;
        value(self, Place { position, spelling: open.spelling })
    }

    fn close(&mut self, Open { form, next: count, .. }: Open<'a>) -> WriteResult {
        match form {
            Form::Pointer => {}
            Form::Struct(_) => self.gob.uint(0),
            Form::List { array: Some(length), .. } if count as u64 != length.min => {
                return Err(ValueError::new(format!("expected {length} items, found {count}")));
            }
            Form::List { count_at, .. } | Form::Map { count_at, .. } => {
                let mut encoded = Writer::default();
                encoded.count(count);
                fill_placeholder(&mut self.gob.0, count_at, |out| out.extend(encoded.0));
            }
        }
        Ok(())
    }
}
