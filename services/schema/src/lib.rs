//! The contracts of qmesh as Protobuf, OpenAPI, GraphQL, TypeScript and Python.
//!
//! A [`Contract`] is a [`Description`](qmesh::description::Description) whose types are resolved. Its
//! [`Converter`] converts values between the formats of external clients and the mesh codec. A [`Lock`]
//! represents the file `contracts.lock`. This crate does no I/O.

mod check;
mod contract;
mod convert;
#[cfg(any(test, feature = "__fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
pub mod graphql;
mod http_rules;
mod json_schema;
mod lock;
mod names;
mod openapi;
mod protobuf;
mod python;
mod transcode;
pub mod types;
mod typescript;

pub use check::{Break, Client, check};
#[doc(hidden)]
pub use contract::signature::Signature;
pub use contract::{Contract, ContractError, Method, RustOnly};
pub use convert::{
    ConvertError, Converter, Form, Format, JsonText, Part, Shallow, ValueError, cbor_to_json,
    message_from_json, message_to_json, untyped_from_exact, untyped_to_exact, writer,
};
pub use graphql::graphql;
pub use http_rules::{HttpRule, HttpRules};
pub use json_schema::json_schema;
pub use lock::{LOCK_FILE_BYTES_MAX, Lock, LockError};
pub use openapi::{openapi, openapi_of};
pub use protobuf::{
    soundness::descriptor_pool,
    text::{ProtoFile, proto, proto_files, proto_files_of},
};
pub use python::python;
pub use transcode::UrlFields;
pub use typescript::typescript;
