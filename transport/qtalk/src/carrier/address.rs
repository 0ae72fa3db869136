//! Parses and formats the addresses of qtalk peers.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    str::FromStr,
};

use qmesh_transport::Address as NodeAddress;

/// Example addresses for error messages.
const EXAMPLES: &str = "tcp://127.0.0.1:7000, tls://HOST:PORT, ws://HOST:PORT, wss://HOST:PORT, quic://HOST:PORT, unix:///PATH or stdio:";

/// The address of a qtalk peer. `tcp` and `ws` are plaintext, so they are restricted to loopback.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Address {
    /// `tcp://host:port`
    Tcp(HostPort),
    /// `tls://host:port`: TLS over TCP.
    Tls(HostPort),
    /// `ws://host:port/path`: WebSocket. A listener accepts any path.
    Ws(HostPort, String),
    /// `wss://host:port/path`: WebSocket over TLS.
    Wss(HostPort, String),
    /// `quic://host:port`: QUIC with the protocol `qtalk-quic`.
    Quic(HostPort),
    /// `unix:///path`
    Unix(PathBuf),
    /// `stdio:`: the standard input and output of this process.
    Stdio,
}

/// A host with a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// An IP address (IPv6 without brackets) or a DNS name.
    pub host: String,
    /// The port. For a listener, 0 lets the system choose.
    pub port: u16,
}

/// A remote function: a peer's address and a selector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// Where the peer listens.
    pub address: Address,
    /// The selector, as it was typed.
    pub selector: String,
}

/// An error parsing the address of a qtalk peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AddressError {
    /// The scheme is unknown, or the rest of the address is malformed.
    #[error("`{0}` is not a qtalk address; write {EXAMPLES}")]
    Malformed(String),
    /// The selector is missing.
    #[error("`{0}` names no function; write tcp://127.0.0.1:7000/svc/Upper, or unix:///PATH#svc/Upper")]
    NoSelector(String),
}

impl Address {
    /// Parses an address with a selector: `tcp://host:port/svc/Upper`. If the address has its own path, the
    /// selector follows `#`: `unix:///run/a.sock#svc/Upper`.
    ///
    /// # Errors
    /// The address is malformed, or has no selector.
    pub fn parse_with_selector(text: &str) -> Result<Target, AddressError> {
        let text = text.trim();
        let after_host = || {
            let (scheme, rest) =
                text.split_once("://").filter(|(scheme, _)| !scheme.eq_ignore_ascii_case("unix"))?;
            Some(text.split_at(scheme.len() + "://".len() + rest.find('/')?))
        };
        let (address, selector) = text.split_once('#').or_else(after_host).unwrap_or((text, ""));
        let (address, selector) = (address.parse()?, selector.strip_prefix('/').unwrap_or(selector));
        if selector.is_empty() {
            return Err(AddressError::NoSelector(text.to_owned()));
        }
        Ok(Target { address, selector: selector.to_owned() })
    }

    /// The scheme, without the colon.
    #[must_use]
    pub const fn scheme(&self) -> &'static str {
        match self {
            Self::Tcp(_) => "tcp",
            Self::Tls(_) => "tls",
            Self::Ws(..) => "ws",
            Self::Wss(..) => "wss",
            Self::Quic(_) => "quic",
            Self::Unix(_) => "unix",
            Self::Stdio => "stdio",
        }
    }

    /// Whether the address is reachable only from this host.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        self.host_port().is_none_or(|endpoint| is_loopback(&endpoint.host))
    }

    /// The host and the port, if the address has them.
    #[must_use]
    pub const fn host_port(&self) -> Option<&HostPort> {
        match self {
            Self::Tcp(endpoint)
            | Self::Tls(endpoint)
            | Self::Quic(endpoint)
            | Self::Ws(endpoint, _)
            | Self::Wss(endpoint, _) => Some(endpoint),
            Self::Unix(_) | Self::Stdio => None,
        }
    }

    /// Replaces the host and port with `socket`, the address that a listener is bound to.
    pub(super) fn with_socket(mut self, socket: SocketAddr) -> Self {
        if let Self::Tcp(endpoint)
        | Self::Tls(endpoint)
        | Self::Quic(endpoint)
        | Self::Ws(endpoint, _)
        | Self::Wss(endpoint, _) = &mut self
        {
            *endpoint = socket.into();
        }
        self
    }
}

/// Whether a host name or an IP address refers to this host.
pub(super) fn is_loopback(host: &str) -> bool {
    let host = host.trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}

// === impl Address, HostPort ===

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let malformed = || AddressError::Malformed(text.to_owned());
        let (scheme, rest) = text.trim().split_once(':').ok_or_else(malformed)?;
        let scheme = scheme.to_ascii_lowercase();
        // Reuse the parser for node addresses. They have the same syntax, but their `tcp` scheme implies TLS.
        let as_node = format!("{}:{rest}", if scheme == "tls" { "tcp" } else { &scheme });
        Ok(match (scheme.as_str(), as_node.parse().map_err(|_no_address| malformed())?) {
            ("tcp", NodeAddress::Tcp { host, port }) => Self::Tcp(HostPort { host, port }),
            ("tls", NodeAddress::Tcp { host, port }) => Self::Tls(HostPort { host, port }),
            ("quic", NodeAddress::Quic { host, port }) => Self::Quic(HostPort { host, port }),
            ("ws", NodeAddress::Ws { host, port, path }) => Self::Ws(HostPort { host, port }, path),
            ("wss", NodeAddress::Wss { host, port, path }) => Self::Wss(HostPort { host, port }, path),
            ("unix", NodeAddress::Unix(path)) => Self::Unix(path.into()),
            ("stdio", NodeAddress::Stdio) => Self::Stdio,
            _ => return Err(malformed()),
        })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = self.scheme();
        match self {
            Self::Ws(endpoint, path) | Self::Wss(endpoint, path) if path != "/" => {
                write!(f, "{scheme}://{endpoint}{path}")
            }
            Self::Tcp(endpoint)
            | Self::Tls(endpoint)
            | Self::Quic(endpoint)
            | Self::Ws(endpoint, _)
            | Self::Wss(endpoint, _) => {
                write!(f, "{scheme}://{endpoint}")
            }
            Self::Unix(path) => write!(f, "{scheme}://{}", path.display()),
            Self::Stdio => write!(f, "{scheme}:"),
        }
    }
}

impl From<SocketAddr> for HostPort {
    fn from(socket: SocketAddr) -> Self {
        Self { host: socket.ip().to_string(), port: socket.port() }
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}
