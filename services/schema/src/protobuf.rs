//! Contracts as Protobuf: how each type is laid out in a message.
//!
//! A list becomes a `repeated` field, a map a `map` field, and an option an `optional` field. Inside these
//! and in a `oneof`, Protobuf allows only a single value, so a nested list, map or option is wrapped in a
//! message with one field.

pub(crate) mod comments;
pub(crate) mod descriptors;
pub(crate) mod soundness;
pub(crate) mod text;

use crate::types::{Integer, Shape, Type, Types};

/// The field number in a message that wraps one value.
pub(crate) const WRAPPED: u32 = 1;
/// The field numbers in a map entry.
pub(crate) const MAP_KEY: u32 = 1;
pub(crate) const MAP_VALUE: u32 = 2;
/// The field numbers in the request of a method that takes parameters and a stream.
pub(crate) const ARGUMENTS: u32 = 1;
pub(crate) const ITEM: u32 = 2;

/// Whether a type can be a request or response message as it is. Other types are wrapped in a message.
pub(crate) fn is_message(ty: &Type, types: &Types) -> bool {
    matches!(types.shape(ty), Some(Shape::Record(_) | Shape::Union(..))) || *ty == Type::Unit
}

/// Whether a list of the type is packed.
pub(crate) fn is_packed(ty: &Type, types: &Types) -> bool {
    matches!(ty, Type::Bool | Type::Float | Type::Double | Type::Integer(Integer { bits: ..=64, .. }))
        || matches!(types.shape(ty), Some(Shape::Enum(_)))
}
