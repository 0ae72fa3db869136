//! Contracts as Protobuf: where each type stands in a message.
//!
//! A field of a list is `repeated`, a field of a map is a `map`, and a field of an option is
//! `optional`. Inside of these and in a `oneof`, Protobuf has room for a single value only. There a
//! list, a map or an option is a message around one field.

pub(crate) mod comments;
pub(crate) mod descriptors;
pub(crate) mod soundness;
pub(crate) mod text;

use crate::types::{Integer, Shape, Type, Types};

/// The field of a message that wraps one value.
pub(crate) const WRAPPED: u32 = 1;
/// The fields of an entry of a map.
pub(crate) const MAP_KEY: u32 = 1;
pub(crate) const MAP_VALUE: u32 = 2;
/// The fields of the request of a method that takes parameters and a stream.
pub(crate) const ARGUMENTS: u32 = 1;
pub(crate) const ITEM: u32 = 2;

/// Whether a type is its own request or response. Another type is wrapped in one.
pub(crate) fn is_message(ty: &Type, types: &Types) -> bool {
    matches!(types.shape(ty), Some(Shape::Record(_) | Shape::Union(..))) || *ty == Type::Unit
}

/// Whether a list of the type is packed.
pub(crate) fn is_packed(ty: &Type, types: &Types) -> bool {
    matches!(ty, Type::Bool | Type::Float | Type::Double | Type::Integer(Integer { bits: ..=64, .. }))
        || matches!(types.shape(ty), Some(Shape::Enum(_)))
}
