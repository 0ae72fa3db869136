//! The compiler diagnostic for a field whose type has no description.

use schemars::JsonSchema;

/// A type that is allowed in a field under `#[derive(Describe)]`.
#[diagnostic::on_unimplemented(
    message = "`Describe` cannot describe `{Self}`",
    label = "this type has no description",
    note = "for a type of your own, add `#[derive(qmesh::Describe)]`",
    note = "for a type of `uuid`, `chrono` or `rust_decimal`, turn on the feature of qmesh that has the crate's name",
    note = "for any other type, say how serde writes the field: `#[schemars(with = \"String\")]`"
)]
pub trait Describable {}

#[diagnostic::do_not_recommend]
impl<T: JsonSchema + ?Sized> Describable for T {}

/// Compiles if the type has a description.
pub const fn describable<T: Describable + ?Sized>() {}
