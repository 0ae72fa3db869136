//! The socket at which workers attach, and the lock that lets one process be their node.

use std::{
    fs::{self, File, TryLockError},
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use futures_util::{StreamExt as _, stream::BoxStream};
use qmesh::files::{self, Access};
use qmesh_ingress::accept;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};

/// How long a claim waits for a node that is shutting down.
const CLAIM_WAIT_MAX: Duration = Duration::from_secs(60);
/// The interval at which it checks.
const CLAIM_INTERVAL: Duration = Duration::from_millis(10);
/// The longest path of a Unix socket on macOS. Linux allows four bytes more.
#[cfg(unix)]
const SOCKET_PATH_BYTES_MAX: usize = 103;

/// The two directions of a worker's connection.
pub(crate) type Connection = (Box<dyn AsyncRead + Send + Unpin>, Box<dyn AsyncWrite + Send + Unpin>);

/// How a worker reaches its node. It is printed as JSON.
#[derive(Clone, Serialize, Deserialize)]
pub struct Endpoint {
    #[serde(flatten)]
    address: Address,
    token: String,
    pid: u32,
    /// A digest of the node's settings.
    settings: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Address {
    #[cfg(unix)]
    Unix(PathBuf),
    Tcp(SocketAddr),
}

/// The result of [`Port::claim`].
#[derive(Debug)]
pub enum Claim {
    /// Another process is the node.
    Running(Endpoint),
    /// This process must become the node.
    Vacant(Port),
}

/// A bound socket, for a [`Host`](crate::Host).
#[derive(Debug)]
pub struct Port {
    pub(crate) endpoint: Endpoint,
    pub(crate) listener: Listener,
    pub(crate) lock: File,
}

#[derive(Debug)]
pub(crate) enum Listener {
    #[cfg(unix)]
    Unix(std::os::unix::net::UnixListener),
    Tcp(TcpListener),
}

/// The error of [`Port::claim`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PortError {
    /// The node's directory or the socket cannot be used.
    #[error("cannot open the socket for workers in {}: {source}", folder.display())]
    Io {
        /// The node's directory.
        folder: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// Another process is the node, but takes no workers.
    #[error("the node in {} has not finished its shutdown within a minute; end its process", .0.display())]
    Stuck(PathBuf),
}

impl Port {
    /// Finds the node whose directory is `folder`, or binds its socket. This blocks while that node shuts down. A Unix
    /// socket is used where possible, unless `prefers_tcp` is set. `settings` are for [`Endpoint::has_settings`].
    ///
    /// # Errors
    /// [`PortError`].
    pub fn claim(folder: &Path, prefers_tcp: bool, settings: &str) -> Result<Claim, PortError> {
        let claimed = Self::try_claim(folder, prefers_tcp, settings);
        let claimed = claimed.map_err(|source| PortError::Io { folder: folder.to_owned(), source })?;
        claimed.ok_or_else(|| PortError::Stuck(folder.to_owned()))
    }

    fn try_claim(folder: &Path, prefers_tcp: bool, settings: &str) -> io::Result<Option<Claim>> {
        files::create_dir_all(folder, Access::Default)?;
        let (folder, mut waited) = (&std::path::absolute(folder)?, Duration::ZERO);
        let lock = files::open_or_create(&folder.join("host.lock"), Access::Default)?;
        let file = folder.join("host.json");
        while waited < CLAIM_WAIT_MAX {
            match lock.try_lock() {
                Ok(()) => {
                    let (listener, address) = Listener::bind(folder, prefers_tcp)?;
                    let token = format!("{:032x}", rand::random::<u128>());
                    let endpoint =
                        Endpoint { address, token, pid: std::process::id(), settings: digest(settings) };
                    files::write_unsynced(&file, serde_json::to_vec(&endpoint)?, Access::Private)?;
                    return Ok(Some(Claim::Vacant(Self { endpoint, listener, lock })));
                }
                Err(TryLockError::WouldBlock) => {}
                Err(TryLockError::Error(error)) => return Err(error),
            }
            if let Some(endpoint) = Endpoint::read(&file)?.filter(Endpoint::accepts) {
                // A successor may have bound the same path meanwhile.
                if Endpoint::read(&file)?.is_some_and(|again| again.token == endpoint.token) {
                    return Ok(Some(Claim::Running(endpoint)));
                }
            }
            thread::sleep(CLAIM_INTERVAL);
            waited += CLAIM_INTERVAL;
        }
        Ok(None)
    }

