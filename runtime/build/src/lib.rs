//! Generates qmesh contracts from `.proto` files in a build script, without `protoc`.
//!
//! ```no_run
//! // build.rs
//! fn main() -> Result<(), qmesh_build::BuildError> {
//!     qmesh_build::Protos::new("proto").file("library/v1/catalog.proto").write("library")
//! }
//! ```
//!
//! `qmesh::include_protos!("library");` then declares a module for each package. The module has the messages,
//! and for each service the trait, the server and the client that `#[qmesh::service]` generates.

mod comments;
mod error;
mod files;
mod modules;
mod protos;
mod receivers;
mod services;

pub use error::BuildError;
pub use protos::Protos;
