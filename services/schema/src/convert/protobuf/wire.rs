//! Protobuf's wire format: finds the occurrences of a field without decoding the message.

use std::{borrow::Cow, ops::Range};

use prost::encoding::{
    DecodeContext, WireType, decode_key, decode_varint, encode_key, encode_varint, key_len, skip_field,
};

use crate::convert::{
    error::{Done, ValueError},
    limits::Limits,
    writer::fill_placeholder,
};

/// The work charged for reading the key of one occurrence.
const OCCURRENCE_WORK: usize = 4;
/// The work charged for copying one byte of a message that has several occurrences. It limits the copies to
/// a small multiple of the input.
const MERGED_BYTE_WORK: usize = 32;

/// One occurrence of a field.
#[derive(Clone, Copy)]
pub(in crate::convert) struct Occurrence<'m> {
    pub(in crate::convert) wire_type: WireType,
    /// The value, without its key, its length or the end of its group.
    pub(in crate::convert) bytes: &'m [u8],
}

/// All occurrences of a field.
#[derive(Clone, Copy)]
pub(in crate::convert) enum Occurrences<'m> {
    None,
    One(Occurrence<'m>),
    /// The part of a message from the first to the last occurrence of the field `number`.
    Several {
        span: &'m [u8],
        number: u32,
    },
}

/// The positions of the known fields in a message. Its size depends only on the message's type.
pub(in crate::convert) struct Fields<'m> {
    message: &'m [u8],
    /// Sorted by number.
    found: Vec<Found<'m>>,
}

struct Found<'m> {
    number: u32,
    span: Range<usize>,
    /// The occurrence, if there is only one.
    only: Option<Occurrence<'m>>,
}

// === impl Fields ===

impl<'m> Fields<'m> {
    /// Finds the fields for whose numbers `is_known` holds, and checks that the message is well-formed.
    pub(in crate::convert) fn of(
        message: &'m [u8],
        limits: &Limits,
        is_known: impl Fn(u32) -> bool,
    ) -> Result<Self, ValueError> {
        let (mut found, mut rest) = (Vec::<Found<'m>>::new(), message);
        while !rest.is_empty() {
            let start = message.len() - rest.len();
            let (number, occurrence) = take_field(&mut rest, limits)?;
            let end = message.len() - rest.len();
            match found.binary_search_by_key(&number, |found| found.number) {
                Ok(index) => (found[index].span.end, found[index].only) = (end, None),
                Err(index) if is_known(number) => {
                    found.insert(index, Found { number, span: start..end, only: Some(occurrence) });
                }
                Err(_) => {}
            }
        }
        Ok(Self { message, found })
    }

    /// The numbers of the known fields that occur, in ascending order.
    pub(in crate::convert) fn numbers(&self) -> impl Iterator<Item = u32> {
        self.found.iter().map(|found| found.number)
    }

    pub(in crate::convert) fn get(&self, number: u32) -> Occurrences<'m> {
        self.find(number).map_or(Occurrences::None, |found| self.after(found, 0))
    }

    /// Resolves a `oneof` with these field numbers: the last field wins, with the occurrences that follow the
    /// last occurrence of another field.
    pub(in crate::convert) fn last_of(
        &self,
        numbers: impl Iterator<Item = u32>,
    ) -> Option<(u32, Occurrences<'m>)> {
        let (mut last, mut others_end) = (None::<&Found<'m>>, 0);
        for found in numbers.filter_map(|number| self.find(number)) {
            match last {
                Some(later) if later.span.end > found.span.end => others_end = others_end.max(found.span.end),
                _ => others_end = last.replace(found).map_or(0, |earlier| earlier.span.end),
            }
        }
        last.map(|found| (found.number, self.after(found, others_end)))
    }

    fn find(&self, number: u32) -> Option<&Found<'m>> {
        self.found.binary_search_by_key(&number, |found| found.number).ok().map(|index| &self.found[index])
    }

