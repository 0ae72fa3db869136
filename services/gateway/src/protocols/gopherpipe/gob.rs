//! Go's `encoding/gob`: type definitions and decoding errors.
//!
//! A stream is a sequence of length-prefixed messages. The first messages define types, and the last contains
//! one value. The sender chooses the type ids.

mod decoder;
mod encoder;
mod reader;

use std::{collections::BTreeMap, fmt};

use qmesh_schema::ValueError;

pub(super) use self::{
    decoder::{Decoder, Fields, Stream},
    encoder::{Writer, encode},
};

/// Maximum nesting of gob values. A deeper value gets an Error frame.
const GOB_DEPTH_MAX: usize = 100;
/// Maximum size of all type definitions in one gob stream. Beyond it, the caller gets an Error frame.
const GOB_DEFINITIONS_BYTES_MAX: usize = 64 << 10;

/// A type's id within one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TypeId(pub(super) i64);

/// A gob type. Gob has no pointers and no numeric widths.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum GoType {
    Bool,
    Int,
    Uint,
    Float,
    Bytes,
    String,
    Complex,
    Interface,
    Array {
        item: TypeId,
        length: i64,
    },
    Slice {
        item: TypeId,
    },
    Map {
        key: TypeId,
        value: TypeId,
    },
    Struct {
        name: String,
        fields: Vec<GoField>,
    },
    /// A type that encodes itself, such as `time.Time`.
    Opaque {
        name: String,
    },
}

/// A field of a struct.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GoField {
    pub(super) name: String,
    pub(super) ty: TypeId,
}

/// The types that one stream defines.
#[derive(Debug, Default)]
pub(super) struct GoTypes(BTreeMap<TypeId, GoType>);

/// The input is invalid gob, or exceeds a limit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum GobError {
    #[error("the gob ends too early")]
    Truncated,
    #[error("the gob has trailing bytes after its value")]
    TrailingBytes,
    #[error("this is not gob: {0}")]
    Malformed(&'static str),
    #[error("the gob uses the type {0}, and does not define it; use a new gob.Encoder for each value")]
    Undefined(i64),
    #[error("the types of the gob take more than {GOB_DEFINITIONS_BYTES_MAX} bytes")]
    TooManyTypes,
    #[error("values are nested more than {GOB_DEPTH_MAX} levels deep")]
    TooDeep,
    #[error("a string is not UTF-8; only []byte can have other bytes")]
    NotUtf8,
    #[error("an interface value is not supported; give the value its concrete type")]
    Interface,
}

// === impl TypeId ===

impl TypeId {
    pub(super) const BOOL: Self = Self(1);
    pub(super) const INT: Self = Self(2);
    pub(super) const UINT: Self = Self(3);
    pub(super) const FLOAT: Self = Self(4);
    pub(super) const BYTES: Self = Self(5);
    pub(super) const STRING: Self = Self(6);
    const COMPLEX: Self = Self(7);
    const INTERFACE: Self = Self(8);
    /// Go reserves all lower ids.
    pub(super) const FIRST_FREE: Self = Self(64);
}

// === impl GoTypes ===

impl GoTypes {
    /// Looks up a type.
    ///
    /// # Errors
    /// The type is neither built in nor defined.
    pub(super) fn get(&self, id: TypeId) -> Result<&GoType, GobError> {
        Ok(match id {
            TypeId::BOOL => &GoType::Bool,
            TypeId::INT => &GoType::Int,
            TypeId::UINT => &GoType::Uint,
            TypeId::FLOAT => &GoType::Float,
            TypeId::BYTES => &GoType::Bytes,
            TypeId::STRING => &GoType::String,
            TypeId::COMPLEX => &GoType::Complex,
            TypeId::INTERFACE => &GoType::Interface,
            _ => self.0.get(&id).ok_or(GobError::Undefined(id.0))?,
        })
    }

    pub(super) fn define(&mut self, id: TypeId, ty: GoType) {
        self.0.insert(id, ty);
    }
}

// === impl GoType, GoField, GobError ===

/// Describes the type for error messages.
impl fmt::Display for GoType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Bool => "a bool",
            Self::Int => "an int",
            Self::Uint => "a uint",
            Self::Float => "a float",
            Self::Bytes => "a []byte",
            Self::String => "a string",
            Self::Complex => "a complex number",
            Self::Interface => "an interface value",
            Self::Array { .. } => "an array",
            Self::Slice { .. } => "a slice",
            Self::Map { .. } => "a map",
            Self::Struct { .. } => "a struct",
            Self::Opaque { name } => return write!(f, "a value that encodes itself ({name:.60})"),
        })
    }
}

impl GoField {
    pub(super) fn new(name: impl Into<String>, ty: TypeId) -> Self {
        Self { name: name.into(), ty }
    }
}

impl From<GobError> for ValueError {
    fn from(error: GobError) -> Self {
        Self::new(error.to_string())
    }
}

#[cfg(test)]
mod tests;