    /// The line for the worker that has started this process.
    #[must_use]
    pub const fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }
}

fn digest(settings: &str) -> String {
    format!("{:016x}", xxhash_rust::xxh3::xxh3_64(settings.as_bytes()))
}

impl Endpoint {
    /// Whether the node has claimed its port with these settings.
    #[must_use]
    pub fn has_settings(&self, settings: &str) -> bool {
        self.settings == digest(settings)
    }

    /// `None` while the node has not written the file.
    fn read(file: &Path) -> io::Result<Option<Self>> {
        match fs::read(file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => Ok(serde_json::from_slice(&read?).ok()),
        }
    }

    fn accepts(&self) -> bool {
        match &self.address {
            #[cfg(unix)]
            Address::Unix(path) => std::os::unix::net::UnixStream::connect(path).is_ok(),
            Address::Tcp(address) => TcpStream::connect(address).is_ok(),
        }
    }

    pub(crate) fn token(&self) -> &str {
        &self.token
    }
}

impl Listener {
    fn bind(folder: &Path, prefers_tcp: bool) -> io::Result<(Self, Address)> {
        // Remove the file first, so that no worker sends the old token to the new socket.
        for stale in ["host.json", "host.sock"] {
            fs::remove_file(folder.join(stale))
                .or_else(|it| if it.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(it) })?;
        }
        #[cfg(unix)]
        {
            let path = folder.join("host.sock");
            // Some file systems have no sockets.
            if !prefers_tcp
                && path.to_str().is_some_and(|path| path.len() <= SOCKET_PATH_BYTES_MAX)
                && let Ok(listener) = std::os::unix::net::UnixListener::bind(&path)
            {
                return Ok((Self::Unix(listener), Address::Unix(path)));
            }
        }
        #[cfg(not(unix))]
        let _has_only_tcp = prefers_tcp;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = Address::Tcp(listener.local_addr()?);
        Ok((Self::Tcp(listener), address))
    }

    pub(crate) fn connections(self) -> io::Result<BoxStream<'static, Connection>> {
        match self {
            #[cfg(unix)]
            Self::Unix(listener) => {
                listener.set_nonblocking(true)?;
                let listener = tokio::net::UnixListener::from_std(listener)?;
                let warn = |error: io::Error| tracing::warn!(target: "qmesh::host", %error, "cannot accept a worker");
                let accepted = accept::with_backoff(
                    futures_util::stream::poll_fn(move |cx| listener.poll_accept(cx).map(Some)),
                    warn,
                );
                Ok(accepted.map(|(stream, _)| boxed(stream.into_split())).boxed())
            }
            Self::Tcp(listener) => {
                listener.set_nonblocking(true)?;
                let accepted =
                    accept::tcp(tokio::net::TcpListener::from_std(listener)?).map(|(stream, _)| {
                        // This fails only if the connection is already gone.
                        let _gone = stream.set_nodelay(true);
                        boxed(stream.into_split())
                    });
                Ok(accepted.boxed())
            }
        }
    }
}

fn boxed(
    halves: (impl AsyncRead + Send + Unpin + 'static, impl AsyncWrite + Send + Unpin + 'static),
) -> Connection {
    (Box::new(halves.0), Box::new(halves.1))
}

impl std::fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Endpoint").field("address", &self.address).finish_non_exhaustive()
    }
}
