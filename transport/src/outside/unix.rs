//! A Unix socket for external clients.

use std::{io, path::Path};

use tokio::net::UnixStream;

use crate::stream::unix::{ListeningSocket, listen};

/// Maximum number of connections waiting to be accepted.
const BACKLOG: usize = 256;

/// A listening Unix socket for processes of the same user. Dropping it removes its file.
#[derive(Debug)]
pub struct UnixPort(ListeningSocket);

impl UnixPort {
    /// Listens on `path`, replacing a stale socket left by a dead process.
    ///
    /// # Errors
    /// Another process is listening on the path, or the OS rejects the path.
    pub fn bind(path: &Path) -> io::Result<Self> {
        listen(path, BACKLOG).map(Self)
    }

    /// Accepts the next connection.
    ///
    /// # Errors
    /// The OS failed to accept the connection.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn accept(&self) -> io::Result<UnixStream> {
        Ok(self.0.listener.accept().await?.0)
    }
}
