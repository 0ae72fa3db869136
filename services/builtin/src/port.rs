//! An open port of a listener for a foreign protocol.

use std::net::SocketAddr;

use tokio_util::task::AbortOnDropHandle;

/// An open port. Dropping it, or stopping its node, closes the port and all its connections.
#[derive(Debug)]
#[must_use = "the port is closed when this is dropped"]
pub struct Port {
    pub(crate) address: SocketAddr,
    pub(crate) _accepting: AbortOnDropHandle<()>,
}

impl Port {
    /// Returns the bound address, including a port number chosen by the OS.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }
}