    /// The occurrences that start at `offset` or later.
    fn after(&self, found: &Found<'m>, offset: usize) -> Occurrences<'m> {
        match found.only {
            Some(only) => Occurrences::One(only),
            None => {
                let span = &self.message[found.span.start.max(offset)..found.span.end];
                Occurrences::Several { span, number: found.number }
            }
        }
    }
}

// === impl Occurrences ===

impl<'m> Occurrences<'m> {
    /// A whole message.
    pub(in crate::convert) const fn of_message(bytes: &'m [u8]) -> Self {
        Self::One(Occurrence { wire_type: WireType::LengthDelimited, bytes })
    }

    pub(in crate::convert) const fn is_empty(self) -> bool {
        matches!(self, Self::None)
    }

    pub(in crate::convert) fn for_each(
        self,
        limits: &Limits,
        each: &mut dyn FnMut(Occurrence<'m>) -> Done,
    ) -> Done {
        match self {
            Self::None => Ok(()),
            Self::One(only) => each(only),
            Self::Several { mut span, number } => {
                while !span.is_empty() {
                    let (found, occurrence) = take_field(&mut span, limits)?;
                    if found == number {
                        each(occurrence)?;
                    }
                }
                Ok(())
            }
        }
    }

    /// Calls `each` for the items of a list. `packed` is the wire type of an item, if items may be packed.
    pub(in crate::convert) fn items(
        self,
        packed: Option<WireType>,
        limits: &Limits,
        each: &mut dyn FnMut(Self) -> Done,
    ) -> Done {
        self.for_each(limits, &mut |occurrence| {
            let (Some(wire_type), WireType::LengthDelimited) = (packed, occurrence.wire_type) else {
                return each(Self::One(occurrence));
            };
            let mut rest = occurrence.bytes;
            while !rest.is_empty() {
                each(Self::One(take_value(0, wire_type, &mut rest)?))?;
            }
            Ok(())
        })
    }

    /// The bytes of the last occurrence, which wins for a scalar. They are empty if the field is absent.
    pub(in crate::convert) fn last(
        self,
        wire_type: WireType,
        limits: &Limits,
    ) -> Result<&'m [u8], ValueError> {
        let mut last = None;
        self.for_each(limits, &mut |occurrence| {
            last = Some(occurrence);
            Ok(())
        })?;
        last.map_or(Ok(&[]), |last| last.expect(wire_type))
    }

    /// The bytes of a message or group. Protobuf merges several occurrences by concatenating them.
    pub(in crate::convert) fn merged(self, limits: &Limits) -> Result<Cow<'m, [u8]>, ValueError> {
        let mut merged = Cow::Borrowed(&[][..]);
        self.for_each(limits, &mut |occurrence| {
            let bytes = match occurrence.wire_type {
                WireType::StartGroup => occurrence.bytes,
                _ => occurrence.expect(WireType::LengthDelimited)?,
            };
            match &mut merged {
                Cow::Borrowed([]) => merged = bytes.into(),
                merged => merged.to_mut().extend_from_slice(bytes),
            }
            Ok(())
        })?;
        if let Cow::Owned(copy) = &merged {
            limits.spend(copy.len().saturating_mul(MERGED_BYTE_WORK))?;
        }
        Ok(merged)
    }

    pub(in crate::convert) fn varint(self, limits: &Limits) -> Result<u64, ValueError> {
        match self.last(WireType::Varint, limits)? {
            [] => Ok(0),
            mut bytes => decode_varint(&mut bytes).map_err(not_protobuf),
        }
    }

    pub(in crate::convert) fn fixed32(self, limits: &Limits) -> Result<u32, ValueError> {
        Ok(self.last(WireType::ThirtyTwoBit, limits)?.try_into().map_or(0, u32::from_le_bytes))
    }

