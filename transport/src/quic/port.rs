//! A QUIC port for external clients.

use std::{io, net::SocketAddr, sync::Arc};

use bytes::Bytes;
use quinn::{Connection, Endpoint, Incoming, RecvStream, SendStream, ServerConfig, TransportConfig};

use super::{
    crypto::{self, CaughtPanic},
    outsider::{self, QuicConnection},
};
use crate::{
    Credentials, PeerIdentity,
    outside::{
        PortTls,
        certificate::{PortCertificate, authenticated_peer},
    },
    tls::{HandshakeSetup, Verdict},
};

/// Maximum number of streams that a client may have open.
const STREAMS: u32 = 100;
/// Maximum number of unread bytes from a client, and of bytes buffered for sending to it.
const WINDOW: u32 = 2 << 20;
/// Maximum external clients waiting for their handshake. Further ones get no response.
const INCOMING_MAX: usize = 256;

/// A UDP port that serves one protocol to external clients over QUIC. Dropping it closes all its connections.
#[derive(Debug)]
pub struct QuicPort {
    endpoint: Endpoint,
    settings: Arc<PortSettings>,
}

/// The certificate and protocol that a port offers in each handshake.
#[derive(Debug)]
struct PortSettings {
    protocol: Vec<u8>,
    certificate: PortCertificate,
    transport: Arc<TransportConfig>,
}

/// An incoming connection from an external client, before its handshake. Dropping it refuses the connection.
#[derive(Debug)]
#[doc(alias = "IncomingConnection")]
pub struct QuicArrival {
    incoming: Incoming,
    settings: Arc<PortSettings>,
}

/// An established connection from an external client.
#[derive(Debug)]
#[doc(alias = "ExternalClient")]
pub struct QuicVisitor {
    connection: Connection,
    peer: Option<PeerIdentity>,
}

/// A bidirectional stream that an external client has opened. Dropping it finishes the stream.
#[derive(Debug)]
pub struct QuicStream {
    send: SendStream,
    receive: RecvStream,
}

impl QuicPort {
    /// Binds a port that serves `protocol` (ALPN).
    ///
    /// # Errors
    /// The OS failed to bind the address.
    pub fn bind(
        address: SocketAddr,
        protocol: &str,
        certificate: PortCertificate,
        mesh: Credentials,
    ) -> io::Result<Self> {
        let mut transport = TransportConfig::default();
        transport.max_concurrent_bidi_streams(STREAMS.into()).max_concurrent_uni_streams(0_u8.into());
        transport.receive_window(WINDOW.into()).send_window(WINDOW.into()).datagram_receive_buffer_size(None);
        // Present `certificate`, and verify client certificates against the mesh.
        let tls = PortTls::Own(certificate.clone(), mesh);
        Self::open(
            address,
            PortSettings { protocol: protocol.into(), certificate, transport: transport.into() },
            tls,
        )
    }

    /// Binds a port for long-lived connections, on which both sides open streams: see
    /// [`QuicArrival::connect`]. Each client may have up to `streams` streams open.
    ///
    /// # Errors
    /// The OS failed to bind the address.
    pub fn bind_lasting(address: SocketAddr, protocol: &str, streams: u32) -> io::Result<Self> {
        let (certificate, transport) = (PortCertificate::throwaway()?, outsider::transport(streams).into());
        // `Alone` means TLS without a mesh, so no client certificate is requested.
        let tls = PortTls::Alone(certificate.clone());
        Self::open(address, PortSettings { protocol: protocol.into(), certificate, transport }, tls)
    }

    fn open(address: SocketAddr, settings: PortSettings, tls: PortTls) -> io::Result<Self> {
        Ok(Self {
            endpoint: Endpoint::server(settings.setup(tls, &CaughtPanic::default())?.config, address)?,
            settings: Arc::new(settings),
        })
    }

