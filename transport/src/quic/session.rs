//! A QUIC connection as a [`Session`].

use std::{fmt, net::SocketAddr, sync::Arc};

use async_trait::async_trait;
use quinn::{Connection, RecvStream, SendStream};

use super::{
    allowance::{AcceptedChannel, Allowance},
    bound::{BoundSocket, address},
    channel::{QuicReader, QuicWriter},
    connection::SharedConnection,
};
use crate::{
    Address, Channel, ChannelId, ChannelReader, ChannelWriter, CloseCode, PeerIdentity, Session,
    SessionClosed, SessionStats,
};

/// The only handle of a session. Its channels hold the connection but not this handle, so dropping
/// the handle closes the session.
pub(super) struct QuicSession {
    shared: Arc<SharedConnection>,
    peer: PeerIdentity,
    /// The address to which the local socket was bound when the session began.
    bound: SocketAddr,
    /// The peer's channel limit, and the number of channels that the peer has open.
    allowance: Arc<Allowance>,
}

// === impl QuicSession ===

impl QuicSession {
    /// Creates a session over `connection`, which belongs to the local endpoint `local_socket`.
    pub(super) fn new(connection: Connection, peer: PeerIdentity, local_socket: &BoundSocket) -> Self {
        let allowance = Arc::new(Allowance::new(local_socket.config.channels_max));
        let shared = Arc::new(SharedConnection::new(connection, local_socket.config.send_window));
        Self { shared, peer, bound: local_socket.local_addr(), allowance }
    }

    fn channel(&self, send: SendStream, recv: RecvStream, accepted: Option<Arc<AcceptedChannel>>) -> Channel {
        let shared = || Arc::clone(&self.shared);
        Channel {
            id: ChannelId(quinn::VarInt::from(send.id()).into_inner()),
            reader: ChannelReader::new(QuicReader::new(recv, shared(), accepted.clone())),
            writer: ChannelWriter::new(QuicWriter::new(send, shared(), accepted)),
        }
    }
}

#[async_trait]
impl Session for QuicSession {
    async fn open(&self) -> Result<Channel, SessionClosed> {
        let opened = self.shared.quinn().open_bi().await;
        let (send, recv) = opened.map_err(|error| self.shared.end_reason(&error))?;
        Ok(self.channel(send, recv, None))
    }

    async fn accept(&self) -> Result<Channel, SessionClosed> {
        let accepted = self.shared.quinn().accept_bi().await;
        let (send, recv) = accepted.map_err(|error| self.shared.end_reason(&error))?;
        let accepted_channel = self.allowance.accept(self.shared.quinn());
        Ok(self.channel(send, recv, Some(accepted_channel)))
    }

    fn close(&self, code: CloseCode, reason: &str) {
        self.shared.close(code, reason);
    }

    async fn closed(&self) -> SessionClosed {
        let error = self.shared.quinn().closed().await;
        self.shared.end_reason(&error)
    }

    fn peer(&self) -> &PeerIdentity {
        &self.peer
    }

    fn local_address(&self) -> Address {
        let ip = self.shared.quinn().local_ip().filter(|_| self.bound.ip().is_unspecified());
        let mut socket = self.bound;
        socket.set_ip(ip.unwrap_or_else(|| self.bound.ip()));
        address(socket)
    }

    fn remote_address(&self) -> Address {
        address(self.shared.quinn().remote_address())
    }

    fn stats(&self) -> SessionStats {
        let stats = self.shared.quinn().stats();
        SessionStats {
            round_trip: stats.path.rtt,
            min_round_trip: Some(stats.path.min_rtt),
            bytes_sent: stats.udp_tx.bytes,
            bytes_received: stats.udp_rx.bytes,
            packets_lost: stats.path.lost_packets,
        }
    }
}

impl Drop for QuicSession {
    fn drop(&mut self) {
        self.shared.close(CloseCode::DROPPED, "");
    }
}

impl fmt::Debug for QuicSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { peer, .. } = self;
        write!(f, "QuicSession(with {} {} at {})", peer.name(), peer.id().short(), self.remote_address())
    }
}
