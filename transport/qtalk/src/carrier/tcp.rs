//! TCP connections, and the rule that plaintext stays on this host.

use std::{io, net::SocketAddr, time::Duration};

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpStream, lookup_host};

use super::{Address, HostPort};

/// TCP keepalive idle time and probe interval. qtalk's qmux has no ping.
const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// The connection fails if a probe or data stays unacknowledged for this long.
#[cfg(any(target_os = "android", target_os = "linux"))]
const UNACKNOWLEDGED_TIMEOUT: Duration = Duration::from_secs(30);

/// Resolves `endpoint`, the host and port of `address`. IPv4 comes first, as in Go's listeners.
///
/// # Errors
/// The host is unknown, or the address is plaintext and not on loopback.
pub(super) async fn resolve(address: &Address, endpoint: &HostPort) -> io::Result<Vec<SocketAddr>> {
    let mut sockets: Vec<_> = lookup_host((endpoint.host.as_str(), endpoint.port)).await?.collect();
    sockets.sort_by_key(SocketAddr::is_ipv6);
    let secure = match address {
        Address::Tcp(_) => Some("tls"),
        Address::Ws(..) => Some("wss"),
        _ => None,
    };
    if let Some(secure) = secure {
        sockets.retain(|socket| socket.ip().to_canonical().is_loopback());
        if sockets.is_empty() {
            let why = format!(
                "{address} would send plaintext between hosts; use 127.0.0.1, or {secure}://{endpoint}"
            );
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
    }
    if sockets.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, format!("{} has no IP address", endpoint.host)));
    }
    Ok(sockets)
}

/// Sets the socket options of a new connection to `remote`.
pub(super) fn prepare(stream: &TcpStream, remote: SocketAddr) -> io::Result<()> {
    stream.set_nodelay(true)?;
    // On loopback, the OS closes the connections of a dead process, so keepalive is unnecessary.
    if !remote.ip().to_canonical().is_loopback() {
        let socket = SockRef::from(stream);
        socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEP_ALIVE).with_interval(KEEP_ALIVE))?;
        #[cfg(any(target_os = "android", target_os = "linux"))]
        socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED_TIMEOUT))?;
    }
    Ok(())
}
