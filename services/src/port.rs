//! An open port of a listener for a foreign protocol.

use std::net::SocketAddr;

use tokio_util::task::AbortOnDropHandle;

/// An open port. Dropping it closes the port and all its connections; so does the end of its node.
#[derive(Debug)]
#[must_use = "the port is closed when this is dropped"]
pub struct Port {
    pub(crate) address: SocketAddr,
    pub(crate) _accepting: AbortOnDropHandle<()>,
}

impl Port {
    /// The address, with the port that the system has chosen.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }
}
