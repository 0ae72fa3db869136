//! A QUIC connection with a program outside of the mesh, on which both sides open streams.

#[cfg(feature = "websocket")]
use std::net::{Ipv4Addr, Ipv6Addr};
use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use quinn::{Connection, ConnectionError, RecvStream, SendStream, TransportConfig};
use tokio::io::ReadBuf;

/// How many bytes of all streams may be unread, and how many may wait for the other side.
const WINDOW: u32 = 16 << 20;
/// How many bytes of one stream may be unread.
const STREAM_WINDOW: u32 = 256 << 10;
/// How often an idle connection is probed. It ends after 30 s of silence.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// A connection on which both sides open streams. Cheap to clone.
#[derive(Clone, Debug)]
pub struct QuicConnection(pub(super) Connection);

/// The half of a stream that reads.
#[derive(Debug)]
pub struct QuicReader(RecvStream);

/// The half of a stream that writes. Dropping it finishes the stream.
#[derive(Debug)]
pub struct QuicWriter(SendStream);

/// The settings of a connection on which the other side may have this many streams open.
pub(super) fn transport(streams: u32) -> TransportConfig {
    let mut transport = TransportConfig::default();
    transport.max_concurrent_bidi_streams(streams.into()).max_concurrent_uni_streams(0_u8.into());
    transport.receive_window(WINDOW.into()).send_window(WINDOW.into());
    transport.stream_receive_window(STREAM_WINDOW.into()).datagram_receive_buffer_size(None);
    transport.keep_alive_interval(Some(KEEP_ALIVE));
    transport
}

impl QuicConnection {
    /// Connects to a server that speaks `protocol` (ALPN), and may have `streams` streams open. The server has
    /// to prove the name `host` to `authorities`, as PEM, or else to the public authorities. A server on
    /// loopback has to prove nothing if there are no `authorities`. Needs the feature `websocket`.
    ///
    /// # Errors
    /// The handshake failed.
    #[cfg(feature = "websocket")]
    pub async fn dial(
        address: SocketAddr,
        host: &str,
        protocol: &str,
        authorities: Option<&str>,
        streams: u32,
    ) -> io::Result<Self> {
        use std::sync::Arc;

        let tls = if authorities.is_none() && address.ip().to_canonical().is_loopback() {
            crate::outside::unchecked::client(protocol.as_bytes())
        } else {
            crate::websocket::tls::client(authorities, protocol.as_bytes()).map(Arc::unwrap_or_clone)
        };
        let crypto = super::crypto::client(tls.map_err(io::Error::other)?).map_err(io::Error::other)?;
        let mut config = quinn::ClientConfig::new(crypto);
        config.transport_config(Arc::new(transport(streams)));
        let local =
            if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let endpoint = quinn::Endpoint::client(SocketAddr::new(local, 0))?;
        Ok(Self(endpoint.connect_with(config, address, host).map_err(io::Error::other)?.await?))
    }

    /// Opens a stream. The other side hears of it with its first byte.
    ///
    /// # Errors
    /// The connection has ended.
    pub async fn open(&self) -> io::Result<(QuicReader, QuicWriter)> {
        let (send, receive) = self.0.open_bi().await?;
        Ok((QuicReader(receive), QuicWriter(send)))
    }

    /// The next stream of the other side.
    ///
    /// # Errors
    /// The connection has ended.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn accept(&self) -> io::Result<(QuicReader, QuicWriter)> {
        let (send, receive) = self.0.accept_bi().await?;
        Ok((QuicReader(receive), QuicWriter(send)))
    }

    /// Ends the connection at once. Bytes that are on their way may be lost.
    pub fn close(&self, code: u32, reason: &str) {
        self.0.close(code.into(), reason.as_bytes());
    }

    /// Waits for the end of the connection. Cancel safe.
    pub async fn closed(&self) {
        self.0.closed().await;
    }

    /// Why the connection has ended. `None` while it is open.
    #[must_use]
    pub fn end(&self) -> Option<QuicEnd> {
        self.0.close_reason().map(|reason| match reason {
            ConnectionError::LocallyClosed => QuicEnd::Here,
            ConnectionError::ApplicationClosed(_) => QuicEnd::There,
            broken => QuicEnd::Broken(broken.into()),
        })
    }

    /// The address of the other side.
    #[must_use]
    pub fn remote_address(&self) -> SocketAddr {
        self.0.remote_address()
    }
}

/// Why a [`QuicConnection`] has ended.
#[derive(Debug)]
pub enum QuicEnd {
    /// This side has closed it.
    Here,
    /// The other side has closed it.
    There,
    /// The other side fell silent, or broke the protocol.
    Broken(io::Error),
}

impl QuicReader {
    /// Reads as `AsyncRead` does. A stream that the other side has reset is an error.
    pub fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.0.poll_read_buf(cx, buffer).map_err(io::Error::from)
    }

    /// Asks the other side to write no more.
    pub fn stop(&mut self, code: u32) {
        // Fails only for a stream that has ended.
        let _ended = self.0.stop(code.into());
    }
}

impl QuicWriter {
    /// Writes as `AsyncWrite` does.
    pub fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes).map_err(io::Error::from)
    }

    /// Says that no more bytes follow.
    pub fn finish(&mut self) {
        // Fails only for a stream that has ended.
        let _ended = self.0.finish();
    }

    /// Breaks the stream off, so that its reader gets an error.
    pub fn reset(&mut self, code: u32) {
        // Fails only for a stream that has ended.
        let _ended = self.0.reset(code.into());
    }

    /// Resolves to true when the other side has stopped reading or the connection has ended, and to false when
    /// the other side has received all of a finished stream.
    pub fn stopped(&self) -> impl Future<Output = bool> + Send + Sync + use<> {
        let stopped = self.0.stopped();
        async move { !matches!(stopped.await, Ok(None)) }
    }
}