    /// Returns the bound address.
    ///
    /// # Errors
    /// The OS failed to report the address.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.endpoint.local_addr()
    }

    /// Waits for the next client that has passed address validation. Returns `None` if the port is closed.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn accept(&self) -> Option<QuicArrival> {
        loop {
            let incoming = self.endpoint.accept().await?;
            if incoming.remote_address_validated() {
                return Some(QuicArrival { incoming, settings: Arc::clone(&self.settings) });
            }
            // Ask the client to validate its address. `retry` fails only if the address is already validated.
            drop(incoming.retry());
        }
    }
}

impl PortSettings {
    fn setup(&self, tls: PortTls, panic: &CaughtPanic) -> io::Result<HandshakeSetup<ServerConfig>> {
        // The handshake stores the result of checking the client's certificate in `verdict`.
        let HandshakeSetup { config, verdict } = tls.setup(Some(&self.protocol))?;
        let mut config = ServerConfig::with_crypto(crypto::server(config, panic).map_err(io::Error::other)?);
        config.transport_config(Arc::clone(&self.transport)).max_incoming(INCOMING_MAX);
        Ok(HandshakeSetup { config, verdict })
    }
}

impl QuicArrival {
    /// Performs the handshake. `mesh` verifies the client's certificate, if it presents one.
    ///
    /// # Errors
    /// The handshake failed.
    ///
    /// # Cancel safety
    /// Cancelling closes the connection.
    pub async fn handshake(self, mesh: Credentials) -> io::Result<QuicVisitor> {
        let tls = PortTls::Own(self.settings.certificate.clone(), mesh);
        self.connect(tls).await
    }

    /// Like [`handshake`](Self::handshake), but uses `tls` instead of the port's certificate.
    ///
    /// # Errors
    /// The handshake failed.
    pub async fn connect(self, tls: PortTls) -> io::Result<QuicVisitor> {
        let panic = CaughtPanic::default();
        let HandshakeSetup { config, verdict } = self.settings.setup(tls, &panic)?;
        let connected = async { self.incoming.accept_with(Arc::new(config))?.await }.await;
        panic.resume();
        Ok(QuicVisitor::new(connected?, &verdict))
    }

    /// The address of the client.
    #[must_use]
    pub fn remote_address(&self) -> SocketAddr {
        self.incoming.remote_address()
    }
}

impl QuicVisitor {
    fn new(connection: Connection, verdict: &Verdict) -> Self {
        Self { connection, peer: authenticated_peer(verdict) }
    }

    /// The client's identity, if it presented a mesh certificate.
    #[must_use]
    pub const fn peer(&self) -> Option<&PeerIdentity> {
        self.peer.as_ref()
    }

    /// Converts this into a connection on which both sides can open streams.
    #[must_use]
    pub fn into_connection(self) -> QuicConnection {
        QuicConnection(self.connection)
    }

    /// Accepts the next stream. Returns `None` if the connection has closed.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn accept(&self) -> Option<QuicStream> {
        let (send, receive) = self.connection.accept_bi().await.ok()?;
        Some(QuicStream { send, receive })
    }
}

impl QuicStream {
    /// Reads until the client finishes its half of the stream.
    ///
    /// # Errors
    /// The stream was aborted, or has more than `limit` bytes.
    pub async fn read_to_end(&mut self, limit: usize) -> io::Result<Vec<u8>> {
        self.receive.read_to_end(limit).await.map_err(io::Error::other)
    }

    /// Reads the next bytes. Returns `None` once the client has finished its half of the stream.
    ///
    /// # Errors
    /// The stream was aborted.
    pub async fn read(&mut self) -> io::Result<Option<Bytes>> {
        Ok(self.receive.read_chunk(usize::MAX, true).await?.map(|chunk| chunk.bytes))
    }

    /// Writes part of the response.
    ///
    /// # Errors
    /// The client has stopped reading.
    pub async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        Ok(self.send.write_all(bytes).await?)
    }

    /// Finishes the response. Returns whether the client acknowledged all of it.
    pub async fn finish(mut self) -> bool {
        self.send.finish().is_ok() && matches!(self.send.stopped().await, Ok(None))
    }
}

// === impl QuicPort ===

impl Drop for QuicPort {
    fn drop(&mut self) {
        self.endpoint.close(0_u8.into(), b"the port is closed");
    }
}
