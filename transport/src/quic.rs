//! Sessions over QUIC, with mutual TLS 1.3 and the ALPN protocol `qmesh/1`.
//!
//! ```text
//! dialer                                            acceptor
//!   |--- Initial: ClientHello ----------------------->|
//!   |<-- ServerHello, certificate, Finished ----------|
//!   |    checks the acceptor; is "connected"          |
//!   |--- certificate, Finished ---------------------->|
//!   |                         checks the dialer       |
//!   |<-- one byte on a unidirectional stream ---------|   or CONNECTION_CLOSE with a TLS alert
//!   |    dial() resolves                              |
//! ```
//!
//! The confirmation byte is our addition: without it, a rejected dialer would briefly see a working session.
//! Channels are plain bidirectional QUIC streams. This crate spawns no task for a session.
//!
//! A joining host, which has no certificate yet, uses another protocol on the same port: see `tls/admission`.

mod allowance;
mod bound;
mod channel;
mod config;
mod congestion;
mod connection;
mod crypto;
mod dial;
pub(crate) mod drops;
mod endpoint;
mod heap;
mod join;
mod join_client;
mod listen;
pub(crate) mod outsider;
#[cfg(target_os = "linux")]
mod packets;
pub(crate) mod port;
#[cfg(any(test, not(target_os = "linux")))]
mod portable;
mod punch;
mod reason;
mod runtime;
mod send_buffer;
mod session;
mod socket;

pub(crate) use self::join_client::{JoinReply, ask_for_certificate};
pub use self::{
    config::QuicConfig, congestion::CongestionControl, drops::BufferDrops, endpoint::QuicEndpoint,
};

/// The byte that an acceptor sends to confirm that it has accepted the dialer.
const CONFIRMED: u8 = 1;
