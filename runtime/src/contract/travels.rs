//! A compile-time check that a type can be sent between nodes.

use serde::{Serialize, de::DeserializeOwned};

/// A type that can be sent between nodes, because serde can serialize and deserialize it.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be sent between nodes: it lacks serde's `Serialize`, `Deserialize` or both",
    label = "a value of this type is sent between nodes",
    note = "derive both for a type of your own: `#[derive(serde::Serialize, serde::Deserialize)]`",
    note = "for a type from another crate, try that crate's `serde` feature; an error type without these traits can be sent as a `qmesh::Status`"
)]
pub trait Travels: Serialize + DeserializeOwned {}

#[diagnostic::do_not_recommend]
impl<T: Serialize + DeserializeOwned> Travels for T {}

/// Compiles only if `T` can be sent between nodes.
pub const fn travels<T: Travels>() {}
