//! Protocols that programs add to the listeners of a node.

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

/// How many visitors of one protocol may wait for the program. Further ones wait for a moment, and
/// are then turned away.
const WAITING_MAX: usize = 64;
/// Maximum length of the prefix that identifies a custom protocol. A protocol with a longer prefix cannot be
/// registered.
const BEGINNING_BYTES_MAX: usize = 64;
/// What the names of qmesh's own protocols begin with.
const OWN_NAMES: &[u8] = b"qmesh";

/// The protocols that a program speaks on the listeners of a node, beside qmesh's own. All listeners
/// for byte streams have them: `tcp`, `unix`, `ws` and `wss`. Cheap to clone.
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

/// How a program's protocol is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocol(Mark);

/// The visitors of one protocol. When this value is dropped, the protocol is no longer spoken.
#[derive(Debug)]
pub struct Visitors(mpsc::Receiver<Visitor>);

/// A connection for a program's protocol. Dropping the stream ends the connection.
#[derive(Debug)]
#[non_exhaustive]
pub struct Visitor {
    /// The connection, from the first byte of the protocol on.
    pub stream: VisitorStream,
    /// Who the peer is, if it has proven that. Only protocols by ALPN are spoken inside TLS, where a
    /// peer may present its certificate of the mesh.
    pub peer: Option<PeerIdentity>,
    /// The address of the peer, unproven.
    pub remote_address: Address,
}

/// The bytes of a visitor.
pub struct VisitorStream(Box<dyn ByteStream>);

/// Why a protocol was not added.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProtocolError {
    /// The same protocol is spoken already, or the beginnings of both are alike.
    #[error("{0} is spoken here already, or begins like one that is")]
    Taken(Protocol),
    /// The name or the first bytes cannot be told from those of qmesh itself, or have a wrong length.
    #[error("{protocol} cannot be added: {rule}")]
    Invalid {
        /// The protocol that was to be added.
        protocol: Protocol,
        /// The rule that it breaks.
        rule: &'static str,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Mark {
    Alpn(Vec<u8>),
    FirstBytes(Vec<u8>),
    Http,
}

#[derive(Debug)]
struct Entry {
    protocol: Protocol,
    program: mpsc::Sender<Visitor>,
}

/// The program that a peer wants.
pub(super) struct Program {
    /// The name of its protocol in the handshake of TLS, if it is known by that.
    pub(super) alpn: Option<Vec<u8>>,
    pub(super) visitors: mpsc::Sender<Visitor>,
}

/// What a peer wants, and the program that speaks it, if there is one.
pub(super) struct ProtocolMatch {
    pub(super) detected: DetectedProtocol,
    pub(super) program: Option<Program>,
}

// === impl Protocols ===

impl Protocols {
    /// Speaks a protocol from now on.
    ///
    /// # Errors
    /// [`ProtocolError`]; nothing has changed.
    pub fn add(&self, protocol: Protocol) -> Result<Visitors, ProtocolError> {
        protocol.0.validate().map_err(|rule| ProtocolError::Invalid { protocol: protocol.clone(), rule })?;
        let mut entries = self.0.write();
        entries.retain(|entry| !entry.program.is_closed());
        if entries.iter().any(|entry| entry.protocol.0.is_like(&protocol.0)) {
            return Err(ProtocolError::Taken(protocol));
        }
        let (program, visitors) = mpsc::channel(WAITING_MAX);
        entries.push(Entry { protocol, program });
        Ok(Visitors(visitors))
    }

