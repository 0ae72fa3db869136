//! QUIC connections with external programs, on which both sides open streams.

#[cfg(feature = "websocket")]
use std::net::{Ipv4Addr, Ipv6Addr};
use std::{
    io,
    net::SocketAddr,
    pin::{Pin, pin},
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use quinn::{Connection, ConnectionError, RecvStream, SendStream, TransportConfig};
use tokio::io::ReadBuf;

/// Maximum number of unread bytes across all streams, and of bytes buffered for sending.
const WINDOW: u32 = 16 << 20;
/// Maximum number of unread bytes per stream.
const STREAM_WINDOW: u32 = 256 << 10;
/// The keep-alive interval. A connection closes after 30 s without a response.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// A QUIC connection with an external program, on which both sides open streams. Cheap to clone.
#[derive(Clone, Debug)]
pub struct QuicConnection(pub(super) Connection);

/// The reading half of a QUIC stream.
#[derive(Debug)]
pub struct QuicReader(RecvStream);

/// The writing half of a QUIC stream. Dropping it finishes the stream.
#[derive(Debug)]
pub struct QuicWriter(SendStream);

/// Builds the settings for a connection on which the peer may have up to `streams` streams open.
pub(super) fn transport(streams: u32) -> TransportConfig {
    let mut transport = TransportConfig::default();
    transport.max_concurrent_bidi_streams(streams.into()).max_concurrent_uni_streams(0_u8.into());
    transport.receive_window(WINDOW.into()).send_window(WINDOW.into());
    transport.stream_receive_window(STREAM_WINDOW.into()).datagram_receive_buffer_size(None);
    transport.keep_alive_interval(Some(KEEP_ALIVE));
    transport
}

impl QuicConnection {
    /// Maximum unread bytes of one stream, on a connection that was dialled or that a lasting port accepted.
    pub const STREAM_WINDOW_BYTES: usize = STREAM_WINDOW as usize;

    /// Connects to a server that speaks `protocol` (ALPN), and allows it up to `streams` open streams. The
    /// server's certificate must be valid for `host`, and be issued by one of the PEM `authorities` if given,
    /// or else by a public CA. A server on loopback is not verified unless `authorities` is given. Requires
    /// the `websocket` feature.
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
        let panic = super::crypto::CaughtPanic::default();
        let crypto =
            super::crypto::client(tls.map_err(io::Error::other)?, &panic).map_err(io::Error::other)?;
        let mut config = quinn::ClientConfig::new(crypto);
        config.transport_config(Arc::new(transport(streams)));
        let local =
            if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let endpoint = quinn::Endpoint::client(SocketAddr::new(local, 0))?;
        let connected = endpoint.connect_with(config, address, host).map_err(io::Error::other)?.await;
        panic.resume();
        Ok(Self(connected?))
    }

    /// Opens a stream. The peer sees it when its first byte arrives.
    ///
    /// # Errors
    /// The connection has closed.
    pub async fn open(&self) -> io::Result<(QuicReader, QuicWriter)> {
        let (send, receive) = self.0.open_bi().await?;
        Ok((QuicReader(receive), QuicWriter(send)))
    }

    /// Accepts the next stream that the peer opened.
    ///
    /// # Errors
    /// The connection has closed.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn accept(&self) -> io::Result<(QuicReader, QuicWriter)> {
        let (send, receive) = self.0.accept_bi().await?;
        Ok((QuicReader(receive), QuicWriter(send)))
    }

    /// Closes the connection immediately. Data in flight may be lost.
    pub fn close(&self, code: u32, reason: &str) {
        self.0.close(code.into(), reason.as_bytes());
    }

    /// Waits until the connection is closed. Cancel safe.
    pub async fn closed(&self) {
        self.0.closed().await;
    }

    /// Returns the close reason, or `None` while the connection is open.
    #[must_use]
    pub fn end(&self) -> Option<QuicEnd> {
        self.0.close_reason().map(|reason| match reason {
            ConnectionError::LocallyClosed => QuicEnd::Here,
            ConnectionError::ApplicationClosed(_) => QuicEnd::There,
            broken => QuicEnd::Broken(broken.into()),
        })
    }

    /// The address of the peer.
    #[must_use]
    pub fn remote_address(&self) -> SocketAddr {
        self.0.remote_address()
    }
}

/// The reason why a [`QuicConnection`] closed.
#[derive(Debug)]
pub enum QuicEnd {
    /// This side closed the connection.
    Here,
    /// The peer closed the connection.
    There,
    /// The peer stopped responding, or violated the protocol.
    Broken(io::Error),
}

impl QuicReader {
    /// Reads like `AsyncRead::poll_read`. Fails if the peer has reset the stream.
    pub fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.0.poll_read_buf(cx, buffer).map_err(io::Error::from)
    }

    /// Asks the peer to stop writing.
    pub fn stop(&mut self, code: u32) {
        // This fails only if the stream has already ended.
        let _ended = self.0.stop(code.into());
    }
}

impl QuicWriter {
    /// Writes like `AsyncWrite::poll_write`.
    pub fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes).map_err(io::Error::from)
    }

    /// Like [`poll_write`](Self::poll_write), without a copy. The connection keeps the written part of
    /// `bytes` until the peer has acknowledged it.
    pub fn poll_write_shared(&mut self, cx: &mut Context<'_>, bytes: Bytes) -> Poll<io::Result<usize>> {
        let mut chunks = [bytes];
        let written = pin!(self.0.write_chunks(&mut chunks)).poll(cx);
        written.map_ok(|written| written.bytes).map_err(io::Error::from)
    }

    /// Finishes the stream, telling the peer that no more bytes follow.
    pub fn finish(&mut self) {
        // This fails only if the stream has already ended.
        let _ended = self.0.finish();
    }

    /// Resets the stream, so that the peer's reads fail.
    pub fn reset(&mut self, code: u32) {
        // This fails only if the stream has already ended.
        let _ended = self.0.reset(code.into());
    }

    /// Resolves to `true` when the peer stops reading or the connection closes, and to `false` when the peer
    /// has received all of a finished stream.
    pub fn stopped(&self) -> impl Future<Output = bool> + Send + Sync + use<> {
        let stopped = self.0.stopped();
        async move { !matches!(stopped.await, Ok(None)) }
    }
}
