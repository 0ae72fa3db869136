//! Where a port of a gateway listens, and which protocol it speaks.

use std::{fmt, net::SocketAddr};

use crate::protocols::qtalk::ListenAddress;

/// A protocol and its listen address. Displays as the address that a client connects to.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PortAddress {
    /// gRPC, HTTP with JSON, GraphQL and WebSocket.
    Http(SocketAddr),
    /// The calls of [qtalk peers](crate::protocols::qtalk).
    Qtalk(ListenAddress),
    /// GopherPipe's unary calls. The port uses TLS, and also accepts plaintext on loopback.
    GopherPipe {
        /// The listen address.
        socket: SocketAddr,
        /// Admits callers without a certificate as `client/NAME` on this port. `None` uses the rule of the
        /// gateway's [`Callers`](crate::Callers).
        peer_name: Option<String>,
    },
}

impl PortAddress {
    /// The name of the protocol, such as `http`.
    #[must_use]
    pub const fn protocol(&self) -> &'static str {
        match self {
            Self::Http(_) => "http",
            Self::Qtalk(_) => "qtalk",
            Self::GopherPipe { .. } => "gopherpipe",
        }
    }

    /// Whether the port assigns its own identity to callers without credentials.
    #[cfg(feature = "run")]
    pub(crate) const fn has_default_identity(&self) -> bool {
        match self {
            Self::Http(_) => false,
            Self::Qtalk(ListenAddress { peer_name, .. }) | Self::GopherPipe { peer_name, .. } => {
                peer_name.is_some()
            }
        }
    }
}

// === impl PortAddress ===

impl fmt::Display for PortAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Http(address) if address.ip().is_loopback() => write!(f, "http://{address}"),
            Self::Http(address) => write!(f, "https://{address}"),
            Self::Qtalk(settings) => settings.address.fmt(f),
            Self::GopherPipe { socket, .. } if socket.ip().is_loopback() => write!(f, "tcp://{socket}"),
            Self::GopherPipe { socket, .. } => write!(f, "tls://{socket}"),
        }
    }
}