    pub(in crate::convert) fn fixed64(self, limits: &Limits) -> Result<u64, ValueError> {
        Ok(self.last(WireType::SixtyFourBit, limits)?.try_into().map_or(0, u64::from_le_bytes))
    }

    pub(in crate::convert) fn bytes(self, limits: &Limits) -> Result<&'m [u8], ValueError> {
        self.last(WireType::LengthDelimited, limits)
    }

    pub(in crate::convert) fn string(self, limits: &Limits) -> Result<&'m str, ValueError> {
        str::from_utf8(self.bytes(limits)?)
            .map_err(|error| ValueError::new(format!("the string is not UTF-8: {error}")))
    }
}

// === impl Occurrence ===

impl<'m> Occurrence<'m> {
    fn expect(self, wire_type: WireType) -> Result<&'m [u8], ValueError> {
        if self.wire_type == wire_type {
            return Ok(self.bytes);
        }
        Err(ValueError::new(format!(
            "expected the wire type {wire_type:?}, found {:?}: generate the client from the current contract",
            self.wire_type
        )))
    }
}

/// Consumes a key and its value.
fn take_field<'m>(rest: &mut &'m [u8], limits: &Limits) -> Result<(u32, Occurrence<'m>), ValueError> {
    let (number, wire_type) = decode_key(rest).map_err(not_protobuf)?;
    let occurrence = take_value(number, wire_type, rest)?;
    // A group has no length, so all of it was read to find its end.
    limits.spend(
        OCCURRENCE_WORK + if wire_type == WireType::StartGroup { occurrence.bytes.len() } else { 0 },
    )?;
    Ok((number, occurrence))
}

fn take_value<'m>(
    number: u32,
    wire_type: WireType,
    rest: &mut &'m [u8],
) -> Result<Occurrence<'m>, ValueError> {
    let before = *rest;
    skip_field(wire_type, number, rest, DecodeContext::default()).map_err(not_protobuf)?;
    let mut bytes = &before[..before.len() - rest.len()];
    match wire_type {
        WireType::LengthDelimited => _ = decode_varint(&mut bytes).map_err(not_protobuf)?,
        WireType::StartGroup => bytes = &bytes[..bytes.len() - key_len(number)],
        _ => {}
    }
    Ok(Occurrence { wire_type, bytes })
}

/// Starts a length-delimited field, and returns the position to pass to [`end_field`].
pub(in crate::convert) fn begin_field(number: u32, out: &mut Vec<u8>) -> usize {
    encode_key(number, WireType::LengthDelimited, out);
    out.push(0);
    out.len() - 1
}

/// Fills in the length of a field.
pub(in crate::convert) fn end_field(at: usize, out: &mut Vec<u8>) {
    let length = out.len() - at - 1;
    fill_placeholder(out, at, |out| encode_varint(length as u64, out));
}

/// Writes a length-delimited field.
pub(in crate::convert) fn nested(
    number: u32,
    out: &mut Vec<u8>,
    content: impl FnOnce(&mut Vec<u8>) -> Done,
) -> Done {
    let at = begin_field(number, out);
    content(out)?;
    end_field(at, out);
    Ok(())
}

pub(in crate::convert) fn write_bytes(number: u32, bytes: &[u8], out: &mut Vec<u8>) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

/// Writes a number of this wire type, with its key unless the number is part of a packed list.
pub(in crate::convert) fn write_number(
    number: Option<u32>,
    wire_type: WireType,
    bits: u64,
    out: &mut Vec<u8>,
) {
    if let Some(number) = number {
        encode_key(number, wire_type, out);
    }
    match wire_type {
        WireType::ThirtyTwoBit => out.extend_from_slice(&bits.to_le_bytes()[..4]),
        WireType::SixtyFourBit => out.extend_from_slice(&bits.to_le_bytes()),
        _ => encode_varint(bits, out),
    }
}

fn not_protobuf(error: prost::DecodeError) -> ValueError {
    ValueError::new(error.to_string())
}
