//! The plain connections at both ends of a tunnel, by TCP or a Unix socket, and their listeners.

use std::{
    io::{self, ErrorKind},
    net::Shutdown,
    time::Duration,
};

use bytes::{BufMut as _, Bytes, BytesMut};
use qmesh::Address;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::Interest,
    net::{TcpListener, TcpStream},
};
#[cfg(unix)]
use {
    std::os::unix::fs::FileTypeExt as _,
    tokio::net::{UnixListener, UnixStream},
};

use crate::tunnel::Origin;

/// Idle time before the first TCP keepalive probe.
const KEEPALIVE: Duration = Duration::from_secs(60);
/// The interval between keepalive probes, and the maximum number of unanswered probes.
const KEEPALIVE_PROBES: (Duration, u32) = (Duration::from_secs(15), 4);
/// Maximum bytes per read. Including its frame, a chunk stays below the size of a [large
/// item](qmesh::Receiver).
const READ_BYTES_MAX: usize = 64 * 1024 - 64;
/// The buffer size of the first read, and the minimum for any read.
const READ_BYTES_MIN: usize = 4 * 1024;
/// Maximum unsent bytes that the OS buffers per connection. By default it would hold megabytes for each peer
/// that does not read.
#[cfg(any(target_os = "android", target_os = "linux"))]
const UNSENT_BYTES_MAX: u32 = 128 * 1024;

/// A connection. It is reset when it is dropped, unless it was [finished](Self::finish).
#[derive(Debug)]
pub(super) struct Socket {
    /// `None` only while the socket is being consumed.
    stream: Option<Stream>,
}

/// A plain connection.
#[derive(Debug)]
pub enum Stream {
    /// By TCP.
    Tcp(TcpStream),
    /// By a Unix socket.
    #[cfg(unix)]
    Unix(UnixStream),
}

/// The read buffer. It grows while reads fill it, and stays small for an idle connection.
#[derive(Debug)]
pub(super) struct ReadBuffer {
    bytes: BytesMut,
    /// The buffer size for the next read.
    read_size: usize,
}

/// Accepts connections.
#[derive(Debug)]
pub(super) enum Listener {
    Tcp(TcpListener),
    #[cfg(unix)]
    Unix(UnixListener, SocketFile),
}

/// The file of a Unix socket. It is removed with its listener.
#[cfg(unix)]
#[derive(Debug)]
pub(super) struct SocketFile(std::path::PathBuf);

/// Runs the same code on a TCP or Unix stream.
macro_rules! on_either {
    ($stream:expr, $name:ident => $does:expr) => {
        match $stream {
            Stream::Tcp($name) => $does,
            #[cfg(unix)]
            Stream::Unix($name) => $does,
        }
    };
}

/// The socket of a client, and where the client comes from.
pub(super) struct AcceptedSocket {
    pub(super) socket: Socket,
    pub(super) origin: Origin,
}

/// Checks that this is a TCP or Unix socket address.
///
/// # Errors
/// The address uses a transport that only mesh nodes support.
pub(super) fn check(address: &Address) -> io::Result<()> {
    match address {
        Address::Tcp { .. } => Ok(()),
        #[cfg(unix)]
        Address::Unix(_) => Ok(()),
        other => {
            let what =
                format!("{other} is not a TCP or Unix socket address: write tcp://HOST:PORT or unix:///PATH");
            Err(io::Error::new(ErrorKind::InvalidInput, what))
        }
    }
}

impl Socket {
    /// Connects to a server.
    pub(super) async fn connect(address: &Address) -> io::Result<Self> {
        check(address)?;
        match address {
            #[cfg(unix)]
            Address::Unix(path) => Ok(Self::new(Stream::Unix(UnixStream::connect(path).await?))),
            _ => {
                Self::tcp(TcpStream::connect(address.host_and_port().ok_or(ErrorKind::InvalidInput)?).await?)
            }
        }
    }

    fn tcp(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let (interval, retries) = KEEPALIVE_PROBES;
        let keepalive =
            TcpKeepalive::new().with_time(KEEPALIVE).with_interval(interval).with_retries(retries);
        SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
        #[cfg(any(target_os = "android", target_os = "linux"))]
        SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
        Ok(Self::new(Stream::Tcp(stream)))
    }

    const fn new(stream: Stream) -> Self {
        Self { stream: Some(stream) }
    }

    const fn stream(&self) -> &Stream {
        self.stream.as_ref().expect("only `into_stream` takes the stream")
    }

    pub(super) fn into_stream(mut self) -> Stream {
        self.stream.take().expect("only `into_stream` takes the stream")
    }

