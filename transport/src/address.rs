//! Node addresses, written as URLs.

mod parse;

use std::{
    fmt,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, ToSocketAddrs as _},
};

pub use self::parse::ParseAddressError;

/// A transport address, written as a URL:
///
/// | address | sessions over |
/// |---|---|
/// | `quic://host:port` | QUIC, that is UDP |
/// | `tcp://host:port` | TCP |
/// | `unix:///path` | a Unix socket of this host |
/// | `ws://host/path`, `wss://host/path` | WebSocket, through HTTP proxies |
/// | `stdio:` | standard input and output, between a process and its child |
/// | `relay://name` | a channel through the relay node `name`; each relay announces such an address |
/// | `memory://name` | an in-process network: both nodes are in this process |
///
/// A host is an IP address (IPv6 in brackets) or a DNS name. Parsing is lenient: `host:port` means QUIC, the
/// scheme is case-insensitive, and surrounding whitespace and a trailing slash are ignored.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Address {
    /// QUIC over UDP.
    Quic {
        /// An IP address (IPv6 without brackets) or a DNS name.
        host: String,
        /// The UDP port.
        port: u16,
    },
    /// TLS over TCP.
    Tcp {
        /// An IP address (IPv6 without brackets) or a DNS name.
        host: String,
        /// The TCP port.
        port: u16,
    },
    /// The absolute path of a Unix socket on this host.
    Unix(String),
    /// WebSocket over plain HTTP. The session inside is still encrypted.
    Ws {
        /// An IP address (IPv6 without brackets) or a DNS name.
        host: String,
        /// The TCP port; 80 if the URL has none.
        port: u16,
        /// The request path, which starts with `/` and may include a query.
        path: String,
    },
    /// WebSocket over HTTPS.
    Wss {
        /// An IP address (IPv6 without brackets) or a DNS name.
        host: String,
        /// The TCP port; 443 if the URL has none.
        port: u16,
        /// The request path, which starts with `/` and may include a query.
        path: String,
    },
    /// Standard input and output: the parent of this process, or a child.
    Stdio,
    /// A name in a [`MemoryNetwork`](crate::MemoryNetwork) of this process.
    Memory(String),
    /// The name of a node that relays sessions for other nodes: see
    /// [`RelayedChannel`](crate::RelayedChannel).
    Relay(String),
}

/// The default HTTP port, omitted when an address is formatted.
const WS_PORT: u16 = 80;
/// The default HTTPS port, omitted when an address is formatted.
const WSS_PORT: u16 = 443;

impl Address {
    /// Creates a QUIC address from a socket address.
    #[must_use]
    pub fn quic(socket: SocketAddr) -> Self {
        Self::Quic { host: host_of(socket), port: socket.port() }
    }

    /// Creates a TCP address from a socket address.
    #[must_use]
    pub fn tcp(socket: SocketAddr) -> Self {
        Self::Tcp { host: host_of(socket), port: socket.port() }
    }

    /// Creates a Unix socket address from an absolute path.
    pub fn unix(path: impl Into<String>) -> Self {
        Self::Unix(path.into())
    }

    /// Creates an in-memory address from a name.
    pub fn memory(name: impl Into<String>) -> Self {
        Self::Memory(name.into())
    }

    /// Returns the URL scheme: `quic`, `tcp`, `unix`, `ws`, `wss`, `stdio`, `memory` or `relay`.
    #[must_use]
    pub const fn scheme(&self) -> &'static str {
        match self {
            Self::Quic { .. } => "quic",
            Self::Tcp { .. } => "tcp",
            Self::Unix(_) => "unix",
            Self::Ws { .. } => "ws",
            Self::Wss { .. } => "wss",
            Self::Stdio => "stdio",
            Self::Memory(_) => "memory",
            Self::Relay(_) => "relay",
        }
    }

    /// The host and the port, if the address has them.
    #[must_use]
    pub fn host_and_port(&self) -> Option<(&str, u16)> {
        match self {
            Self::Quic { host, port }
            | Self::Tcp { host, port }
            | Self::Ws { host, port, .. }
            | Self::Wss { host, port, .. } => Some((host, *port)),
            Self::Unix(_) | Self::Stdio | Self::Memory(_) | Self::Relay(_) => None,
        }
    }

    /// For a `quic` address, returns the TCP address with the same host and port. Nodes also listen there, as
    /// a fallback for peers that cannot use UDP.
    #[must_use]
    pub fn over_tcp(&self) -> Option<Self> {
        let Self::Quic { host, port } = self else { return None };
        Some(Self::Tcp { host: host.clone(), port: *port })
    }

    /// Returns the socket address, if the host is an IP address.
    #[must_use]
    pub fn socket(&self) -> Option<SocketAddr> {
        let (host, port) = self.host_and_port()?;
        match host.split_once('%') {
            None => Some(SocketAddr::new(host.parse().ok()?, port)),
            Some((ip, interface)) => {
                Some(SocketAddrV6::new(ip.parse().ok()?, port, 0, interface.parse().ok()?).into())
            }
        }
    }

    /// The socket address to listen on. Like [`socket`](Self::socket), but also accepts `localhost`
    /// (127.0.0.1) and link-local addresses with their interface, such as `fe80::1%eth0`.
    #[must_use]
    pub fn listening_socket(&self) -> Option<SocketAddr> {
        let (host, port) = self.host_and_port()?;
        if is_localhost(host) {
            return Some((Ipv4Addr::LOCALHOST, port).into());
        }
        let scoped = || {
            host.split_once('%')?.0.parse::<Ipv6Addr>().ok()?;
            // Only the OS can map an interface name to its index. Resolving an IP address causes no DNS
            // query.
            (host, port).to_socket_addrs().ok()?.next()
        };
        self.socket().or_else(scoped)
    }

    /// Whether this address refers to the local host: `localhost`, an address such as `127.0.0.1`, a Unix
    /// socket, or standard input and output.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        matches!(self, Self::Unix(_) | Self::Stdio)
            || self.host_and_port().is_some_and(|(host, _)| is_localhost(host))
            || self.socket().is_some_and(|socket| socket.ip().is_loopback())
    }

    /// Whether this is a wildcard address such as `0.0.0.0`. Peers cannot dial it, and it is never announced.
    #[must_use]
    pub fn is_unspecified(&self) -> bool {
        self.socket().is_some_and(|socket| socket.ip().is_unspecified())
    }
}

fn host_of(socket: SocketAddr) -> String {
    match socket {
        SocketAddr::V6(scoped) if scoped.scope_id() != 0 => format!("{}%{}", scoped.ip(), scoped.scope_id()),
        _ => socket.ip().to_string(),
    }
}

fn is_localhost(host: &str) -> bool {
    host.strip_suffix('.').unwrap_or(host).eq_ignore_ascii_case("localhost")
}

// === impl Address ===

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:", self.scheme())?;
        let (default_port, path) = match self {
            Self::Quic { .. } | Self::Tcp { .. } => (None, ""),
            Self::Ws { path, .. } => (Some(WS_PORT), path.as_str()),
            Self::Wss { path, .. } => (Some(WSS_PORT), path.as_str()),
            Self::Unix(path) => return write!(f, "//{path}"),
            Self::Memory(name) | Self::Relay(name) => return write!(f, "//{name}"),
            Self::Stdio => return Ok(()),
        };
        let Some((host, port)) = self.host_and_port() else { return Ok(()) };
        if host.contains(':') { write!(f, "//[{host}]") } else { write!(f, "//{host}") }?;
        if default_port != Some(port) {
            write!(f, ":{port}")?;
        }
        f.write_str(path)
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests;
