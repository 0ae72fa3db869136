//! Tunnels: reach ordinary TCP and Unix socket servers through a name in the mesh.
//!
//! An [`Exposure`] publishes a server under a name. A [`Forwarding`] opens a local port to that name, on any
//! node:
//!
//! ```no_run
//! use qmesh::prelude::*;
//! use qmesh_services::tunnel::{Exposure, Forwarding};
//!
//! # async fn run(identity: Identity) -> Result<(), Box<dyn std::error::Error>> {
//! // Beside the database:
//! let db = Exposure::of("tcp://127.0.0.1:5432".parse()?).server("db");
//! let host = Node::builder("db-host").identity(identity.clone()).serve(db).start().await?;
//!
//! // Where the database is needed:
//! let app = Node::builder("app").identity(identity).start().await?;
//! let port = Forwarding::to("db").listen(&app, &"tcp://127.0.0.1:5432".parse()?).await?;
//! println!("the database is at {}", port.address());
//! # Ok(())
//! # }
//! ```
//!
//! A tunnel is a service with the contract [`Tunnel`], so rules, the directory, health, draining, `qmesh top`
//! and `qmesh why` treat it like any other service.

mod exposer;
mod exposers;
mod forwarder;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod ledger;
mod postgres;
mod proxy_header;
mod relay;
mod socket;
mod socks;
mod takeover;

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use qmesh::{Code, Context, ErrorCode, Receiver};
use serde::{Deserialize, Serialize};

pub use self::{
    exposer::Exposure,
    forwarder::{Forwarder, Forwarding, Protocol},
    ledger::{Connection, Connections, End},
    socket::Stream,
    takeover::Takeover,
};

/// How long open connections may take to finish when their node shuts down gracefully. [`Forwarder::close`]
/// waits at most this long. For an exposer, set [`Config::drain_timeout`](qmesh::Config::drain_timeout) to
/// this value. Connections that are still open are then reset.
pub const DRAIN_MAX: Duration = Duration::from_secs(10 * 60);

/// Connects callers to an ordinary server that does not use qmesh.
#[qmesh::service(name = "tunnel.Tunnel", advice = "`qmesh forward` reaches an exposed server")]
pub trait Tunnel {
    /// Connects to the server. The argument stream carries bytes to the server, and the returned stream
    /// carries bytes from it. Completing a stream corresponds to a FIN in that direction, and aborting it to
    /// a reset.
    async fn connect(
        &self,
        cx: &Context,
        origin: Origin,
        sent: Receiver<Bytes>,
    ) -> Result<Receiver<Bytes>, ConnectError>;

    /// Returns the open connections, the most recently closed ones, and counts by close reason.
    #[idempotent]
    async fn connections(&self) -> Connections;
}

/// The origin of a connection, as reported by the node that accepted it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The address of the client. None if it came by a Unix socket.
    pub client: Option<SocketAddr>,
    /// The address to which the client connected.
    pub server: Option<SocketAddr>,
}

/// An error from connecting to the server. Another instance of the tunnel may succeed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ConnectError {
    /// The server does not accept connections.
    #[error("the server cannot be reached: {0}")]
    Unreachable(String),
    /// The tunnel has reached its connection limit.
    #[error("the tunnel has {0} connections, which is its limit")]
    Full(usize),
}

impl ErrorCode for ConnectError {
    fn code(&self) -> Code {
        match self {
            Self::Unreachable(_) => Code::Unavailable,
            Self::Full(_) => Code::ResourceExhausted,
        }
    }
}