    /// Reads the available bytes. Returns `None` at EOF.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn read(&self, buffer: &mut ReadBuffer) -> io::Result<Option<Bytes>> {
        loop {
            on_either!(self.stream(), stream => stream.readable().await)?;
            let read_size = buffer.reserve_for_read();
            let mut bytes = (&mut buffer.bytes).limit(read_size);
            // A short read does not show that the socket is empty, because a read also stops at urgent data.
            match on_either!(self.stream(), stream => stream.try_read_buf(&mut bytes)) {
                Ok(0) => return Ok(None),
                Ok(_) => return Ok(Some(buffer.take(read_size))),
                Err(error) if is_transient(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Appends the available bytes to `bytes`.
    ///
    /// # Errors
    /// The connection is broken or has reached EOF.
    pub(super) async fn read_more(&self, buffer: &mut ReadBuffer, bytes: &mut BytesMut) -> io::Result<()> {
        let more = self.read(buffer).await?.ok_or(ErrorKind::UnexpectedEof)?;
        bytes.extend_from_slice(&more);
        Ok(())
    }

    /// Writes all these bytes.
    pub(super) async fn write_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match on_either!(self.stream(), stream => stream.try_write(bytes)) {
                Ok(written) => bytes = &bytes[written..],
                Err(error) if is_transient(&error) => {
                    on_either!(self.stream(), stream => stream.writable().await)?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Shuts down the write side. The other end reads the remaining data, then EOF.
    pub(super) fn end_writing(&self) -> io::Result<()> {
        on_either!(self.stream(), stream => SockRef::from(stream).shutdown(Shutdown::Write))
    }

    /// Resolves when the other end has reset the connection.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn was_reset(&self) {
        // An error means that no further readiness events will arrive.
        let _ready = on_either!(self.stream(), stream => stream.ready(Interest::ERROR).await);
    }

    /// Closes the connection gracefully.
    pub(super) fn finish(self) {
        drop(self.into_stream());
    }
}

/// Whether the operation should be retried.
fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

impl ReadBuffer {
    pub(super) fn new() -> Self {
        Self { bytes: BytesMut::new(), read_size: READ_BYTES_MIN }
    }

    /// Reserves space for a read, and returns its size.
    fn reserve_for_read(&mut self) -> usize {
        if self.bytes.capacity() < self.read_size / 2 {
            self.bytes.reserve(self.read_size);
        }
        self.bytes.capacity().min(READ_BYTES_MAX)
    }

    /// Takes the bytes read into the reserved space.
    fn take(&mut self, read_size: usize) -> Bytes {
        let read = self.bytes.len();
        if read == read_size {
            self.read_size = (self.read_size * 2).min(READ_BYTES_MAX);
        } else if read < self.read_size / 4 {
            self.read_size = (self.read_size / 2).max(READ_BYTES_MIN);
        }
        self.bytes.split().freeze()
    }
}

impl Listener {
    /// Listens at an address, whose port may be 0.
    pub(super) async fn bind(address: &Address) -> io::Result<Self> {
        check(address)?;
        match address {
            #[cfg(unix)]
            Address::Unix(path) => {
                remove_dead_socket(path)?;
                Ok(Self::Unix(UnixListener::bind(path)?, SocketFile(path.into())))
            }
            _ => {
                let socket = address.listening_socket().ok_or_else(|| {
                    let what = "cannot listen on a host name: write an IP address";
                    io::Error::new(ErrorKind::InvalidInput, what)
                })?;
                Ok(Self::Tcp(TcpListener::bind(socket).await?))
            }
        }
    }

    /// The address, with its real port.
    pub(super) fn address(&self) -> io::Result<Address> {
        match self {
            Self::Tcp(listener) => Ok(Address::tcp(listener.local_addr()?)),
            #[cfg(unix)]
            Self::Unix(_, file) => Ok(Address::unix(file.0.to_string_lossy())),
        }
    }

    /// Waits for the next client.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn accept(&self) -> io::Result<AcceptedSocket> {
        match self {
            Self::Tcp(listener) => {
                let (stream, client) = listener.accept().await?;
                let origin = Origin { client: Some(client), server: stream.local_addr().ok() };
                Ok(AcceptedSocket { socket: Socket::tcp(stream)?, origin })
            }
            #[cfg(unix)]
            Self::Unix(listener, _) => {
                let (stream, _unnamed) = listener.accept().await?;
                Ok(AcceptedSocket { socket: Socket::new(Stream::Unix(stream)), origin: Origin::default() })
            }
        }
    }
}

/// Removes a stale socket file left by an exited process. Any other file is kept, and makes binding fail.
#[cfg(unix)]
fn remove_dead_socket(path: &str) -> io::Result<()> {
    let is_socket = std::fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket());
    // macOS also refuses a stream connection when the backlog is full. A datagram socket is refused only
    // if no process has bound the path.
    match std::os::unix::net::UnixDatagram::unbound()?.connect(path) {
        Err(error) if is_socket && error.kind() == ErrorKind::ConnectionRefused => std::fs::remove_file(path),
        _ => Ok(()),
    }
}

// === impl Socket, SocketFile ===

impl Drop for Socket {
    fn drop(&mut self) {
        if let Some(Stream::Tcp(stream)) = &self.stream {
            // Send a reset. This fails only if the connection is already gone.
            let _gone = stream.set_zero_linger();
        }
    }
}

#[cfg(unix)]
impl Drop for SocketFile {
    fn drop(&mut self) {
        // Ignore a failure: another process may have removed the file.
        let _gone = std::fs::remove_file(&self.0);
    }
}
