//! Custom protocols that the application registers on a node's listeners.

use std::{
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use parking_lot::RwLock;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::mpsc,
};

use super::{
    ByteStream,
    first_bytes::{DetectedProtocol, TLS},
    http::METHODS,
};
use crate::{Address, PeerIdentity};

/// Maximum number of connections per protocol that are queued until the application accepts them. Further
/// connections wait briefly, and are then rejected.
const WAITING_MAX: usize = 64;
/// Maximum length of the prefix that identifies a custom protocol. A protocol with a longer prefix cannot be
/// registered.
const PREFIX_BYTES_MAX: usize = 64;
/// The prefix of qmesh's own protocol names.
const RESERVED_PREFIX: &[u8] = b"qmesh";

/// The custom protocols that a program serves on a node's listeners, alongside qmesh's own. They apply to all
/// byte stream listeners: `tcp`, `unix`, `ws` and `wss`. Cheap to clone.
///
/// ```
/// # use qmesh_transport::{Protocol, Protocols};
/// # async fn serve(protocols: &Protocols) -> Result<(), Box<dyn std::error::Error>> {
/// let mut visitors = protocols.add(Protocol::alpn("chat/1"))?;
/// while let Some(visitor) = visitors.accept().await {
///     let name = visitor.peer.as_ref().map_or("somebody", |peer| peer.name());
///     println!("{name} is here"); // and speaks on `visitor.stream`
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Protocols(Arc<RwLock<Vec<Entry>>>);

/// A rule for detecting a custom protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocol(Matcher);

/// The incoming connections of one custom protocol. Dropping this value unregisters the protocol.
#[derive(Debug)]
#[doc(alias = "ProtocolListener")]
pub struct Visitors(mpsc::Receiver<Visitor>);

/// An incoming connection for a custom protocol. Dropping the stream closes the connection.
#[derive(Debug)]
#[non_exhaustive]
#[doc(alias = "IncomingConnection")]
pub struct Visitor {
    /// The connection, starting at the first byte of the protocol.
    pub stream: VisitorStream,
    /// The peer's identity, if it authenticated. Only ALPN protocols run inside TLS, where a peer may present
    /// its mesh certificate.
    pub peer: Option<PeerIdentity>,
    /// The peer's address, which is not authenticated.
    pub remote_address: Address,
}

/// The byte stream of a [`Visitor`] connection.
pub struct VisitorStream(Box<dyn ByteStream>);

/// An error from adding a protocol.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProtocolError {
    /// The protocol is already registered, or its prefix overlaps that of a registered protocol.
    #[error("{0} is already registered, or shares a prefix with a registered protocol")]
    Taken(Protocol),
    /// The name or prefix conflicts with qmesh's own protocols, or has an invalid length.
    #[error("{protocol} cannot be added: {rule}")]
    Invalid {
        /// The rejected protocol.
        protocol: Protocol,
        /// The rule that it violates.
        rule: &'static str,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Matcher {
    Alpn(Vec<u8>),
    FirstBytes(Vec<u8>),
    Http,
}

#[derive(Debug)]
struct Entry {
    protocol: Protocol,
    /// Sends the connections of this protocol to its `Visitors` queue.
    handler: mpsc::Sender<Visitor>,
}

/// The in-process handler of a custom protocol: the queue that receives its connections.
pub(super) struct CustomHandler {
    /// The ALPN name of the protocol, if it is detected by ALPN.
    pub(super) alpn: Option<Vec<u8>>,
    pub(super) visitors: mpsc::Sender<Visitor>,
}

/// The detected protocol, and its custom handler, if any.
pub(super) struct ProtocolMatch {
    pub(super) detected: DetectedProtocol,
    pub(super) handler: Option<CustomHandler>,
}

// === impl Protocols ===

impl Protocols {
    /// Registers a protocol, and returns its incoming connections.
    ///
    /// # Errors
    /// [`ProtocolError`]; the registered protocols are unchanged.
    pub fn add(&self, protocol: Protocol) -> Result<Visitors, ProtocolError> {
        protocol.0.validate().map_err(|rule| ProtocolError::Invalid { protocol: protocol.clone(), rule })?;
        let mut entries = self.0.write();
        entries.retain(|entry| !entry.handler.is_closed());
        if entries.iter().any(|entry| entry.protocol.0.conflicts_with(&protocol.0)) {
            return Err(ProtocolError::Taken(protocol));
        }
        let (handler, visitors) = mpsc::channel(WAITING_MAX);
        entries.push(Entry { protocol, handler });
        Ok(Visitors(visitors))
    }

