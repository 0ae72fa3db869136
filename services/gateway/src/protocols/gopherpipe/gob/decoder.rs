//! Decodes a gob stream: its types up front, and its value incrementally.
//!
//! No value tree is built, and no byte is read more than a few times. Memory use is independent of the
//! value's size, and time is linear in it.

use super::{
    GOB_DEFINITIONS_BYTES_MAX, GOB_DEPTH_MAX, GoField, GoType, GoTypes, GobError, TypeId, reader::Reader,
};

/// A stream whose type definitions have been read.
pub(in crate::protocols::gopherpipe) struct Stream<'a> {
    pub(in crate::protocols::gopherpipe) types: GoTypes,
    /// The type of the value.
    pub(in crate::protocols::gopherpipe) ty: TypeId,
    pub(super) value: Reader<'a>,
    has_trailing_bytes: bool,
}

/// Reads the value of a stream.
pub(in crate::protocols::gopherpipe) struct Decoder<'a> {
    pub(in crate::protocols::gopherpipe) types: &'a GoTypes,
    pub(in crate::protocols::gopherpipe) reader: Reader<'a>,
    depth: usize,
    has_trailing_bytes: bool,
}

/// A struct that is being read.
pub(in crate::protocols::gopherpipe) struct Fields<'a> {
    all: &'a [GoField],
    /// The previous field's number plus one, initially 0.
    next: usize,
}

// === impl Stream ===

impl<'a> Stream<'a> {
    /// Reads everything before the value.
    pub(in crate::protocols::gopherpipe) fn open(bytes: &'a [u8]) -> Result<Self, GobError> {
        let (mut rest, mut types) = (Reader(bytes), GoTypes::default());
        loop {
            let mut message = Reader(rest.bytes()?);
            let id = message.int()?;
            if id >= 0 {
                let ty = TypeId(id);
                // A non-struct value is encoded as the only field of a struct.
                if !matches!(types.get(ty)?, GoType::Struct { .. }) && message.uint()? != 0 {
                    return Err(GobError::Malformed("a non-struct value lacks its leading zero"));
                }
                return Ok(Self { types, ty, value: message, has_trailing_bytes: !rest.0.is_empty() });
            }
            if bytes.len() - rest.0.len() > GOB_DEFINITIONS_BYTES_MAX {
                return Err(GobError::TooManyTypes);
            }
            let id = TypeId(id.saturating_neg());
            if types.get(id).is_ok() {
                return Err(GobError::Malformed("a type is defined twice"));
            }
            types.define(id, definition(message)?);
        }
    }

    pub(in crate::protocols::gopherpipe) const fn decoder(&self) -> Decoder<'_> {
        Decoder {
            types: &self.types,
            reader: self.value,
            depth: 0,
            has_trailing_bytes: self.has_trailing_bytes,
        }
    }
}

/// Reads a type definition. This is Go's `wireType`: a struct with one field for each kind of type, of which
/// exactly one is sent.
fn definition(mut message: Reader<'_>) -> Result<GoType, GobError> {
    /// Field counts of the definitions of an array, a slice, a struct, a map, and the three self-encoding
    /// kinds.
    const FIELD_COUNTS: [usize; 7] = [3, 2, 2, 3, 1, 1, 1];
    const NOT_ONE_TYPE: GobError = GobError::Malformed("a definition does not have exactly one type");
    let kind = message.field(&mut 0, FIELD_COUNTS.len())?.ok_or(NOT_ONE_TYPE)?;
    let (mut name, mut fields, mut numbers, mut next) = (String::new(), Vec::new(), [0; 2], 0);
    while let Some(field) = message.field(&mut next, FIELD_COUNTS[kind])? {
        match (kind, field) {
            (_, 0) => name = name_and_id(&mut message)?.name,
            (2, _) => {
                fields =
                    (0..message.count()?).map(|_| name_and_id(&mut message)).collect::<Result<_, _>>()?;
            }
            _ => numbers[field - 1] = message.int()?,
        }
    }
    if message.0 != [0] {
        return Err(NOT_ONE_TYPE);
    }
    Ok(match kind {
        0 => GoType::Array { item: TypeId(numbers[0]), length: numbers[1] },
        1 => GoType::Slice { item: TypeId(numbers[0]) },
        2 => GoType::Struct { name, fields },
        3 => GoType::Map { key: TypeId(numbers[0]), value: TypeId(numbers[1]) },
        _ => GoType::Opaque { name },
    })
}

