//! The interface of an output format, for formats that this crate does not have.
//!
//! [`Converter::write`](crate::Converter::write) checks a value against its type, and passes each part of
//! the value to a [`Writer`].

use std::borrow::Cow;

use super::error::ValueError;
pub use super::integer::BigInteger;
use crate::types::{Field, Integer, Key, Length, Tagging, Type, Variant};

/// Writes one value in one format.
///
/// The variants of an untagged enum are tried in order. After a failed attempt, the caller truncates the
/// [buffer](Self::buffer), so a writer must keep all other state in [`Place`](Self::Place) and
/// [`Open`](Self::Open).
pub trait Writer {
    /// The position of a value, such as the number of its field.
    type Place: Copy;
    /// The state of a container whose members are being written.
    type Open;

    /// Whether the writer needs the fields of a record in the order of their declaration. Otherwise, it gets
    /// them in the order of the input.
    const NEEDS_DECLARED_ORDER: bool = false;

    /// Returns the output.
    fn buffer(&mut self) -> &mut Vec<u8>;

    /// Writes a value that has no members.
    ///
    /// # Errors
    /// The format cannot represent the value.
    fn scalar(&mut self, place: Self::Place, value: Scalar<'_>) -> Result<(), ValueError>;

    /// Returns the minimum size of a string or byte string in this format, if it can be several times the
    /// size of the value, or else 0. A value that would exceed the size limit is then never written.
    fn expanded_bytes(&self, _value: &Scalar<'_>) -> usize {
        0
    }

    /// Starts a container.
    fn open(&mut self, place: Self::Place, container: Container<'_>) -> Self::Open;

    /// Adds a member of type `ty`. Each call of `value` writes the member's value at the given place.
    ///
    /// # Errors
    /// The error of `value`.
    #[expect(clippy::type_complexity, reason = "an alias would hide the callback's arguments")]
    fn member(
        &mut self,
        open: &mut Self::Open,
        member: Member<'_>,
        ty: &Type,
        value: &mut dyn FnMut(&mut Self, Self::Place) -> Result<(), ValueError>,
    ) -> Result<(), ValueError>;

    /// Finishes a container.
    ///
    /// # Errors
    /// The format cannot represent the container.
    fn close(&mut self, open: Self::Open) -> Result<(), ValueError>;
}

/// A value that has no members.
#[derive(Clone, Debug)]
pub enum Scalar<'a> {
    /// An absent option.
    None,
    /// The value of [`Type::Unit`].
    Unit,
    /// `true` or `false`.
    Bool(bool),
    /// An integer and its type.
    Integer(BigInteger, Integer),
    /// A 32-bit float, and its JSON if the input had a particular spelling.
    Float(f32, Option<Cow<'a, str>>),
    /// A 64-bit float, and its JSON if the input had a particular spelling.
    Double(f64, Option<Cow<'a, str>>),
    /// A string.
    Text(Cow<'a, str>),
    /// A byte string.
    Bytes(Cow<'a, [u8]>),
    /// A variant of an enum whose variants have no payloads.
    Constant(&'a Variant),
    /// The JSON of a value that has no type.
    Json(Cow<'a, str>),
}

/// A value that has members.
#[derive(Clone, Copy, Debug)]
pub enum Container<'a> {
    /// A present option. Its member is a [`Member::Payload`].
    Some,
    /// A list with this item type. Its members are [`Member::Item`]s.
    List(&'a Type, Length),
    /// A tuple. Its members are [`Member::Item`]s.
    Tuple,
    /// A map. Its members are [`Member::Entry`]s.
    Map(Key),
    /// A record. Its members are [`Member::Field`]s, and a [`Member::Entry`] for each Protobuf extension.
    Record {
        /// The name of the type. It is empty for the parameters of a method.
        name: &'a str,
        /// The tag's key and the variant's name, if the record is an internally tagged variant.
        tag: Option<(&'a str, &'a str)>,
    },
    /// A variant of a union. If it has a payload, its member is a [`Member::Payload`].
    Variant {
        /// The name of the union.
        union: &'a str,
        /// The union's representation in JSON.
        tagging: &'a Tagging,
        /// The position of the variant in the union.
        index: usize,
        /// The variant.
        variant: &'a Variant,
    },
}

/// The role of a value in its container.
#[derive(Clone, Copy, Debug)]
pub enum Member<'a> {
    /// The item at this index.
    Item(usize),
    /// The value of this key.
    Entry(MapKey<'a>),
    /// A field, and its position in the record.
    Field(usize, &'a Field),
    /// The content of an option or a variant.
    Payload,
}

/// The key of a map entry.
#[derive(Clone, Copy, Debug)]
pub enum MapKey<'a> {
    /// A string.
    Text(&'a str),
    /// An integer of at most 64 bits.
    Integer(BigInteger),
}

/// Replaces the one-byte placeholder at `at` with the output of `write`. Formats use this for a length that
/// precedes its content.
pub fn fill_placeholder(out: &mut Vec<u8>, at: usize, write: impl FnOnce(&mut Vec<u8>)) {
    let end = out.len();
    write(out);
    if out.len() == end + 1 {
        out.swap_remove(at);
    } else {
        let header = out.split_off(end);
        drop(out.splice(at..=at, header));
    }
}
