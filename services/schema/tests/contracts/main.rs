//! Contracts as a gateway and the command line use them: types, conversions, Protobuf, the lock
//! file, OpenAPI, and the check of changes.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod changes;
mod descriptions;
mod from_proto;
mod json;
mod lock_file;
mod openapi;
mod packages;
mod proto_json;
mod protobuf;
mod python;
mod remotes;
mod round_trips;
pub mod typescript;
mod workers;
mod zoo;
