//! The node's side of the packages for Python and Node.js, which `qmesh host` runs.
//!
//! The processes of such a program are *workers*. They attach to a [`Port`] of their node, whose [`Host`] serves their
//! services and entities in the mesh, and makes their calls. `docs/protocol/workers.md` specifies the protocol.
//!
//! # Modules, in reading order
//! - `log`: a worker's log records
//! - `pack`, `frame`: the protocol's encoding. Pure
//! - `definition`: the description and the contract of a service that a worker offers. Pure
//! - `worker`: one connection, with its open calls and streams
//! - `pool`: chooses among the workers of a service
//! - `catalog`, `calls`: a worker's calls into the mesh
//! - `handler`, `services`: the calls that workers serve, and the lifetime of their services
//! - `messages`: mailboxes and topics
//! - `members`, `operations`, `session`, `port`, `host`: attaching and leaving

mod calls;
mod catalog;
mod definition;
mod frame;
#[cfg(any(test, feature = "__fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod handler;
mod host;
mod log;
mod members;
mod messages;
mod operations;
mod pack;
mod pool;
mod port;
mod services;
mod session;
mod worker;

pub use host::Host;
pub use port::{Claim, Endpoint, Port, PortError};
