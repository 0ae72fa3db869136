//! Serves a mesh's services over gRPC, HTTP with JSON, GraphQL and WebSocket, on one port.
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
//! - `dispatch`: the core that all protocols share: access rules, contracts, calls, status codes and limits
//! - `http`: connections, the router, origin checks, bodies and WebSocket upgrades
//! - `protocols`: one adapter each for gRPC, JSON, GraphQL, browsers, Yjs, HTTP services, [`qtalk`] and GopherPipe
//! - `port`, `gateway`: the open ports, and the builder that opens them
//! - [`import`]: the opposite direction, a service of a gRPC server as an endpoint of the mesh
//! - `args`, `run`: command-line flags, and a ready-made `main` that parses them

#![expect(clippy::result_large_err, reason = "a `Status` is as large as the answer that it replaces")]

#[cfg(feature = "run")]
mod args;
mod dispatch;
#[cfg(any(test, feature = "__fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod gateway;
mod http;
mod port;
mod protocols;
#[cfg(feature = "run")]
mod run;

pub mod import;

pub use qmesh_ingress::{Callers, JwtIssuer};
pub use qmesh_schema::Lock;

pub use crate::{
    dispatch::limits::Limits,
    gateway::Gateway,
    port::{Port, PortAddress, Ports},
    protocols::qtalk,
};
#[cfg(feature = "run")]
pub use run::{run, run_with};

/// Internals that the `qmesh` CLI shares with [`run`]. Not a stable API.
#[cfg(feature = "run")]
#[doc(hidden)]
pub mod __cli {
    pub use crate::args::{GatewayArgs, callers::CallerArgs, parse_address, parse_rules};
}