/// Reads a name and a type id. Gob uses this pair both for a struct's field and at the start of each type
/// definition.
fn name_and_id(message: &mut Reader<'_>) -> Result<GoField, GobError> {
    let (mut read, mut next) = (GoField::new("", TypeId(0)), 0);
    while let Some(field) = message.field(&mut next, 2)? {
        match field {
            0 => message.text()?.clone_into(&mut read.name),
            _ => read.ty = TypeId(message.int()?),
        }
    }
    if read.ty == TypeId(0) { Err(GobError::Malformed("a type has no id")) } else { Ok(read) }
}

// === impl Decoder ===

impl<'a> Decoder<'a> {
    /// Enters a nested value. Pair with [`leave`](Self::leave).
    pub(in crate::protocols::gopherpipe) const fn enter(&mut self) -> Result<(), GobError> {
        self.depth += 1;
        if self.depth > GOB_DEPTH_MAX { Err(GobError::TooDeep) } else { Ok(()) }
    }

    pub(in crate::protocols::gopherpipe) const fn leave(&mut self) {
        self.depth -= 1;
    }

    /// The number of items of an array, a slice or a map.
    pub(in crate::protocols::gopherpipe) fn count(&mut self, ty: &GoType) -> Result<usize, GobError> {
        let count = self.reader.count()?;
        match ty {
            GoType::Array { length, .. } if usize::try_from(*length) != Ok(count) => {
                Err(GobError::Malformed("an array does not have the length of its type"))
            }
            _ => Ok(count),
        }
    }

    /// Skips to the field `wanted`, and returns whether it is present. Gob omits fields with a zero value.
    pub(in crate::protocols::gopherpipe) fn seek(
        &mut self,
        fields: &mut Fields<'a>,
        wanted: usize,
    ) -> Result<bool, GobError> {
        loop {
            let (mut ahead, mut next) = (self.reader, fields.next);
            let found = ahead.field(&mut next, fields.all.len())?;
            let Some(found) = found.filter(|found| *found <= wanted) else { return Ok(false) };
            (self.reader, fields.next) = (ahead, next);
            if found == wanted {
                return Ok(true);
            }
            self.skip(fields.all[found].ty)?;
        }
    }

    /// Skips the rest of a struct.
    pub(in crate::protocols::gopherpipe) fn end(&mut self, mut fields: Fields<'a>) -> Result<(), GobError> {
        self.seek(&mut fields, usize::MAX)?;
        self.reader.uint().map(drop)
    }

    pub(in crate::protocols::gopherpipe) fn skip(&mut self, id: TypeId) -> Result<(), GobError> {
        self.enter()?;
        let ty = self.types.get(id)?;
        match ty {
            GoType::Bool | GoType::Int | GoType::Uint | GoType::Float => self.reader.uint().map(drop),
            GoType::Complex => self.reader.uint().and_then(|_| self.reader.uint()).map(drop),
            GoType::Bytes | GoType::String | GoType::Opaque { .. } => self.reader.bytes().map(drop),
            GoType::Interface => Err(GobError::Interface),
            GoType::Array { item, .. } | GoType::Slice { item } => {
                (0..self.count(ty)?).try_for_each(|_| self.skip(*item))
            }
            GoType::Map { key, value } => {
                (0..self.count(ty)?).try_for_each(|_| self.skip(*key).and_then(|()| self.skip(*value)))
            }
            GoType::Struct { fields, .. } => self.end(Fields::new(fields)),
        }?;
        self.leave();
        Ok(())
    }

    /// Checks that the value was the end of the stream.
    pub(in crate::protocols::gopherpipe) const fn finish(&self) -> Result<(), GobError> {
        if self.reader.0.is_empty() && !self.has_trailing_bytes {
            Ok(())
        } else {
            Err(GobError::TrailingBytes)
        }
    }
}

// === impl Fields ===

impl<'a> Fields<'a> {
    pub(in crate::protocols::gopherpipe) const fn new(all: &'a [GoField]) -> Self {
        Self { all, next: 0 }
    }
}