    /// Detects the protocol in a peer's first bytes, and finds its custom handler, if any.
    pub(super) fn read(&self, bytes: &[u8]) -> ProtocolMatch {
        let entries = self.0.read();
        let is_served = |entry: &&Entry| !entry.handler.is_closed();
        let prefix_entries = entries.iter().filter(is_served).filter_map(|entry| match &entry.protocol.0 {
            Matcher::FirstBytes(prefix) => Some((&prefix[..], entry)),
            Matcher::Alpn(_) | Matcher::Http => None,
        });
        let (prefixes, prefix_entries): (Vec<_>, Vec<_>) = prefix_entries.unzip();
        let detected = super::first_bytes::read(bytes, &prefixes);
        let is_match = |entry: &&Entry| match (&entry.protocol.0, &detected) {
            (Matcher::Alpn(name), DetectedProtocol::Tls(offered)) => {
                offered.contains(name) && !Self::offers_qmesh_protocol(offered)
            }
            (Matcher::Http, DetectedProtocol::Http) => true,
            _ => false,
        };
        let entry = match &detected {
            DetectedProtocol::Custom(found) => Some(prefix_entries[*found]),
            _ => entries.iter().filter(is_served).find(is_match),
        };
        let handler = entry.map(Entry::handler);
        ProtocolMatch { detected, handler }
    }

    /// Whether a peer offers one of qmesh's own protocols, in which case no custom protocol applies.
    pub(super) fn offers_qmesh_protocol(offered: &[Vec<u8>]) -> bool {
        offered.iter().any(|name| name.starts_with(RESERVED_PREFIX))
    }

    /// Unregisters all protocols, so that [`Visitors::accept`] returns `None`.
    pub fn close(&self) {
        self.0.write().clear();
    }
}

// === impl Entry, Protocol, Matcher ===

impl Entry {
    fn handler(&self) -> CustomHandler {
        let alpn = match &self.protocol.0 {
            Matcher::Alpn(name) => Some(name.clone()),
            Matcher::FirstBytes(_) | Matcher::Http => None,
        };
        CustomHandler { alpn, visitors: self.handler.clone() }
    }
}

impl Protocol {
    /// A protocol inside TLS, detected by its ALPN name, such as `chat/1`. This node presents its mesh
    /// certificate. The peer may present its own: see [`Visitor::peer`].
    pub fn alpn(name: impl Into<Vec<u8>>) -> Self {
        Self(Matcher::Alpn(name.into()))
    }

    /// A protocol detected by the first bytes that a peer sends. It is neither encrypted nor authenticated.
    pub fn first_bytes(bytes: impl Into<Vec<u8>>) -> Self {
        Self(Matcher::FirstBytes(bytes.into()))
    }

    /// All HTTP/1 and HTTP/2 requests, except the WebSocket upgrades of nodes that request a session. They
    /// are encrypted only if the listener has a certificate for `wss`.
    #[must_use]
    pub const fn http() -> Self {
        Self(Matcher::Http)
    }
}

impl Matcher {
    fn validate(&self) -> Result<(), &'static str> {
        match self {
            Self::Http => Ok(()),
            Self::Alpn(name) if name.is_empty() || name.len() > 255 => {
                Err("the name must have 1 to 255 bytes")
            }
            Self::Alpn(name) if name.starts_with(RESERVED_PREFIX) => {
                Err("names that start with `qmesh` belong to qmesh itself")
            }
            Self::Alpn(_) => Ok(()),
            Self::FirstBytes(prefix) if prefix.is_empty() || prefix.len() > PREFIX_BYTES_MAX => {
                Err("the prefix must have 1 to 64 bytes")
            }
            Self::FirstBytes(prefix) if prefixes_overlap(prefix, &TLS) => {
                Err("TLS starts with these bytes: use `Protocol::alpn`")
            }
            Self::FirstBytes(prefix) if METHODS.iter().any(|method| prefixes_overlap(prefix, method)) => {
                Err("HTTP starts with these bytes: use `Protocol::http`")
            }
            Self::FirstBytes(_) => Ok(()),
        }
    }

    fn conflicts_with(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::FirstBytes(one), Self::FirstBytes(other)) => prefixes_overlap(one, other),
            _ => self == other,
        }
    }
}

/// Whether one connection could match both prefixes.
fn prefixes_overlap(one: &[u8], other: &[u8]) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Matcher::Alpn(name) => write!(f, "the protocol `{}`", name.escape_ascii()),
            Matcher::FirstBytes(prefix) => {
                write!(f, "the protocol that begins with `{}`", prefix.escape_ascii())
            }
            Matcher::Http => f.write_str("HTTP"),
        }
    }
}

// === impl Visitors, VisitorStream ===

impl Visitors {
    /// Waits for the next connection. Returns `None` once the node has shut down.
    ///
    /// # Cancel safety
    /// Cancel safe: no connection is lost.
    pub async fn accept(&mut self) -> Option<Visitor> {
        self.0.recv().await
    }
}

impl VisitorStream {
    pub(crate) fn new(stream: Box<dyn ByteStream>) -> Self {
        Self(stream)
    }
}

impl fmt::Debug for VisitorStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("VisitorStream")
    }
}

impl AsyncRead for VisitorStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for VisitorStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[std::io::IoSlice<'_>],
    ) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