    /// Reads the first bytes of a peer. Also returns the program that it wants, if there is one.
    pub(super) fn read(&self, bytes: &[u8]) -> ProtocolMatch {
        let entries = self.0.read();
        let is_spoken = |entry: &&Entry| !entry.program.is_closed();
        let by_bytes = entries.iter().filter(is_spoken).filter_map(|entry| match &entry.protocol.0 {
            Mark::FirstBytes(first) => Some((&first[..], entry)),
            Mark::Alpn(_) | Mark::Http => None,
        });
        let (firsts, by_bytes): (Vec<_>, Vec<_>) = by_bytes.unzip();
        let detected = super::first_bytes::read(bytes, &firsts);
        let is_wanted = |entry: &&Entry| match (&entry.protocol.0, &detected) {
            (Mark::Alpn(name), DetectedProtocol::Tls(offered)) => {
                offered.contains(name) && !Self::has_own(offered)
            }
            (Mark::Http, DetectedProtocol::Http) => true,
            _ => false,
        };
        let entry = match &detected {
            DetectedProtocol::Program(found) => Some(by_bytes[*found]),
            _ => entries.iter().filter(is_spoken).find(is_wanted),
        };
        let program = entry.map(Entry::program);
        ProtocolMatch { detected, program }
    }

    /// Whether a peer offers a protocol of qmesh itself. Then it is no visitor.
    pub(super) fn has_own(offered: &[Vec<u8>]) -> bool {
        offered.iter().any(|name| name.starts_with(OWN_NAMES))
    }

    /// Speaks none of them any more: [`Visitors::accept`] returns `None`.
    pub fn close(&self) {
        self.0.write().clear();
    }
}

// === impl Entry, Protocol, Mark ===

impl Entry {
    fn program(&self) -> Program {
        let alpn = match &self.protocol.0 {
            Mark::Alpn(name) => Some(name.clone()),
            Mark::FirstBytes(_) | Mark::Http => None,
        };
        Program { alpn, visitors: self.program.clone() }
    }
}

impl Protocol {
    /// A protocol inside TLS, known by its name in the handshake (ALPN), such as `chat/1`. This node
    /// presents its certificate of the mesh. The peer may present its own: see [`Visitor::peer`].
    pub fn alpn(name: impl Into<Vec<u8>>) -> Self {
        Self(Mark::Alpn(name.into()))
    }

    /// A protocol known by the first bytes that a peer sends. It is not encrypted, and nobody is
    /// proven.
    pub fn first_bytes(bytes: impl Into<Vec<u8>>) -> Self {
        Self(Mark::FirstBytes(bytes.into()))
    }

    /// All requests of HTTP/1 and HTTP/2, but for those of nodes that want a session over WebSocket.
    /// They are encrypted only where the listener has a certificate for `wss`.
    #[must_use]
    pub const fn http() -> Self {
        Self(Mark::Http)
    }
}

impl Mark {
    fn validate(&self) -> Result<(), &'static str> {
        match self {
            Self::Http => Ok(()),
            Self::Alpn(name) if name.is_empty() || name.len() > 255 => Err("a name has 1 to 255 bytes"),
            Self::Alpn(name) if name.starts_with(OWN_NAMES) => Err("names in `qmesh` belong to qmesh itself"),
            Self::Alpn(_) => Ok(()),
            Self::FirstBytes(first) if first.is_empty() || first.len() > BEGINNING_BYTES_MAX => {
                Err("first bytes are 1 to 64 bytes")
            }
            Self::FirstBytes(first) if are_alike(first, &TLS) => Err("TLS begins so: use `Protocol::alpn`"),
            Self::FirstBytes(first) if METHODS.iter().any(|method| are_alike(first, method)) => {
                Err("HTTP begins so: use `Protocol::http`")
            }
            Self::FirstBytes(_) => Ok(()),
        }
    }

    fn is_like(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::FirstBytes(one), Self::FirstBytes(other)) => are_alike(one, other),
            _ => self == other,
        }
    }
}

/// Whether a peer may begin with both.
fn are_alike(one: &[u8], other: &[u8]) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Mark::Alpn(name) => write!(f, "the protocol `{}`", name.escape_ascii()),
            Mark::FirstBytes(first) => {
                write!(f, "the protocol that begins with `{}`", first.escape_ascii())
            }
            Mark::Http => f.write_str("HTTP"),
        }
    }
}

// === impl Visitors, VisitorStream ===

impl Visitors {
    /// Waits for the next visitor. Returns `None` once the node that it would come to has ended.
    ///
    /// # Cancel safety
    /// Cancelling loses no visitor.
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
