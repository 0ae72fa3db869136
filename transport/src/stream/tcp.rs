//! TCP connections as byte streams.

use std::{
    io::{self, ErrorKind},
    net::{SocketAddr, TcpListener as StdListener},
    time::Duration,
};

#[cfg(any(target_os = "android", target_os = "linux"))]
use socket2::SockRef;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::{
    net::{TcpListener, TcpStream},
    time::timeout,
};

use super::{connect::Connected, sessions::Ends, tcp_stream::MovingStream};
use crate::{Address, DialError};

/// Maximum number of unsent bytes queued in the kernel. Anything queued there delays a later small write.
#[cfg(any(target_os = "android", target_os = "linux"))]
const UNSENT_BYTES: u32 = 128 << 10;

/// Listens on `address`. A socket on `[::]` serves IPv6 and IPv4.
pub(super) fn listen(address: SocketAddr, backlog: usize) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    // Reuse the address. Otherwise a restarted node would wait minutes for its old connections to leave
    // `TIME_WAIT`. Skip this on Windows, where the option would let two listeners share the port.
    if cfg!(unix) {
        socket.set_reuse_address(true)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(i32::try_from(backlog).unwrap_or(i32::MAX))?;
    TcpListener::from_std(StdListener::from(socket))
}

/// Connects to `socket`, one of the resolved addresses of `address`.
pub(super) async fn connect(
    address: &Address,
    socket: SocketAddr,
    limit: Duration,
) -> Result<Connected, DialError> {
    let failed = |error: &io::Error| match error.kind() {
        ErrorKind::ConnectionRefused => DialError::NobodyListens(address.clone()),
        ErrorKind::TimedOut => DialError::Unreachable(address.clone()),
        _ => DialError::Transport { address: address.clone(), reason: error.to_string() },
    };
    let connected = timeout(limit, TcpStream::connect(socket)).await;
    let stream = connected.map_err(|_elapsed| DialError::Unreachable(address.clone()))?;
    let stream = stream.map_err(|error| failed(&error))?;
    let ends = ends(&stream).map_err(|error| failed(&error))?;
    Ok(Connected { stream: Box::new(MovingStream::new(stream)), ends })
}

/// Configures a new connection, and returns its addresses.
pub(super) fn ends(stream: &TcpStream) -> io::Result<Ends> {
    // Disable Nagle's algorithm: writes are already batched, so it would only delay them.
    stream.set_nodelay(true)?;
    #[cfg(any(target_os = "android", target_os = "linux"))]
    SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES)?;
    Ok(Ends { local: address(stream.local_addr()?), remote: address(stream.peer_addr()?), process: None })
}

/// Converts a socket address to its canonical form. A dual-stack socket reports IPv4 peers as IPv4-mapped
/// IPv6 addresses.
pub(super) fn address(mut socket: SocketAddr) -> Address {
    socket.set_ip(socket.ip().to_canonical());
    Address::tcp(socket)
}
