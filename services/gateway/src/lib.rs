//! The services of a mesh for gRPC, HTTP with JSON, GraphQL and browsers, on one port.
//!
//! ```no_run
//! use qmesh::Rules;
//! use qmesh_gateway::{Callers, Gateway};
//!
//! # async fn open(node: qmesh::Node) -> Result<(), Box<dyn std::error::Error>> {
//! let callers = Callers::new().tokens("billing 5f1c0e7a9b3d4e2f8a6c")?;
//! let rules = Rules::new().allow(["client/billing"], ["shop.Cart/*"])?;
//! let port = Gateway::new(callers).authorize_by(rules).listen(&node, "127.0.0.1:8080".parse()?).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Modules, in reading order
//! - `gateway`, `limits`: the settings, and how a port opens
//! - `port`, `connection`, `certificate`: connections, from their first byte to the drain of the node
//! - `origins`, `router`: which requests are let in, and which way in serves them
//! - `catalog`: the contracts of the services in the directory; `built_in`: advice on qmesh's own ones
//! - `shared`, `access`, `call`, `metadata`, `status`: what all ways in share: names, rules, calls and their failures
//! - `positional`, `value_types`: methods and arguments as Go names them, and the types of the parts of a value
//! - `body`, `websocket`, `cbor`: bodies of HTTP, upgrades, and values in CBOR
//! - `counters`, `quota`: what is counted, and how callers share the memory of sessions
//! - [`import`]: the other direction, a service of a gRPC server as an endpoint of the mesh
//! - `args`, `run`: the flags of a gateway, and a program that has them
//! - `json`: HTTP with JSON
//! - `grpc`: gRPC, gRPC-Web and Connect
//! - `socket`, `files`: WebSocket with binary frames for browsers, and the files of their pages
//! - `graphql`: GraphQL, with live queries
//! - [`qtalk`]: listeners for qtalk peers
//! - `gopherpipe`: the port for GopherPipe, with Go's gob

#![expect(clippy::result_large_err, reason = "a `Status` is as large as the answer that it replaces")]

mod access;
#[cfg(feature = "run")]
mod args;
mod asked;
mod body;
mod built_in;
mod call;
mod catalog;
mod cbor;
mod certificate;
mod connection;
mod counters;
mod files;
#[cfg(any(test, feature = "__fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod gateway;
mod gopherpipe;
mod graphql;
mod grpc;
mod json;
mod limits;
mod metadata;
mod origins;
mod port;
mod positional;
mod quota;
mod router;
#[cfg(feature = "run")]
mod run;
mod shared;
mod socket;
mod status;
mod value_types;
mod websocket;

pub mod import;
pub mod qtalk;

pub use qmesh_schema::Lock;
pub use qmesh_services::outside::Callers;

pub use crate::{
    gateway::Gateway,
    limits::Limits,
    port::{Port, PortAddress, Ports},
};
#[cfg(feature = "run")]
pub use run::{run, run_with};

/// What the command line `qmesh` shares with [`run`]. Not for use by hand: it changes without notice.
#[cfg(feature = "run")]
#[doc(hidden)]
pub mod __cli {
    pub use crate::args::{CallerArgs, GatewayArgs, parse_address};
}
