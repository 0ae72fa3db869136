//! A Unix socket for programs outside of the mesh.

use std::{io, path::Path};

use tokio::net::UnixStream;

use crate::stream::unix::{ListeningSocket, listen};

/// How many connections may wait to be accepted.
const WAITING: usize = 256;

/// A Unix socket for processes of our own user. Dropping it removes its file.
#[derive(Debug)]
pub struct UnixPort(ListeningSocket);

impl UnixPort {
    /// Listens on `path`. A socket that a dead process has left there is replaced.
    ///
    /// # Errors
    /// A living process listens there, or the system refuses the path.
    pub fn bind(path: &Path) -> io::Result<Self> {
        listen(path, WAITING).map(Self)
    }

    /// The next connection.
    ///
    /// # Errors
    /// The system could not accept it.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn accept(&self) -> io::Result<UnixStream> {
        Ok(self.0.listener.accept().await?.0)
    }
}
