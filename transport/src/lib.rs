//! Authenticated sessions between two nodes, and channels of bytes in them, over any carrier.
//!
//! A **session** is an authenticated connection between two nodes. A **channel** is one ordered,
//! flow-controlled, bidirectional stream of bytes in a session. An **identity** is a key pair; the
//! **authority** of a mesh certifies which node owns which key. Everything above this crate is
//! written against [`Session`], [`Listener`] and [`Dialer`], and one conformance suite
//! (`tests/conformance.rs`) holds for every implementation:
//!
//! | address | implementation | for |
//! |---|---|---|
//! | `quic://host:port` | [`QuicEndpoint`] | the default between hosts |
//! | `tcp://host:port` | [`StreamEndpoint`] | hosts between which UDP does not get through |
//! | `unix:///path` | [`StreamEndpoint`] | processes of one host |
//! | `ws://host/path`, `wss://host/path` | [`StreamEndpoint`] | hosts with only an HTTP proxy between them |
//! | `stdio:` | [`StdioEndpoint`] | a process and its child |
//! | `memory://name` | [`MemoryEndpoint`] in a [`MemoryNetwork`] | tests and simulation |
//!
//! This crate knows no membership, services, messages or retries. A session that ended stays ended;
//! the layers above decide whether to dial again. The crate reads no environment variables and
//! installs no process-wide state (no crypto provider, no subscriber, no signal handler). It has
//! no session with a peer whose certificate it has not verified: a host without one can only ask for one.
//!
//! ```
//! use bytes::{Bytes, BytesMut};
//! use qmesh_transport::{Authority, Identity, MemoryNetwork};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let identity = Identity::issued_by(&Authority::ephemeral("example")?);
//! let network = MemoryNetwork::new(1);
//! let lobby = network.bind("lobby", identity.credentials("lobby")?)?;
//! let guest = network.bind("guest", identity.credentials("guest")?)?;
//!
//! let (listener, dialer, address) = (lobby.listener(), guest.dialer(), lobby.local_address());
//! let accept = async { listener.accept().await.expect("the listener is open").handshake().await };
//! let (dialed, accepted) = tokio::join!(dialer.dial(&address, None), accept);
//! let (dialed, accepted) = (dialed?, accepted?);
//! assert_eq!(accepted.peer().name(), "guest");
//!
//! let mut channel = dialed.open().await?;
//! channel.writer.write_all(Bytes::from_static(b"hello")).await?;
//! channel.writer.finish()?;
//!
//! let mut greeting = BytesMut::new();
//! let mut channel = accepted.accept().await?;
//! while channel.reader.read(&mut greeting, 1024).await? > 0 {}
//! assert_eq!(greeting, "hello");
//! # Ok(())
//! # }
//! ```
//!
//! # Map of the code, in reading order
//!
//! - `session`, `channel`, `listener`, `dialer`: the interface to the layers above. Start here.
//! - `process_exit`: whether the process behind an address of this host has ended.
//! - `join`: a host that asks for its certificate. It gets no session.
//! - `address`, `node_id`, `bind`: small types that the interface uses.
//! - `crypto`: the library of cryptography, which the features `aws-lc` and `ring` choose.
//! - `identity`: authorities, credentials, which certificates are trusted, and how a new host gets one.
//! - `handshake`: how each side checks the other, and how a refused side learns the reason.
//! - `hosts`: the IP addresses of a host, and which of them answers.
//! - `tls`: TLS 1.3 with certificates from both sides, as all transports speak it.
//! - `sniff`: what comes to a port for byte streams, and the protocols that programs add.
//! - `quic`: sessions over quinn. The only module that names it.
//! - `outside`: ports with TLS or QUIC for programs that are no members, and need no certificate.
//! - `stream`: sessions over TCP and Unix sockets, and through relays.
//! - `stdio`: sessions between a process and its child.
//! - `websocket`: WebSocket connections as byte streams, through HTTP proxies.
//! - `mux`: one side of a session that carries its channels over bytes in order, as a pure state
//!   machine. `stream` and `memory` drive it.
//! - `memory`: sessions inside one process: the network around them as another state machine
//!   (`network`), and the task that drives it (`shared`).
//! - `text`: reads UTF-8 and UTF-16, for PEM files and for the command line.
//! - `fuzzing`: one function for each decoder, in tests and under fuzzers only.

mod session;

mod channel;
mod dialer;
mod join;
mod listener;
mod process_exit;

mod address;
mod bind;
mod node_id;

mod crypto;
mod identity;

mod handshake;
mod hosts;
mod tls;

mod memory;
mod mux;
pub mod outside;
mod quic;
mod sniff;
#[cfg(all(unix, feature = "stdio"))]
mod stdio;
mod stream;
#[cfg(feature = "websocket")]
mod websocket;

mod text;

#[cfg(any(test, feature = "__fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
#[cfg(test)]
mod golden;

#[cfg(all(unix, feature = "stdio"))]
pub use self::stdio::StdioEndpoint;
/// For the command line.
#[doc(hidden)]
pub use self::text::Utf8Reader;
#[cfg(feature = "websocket")]
pub use self::websocket::{HttpProxy, ParseProxyError, WebCertificate, WebConfig};
pub use self::{
    address::{Address, ParseAddressError},
    bind::{BindError, ConfigError},
    channel::{
        Channel, ChannelId, ChannelReader, ChannelWriter, RawReader, RawWriter, ReadError, ResetCode,
        WriteError,
    },
    dialer::{DialError, Dialer},
    identity::{
        AUTHORITY_LIFETIME, AdmitError, Authority, CERTIFICATE_LIFETIME, CLOCK_SKEW, CertificateRefused,
        Certified, Credentials, INTERMEDIATE_LIFETIME, INVITATION_LIFETIME, Identity, IdentityError,
        Invitation, InvitationError, IssueOptions, Issued, Issuer, JoinError, JoinRequest, NAME_CHARS_MAX,
        PeerIdentity, PrivateKey, RETURN_LIFETIME, REVOCATIONS_BYTES_MAX, RevocationError, RevocationList,
        Revocations, RevokedOwner, Role, is_name,
    },
    join::{CertificateRequest, Newcomer},
    listener::{Arrival, HandshakeError, Incoming, Listener},
    memory::{Link, MemoryConfig, MemoryEndpoint, MemoryNetwork},
    node_id::{NodeId, ParseNodeIdError},
    process_exit::is_deserted,
    quic::{CongestionControl, QuicConfig, QuicEndpoint},
    session::{CloseCode, Session, SessionClosed, SessionStats},
    sniff::{Protocol, ProtocolError, Protocols, Visitor, VisitorStream, Visitors},
    stream::{RelayedChannel, StreamConfig, StreamEndpoint},
};
