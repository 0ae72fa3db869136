//! Authenticated sessions between two nodes, with multiplexed byte channels, over any transport.
//!
//! A **session** is an authenticated connection between two nodes. A **channel** is an ordered,
//! flow-controlled, bidirectional byte stream in a session. An **identity** is a key pair; a mesh's
//! certificate **authority** (CA) certifies which node owns which key. The layers above this crate use only
//! [`Session`], [`Listener`] and [`Dialer`], and every implementation passes the same conformance suite
//! (`tests/transports`):
//!
//! | address | implementation | for |
//! |---|---|---|
//! | `quic://host:port` | [`QuicEndpoint`] | the default between hosts |
//! | `tcp://host:port` | [`StreamEndpoint`] | networks that block UDP |
//! | `unix:///path` | [`StreamEndpoint`] | processes on the same host |
//! | `ws://host/path`, `wss://host/path` | [`StreamEndpoint`] | hosts connected only through an HTTP proxy |
//! | `stdio:` | [`StdioEndpoint`] | a process and its child |
//! | `memory://name` | [`MemoryEndpoint`] in a [`MemoryNetwork`] | tests and simulation |
//!
//! This crate has no notion of membership, services, messages or retries. A closed session stays closed; the
//! layers above decide whether to redial. The crate reads no environment variables and installs no
//! crypto provider, subscriber or signal handler. It starts one thread per multi-threaded runtime. It opens sessions only with
//! peers whose certificates it has verified. A host without a certificate can only request one.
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
//! - `process_exit`: detects that the process behind a local address has exited.
//! - `join`: joining hosts, which request a certificate and get no session.
//! - `address`, `node_id`, `bind`: small types that the interface uses.
//! - `crypto`: the cryptography library, selected by the features `aws-lc` and `ring`.
//! - `identity`: CAs, credentials, certificate verification, and issuing certificates to joining hosts.
//! - `handshake`: mutual verification, and how a rejected side learns the reason.
//! - `hosts`: resolves host names and races connection attempts.
//! - `scheduler`: runs I/O tasks in FIFO order on a multi-threaded runtime, and keeps sessions running while
//!   its workers are blocked.
//! - `tls`: mutual TLS 1.3, shared by all transports.
//! - `sniff`: protocol detection on byte stream ports, including protocols that programs add.
//! - `quic`: sessions over QUIC. The only module that uses quinn.
//! - `outside`: TLS and QUIC ports for external clients, which need no certificate.
//! - `stream`: sessions over TCP and Unix sockets, and through relays.
//! - `stdio`: sessions between a process and its child.
//! - `websocket`: WebSocket connections as byte streams, through HTTP proxies.
//! - `mux`: multiplexes one side of a session over a byte stream, as a pure state machine. `stream` and
//!   `memory` drive it.
//! - `memory`: in-process sessions, with a state machine that simulates the network (`network`) and a task
//!   that drives it (`shared`).
//! - `backoff`, `files`, `panic`: retry delays, reading and replacing files, and panic messages, for all crates.
//! - `fuzzing`: one fuzz target per decoder, compiled only for tests and fuzzers.

mod session;

mod channel;
mod dialer;
mod join;
mod listener;
mod process_exit;

mod address;
mod announced;
mod bind;
mod node_id;

mod crypto;
mod identity;

mod handshake;
mod hosts;
mod scheduler;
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

mod backoff;
pub mod files;
mod panic;

#[cfg(any(test, feature = "__fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
#[cfg(test)]
mod golden;

/// Exported for the runtime.
#[doc(hidden)]
pub use self::announced::dial_announced;
/// Exported for the runtime.
#[doc(hidden)]
pub use self::scheduler::{
    Runtimes, Stall, is_scheduled, program_runtime, schedule, schedule_session, yield_to_ready,
};
#[cfg(all(unix, feature = "stdio"))]
pub use self::stdio::StdioEndpoint;
#[cfg(feature = "websocket")]
pub use self::websocket::{HttpProxy, ParseProxyError, WebCertificate, WebConfig};
pub use self::{
    address::{Address, ParseAddressError},
    backoff::Backoff,
    bind::{BindError, ConfigError},
    channel::{
        Channel, ChannelId, ChannelReader, ChannelWriter, RawReader, RawWriter, ReadError, ResetCode,
        WriteError,
    },
    dialer::{DialError, Dialer},
    identity::{
        AUTHORITY_LIFETIME, AdmitError, Authority, CERTIFICATE_LIFETIME, CLOCK_SKEW, CertificateRefused,
        Certified, Credentials, Grant, INTERMEDIATE_LIFETIME, INVITATION_LIFETIME, Identity, IdentityError,
        Invitation, InvitationError, IssueOptions, IssueRecord, IssueRecords, Issued, Issuer, JoinError,
        JoinRequest, NAME_CHARS_MAX, Operator, PeerIdentity, PolicySignatureError, PrivateKey,
        RETURN_LIFETIME, REVOCATIONS_BYTES_MAX, RecordedChain, RevocationError, RevocationList, Revocations,
        RevokedOwner, Right, Role, SignedPolicy, is_name,
    },
    join::{CertificateRequest, Newcomer},
    listener::{Arrival, HandshakeError, Incoming, Listener},
    memory::{Link, MemoryConfig, MemoryEndpoint, MemoryNetwork},
    node_id::{NodeId, ParseNodeIdError},
    panic::panic_message,
    process_exit::is_deserted,
    quic::{BufferDrops, CongestionControl, QuicConfig, QuicEndpoint},
    session::{CloseCode, Session, SessionClosed, SessionStats},
    sniff::{Protocol, ProtocolError, Protocols, Visitor, VisitorStream, Visitors},
    stream::{RelayedChannel, StreamConfig, StreamEndpoint},
};
