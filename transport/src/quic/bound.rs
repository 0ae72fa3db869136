//! State shared by the listener, the dialer and the sessions of one endpoint.

use std::{
    fmt,
    net::SocketAddr,
    sync::{Arc, atomic::AtomicBool},
};

use parking_lot::Mutex;
use quinn::{Endpoint, ServerConfig, TransportConfig};
use tokio_util::sync::CancellationToken;

use super::{QuicConfig, drops::SmallBuffer, punch::Puncher};
use crate::{Address, tls::Tls};

/// A bound UDP socket with its settings.
pub(super) struct BoundSocket {
    pub(super) endpoint: Endpoint,
    /// Sends the packets for NAT hole punching.
    pub(super) puncher: Mutex<Puncher>,
    pub(super) small_buffer: Mutex<Option<SmallBuffer>>,
    pub(super) tls: Tls,
    pub(super) config: QuicConfig,
    /// The local address of the socket.
    pub(super) bound: Mutex<SocketAddr>,
    /// The transport settings of sessions that we dial.
    pub(super) dialing: Arc<TransportConfig>,
    /// The settings of sessions that we accept, if we listen.
    pub(super) accepting: Option<ServerConfig>,
    /// Cancelled when the listener is closed.
    pub(super) listening: CancellationToken,
    /// Whether joining hosts may request a certificate.
    pub(super) admits_newcomers: AtomicBool,
}

/// Converts a socket address to its canonical form. A dual-stack socket reports IPv4 peers as IPv4-mapped
/// IPv6 addresses.
pub(super) fn address(mut socket: SocketAddr) -> Address {
    socket.set_ip(socket.ip().to_canonical());
    Address::quic(socket)
}

// === impl BoundSocket ===

impl BoundSocket {
    pub(super) fn local_addr(&self) -> SocketAddr {
        *self.bound.lock()
    }
}

impl fmt::Debug for BoundSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BoundSocket({} {:?})", self.local_addr(), self.tls.credentials())
    }
}
