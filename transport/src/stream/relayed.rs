//! Sessions tunnelled through a relay, over a channel of another session.

use std::{
    fmt, io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{
    StreamConfig,
    sessions::{Ends, Sessions},
};
use crate::{
    Address, ChannelReader, ChannelWriter, Credentials, DialError, Incoming, NodeId, Session, tls::Tls,
};

/// One end of a channel that leads through a relay to another node. The two ends use end-to-end TLS, as over
/// TCP, so the relay can neither read nor modify their session.
#[derive(Debug)]
pub struct RelayedChannel {
    address: Address,
    stream: ChannelStream,
}

/// Adapts a channel to a byte stream.
#[derive(Debug)]
struct ChannelStream {
    reader: ChannelReader,
    writer: ChannelWriter,
    received: BytesMut,
    /// Dropped with the channel. It can keep the session with the relay open until then.
    _guard: Box<dyn fmt::Debug + Send>,
}

impl RelayedChannel {
    /// Wraps a channel to the named relay. `guard` is dropped with the channel, so it can keep the session
    /// with the relay open until then.
    pub fn new(
        relay: &str,
        reader: ChannelReader,
        writer: ChannelWriter,
        guard: impl fmt::Debug + Send + 'static,
    ) -> Self {
        let stream = ChannelStream { reader, writer, received: BytesMut::new(), _guard: Box::new(guard) };
        Self { address: Address::Relay(relay.to_owned()), stream }
    }

    /// Opens a session with the node at the other end.
    ///
    /// # Errors
    /// See [`Dialer::dial`](crate::Dialer::dial).
    ///
    /// # Cancel safety
    /// Cancelling resets the channel.
    pub async fn dial(
        self,
        credentials: Credentials,
        config: StreamConfig,
        expected: Option<NodeId>,
    ) -> Result<Arc<dyn Session>, DialError> {
        let (sessions, ends) = (Sessions::new(Arc::new(Tls::new(credentials)), config), self.ends());
        sessions.dial_over(Box::new(self.stream), ends, &self.address, expected).await
    }

    /// Returns the incoming peer that dials from the other end. A host without a certificate is rejected.
    #[must_use]
    pub fn accept(self, credentials: Credentials, config: StreamConfig) -> Incoming {
        let (sessions, ends) = (Sessions::new(Arc::new(Tls::new(credentials)), config), self.ends());
        let Self { address, stream } = self;
        let handshake = Box::pin(async move { sessions.accept_over(Box::new(stream), ends).await });
        Incoming { remote_address: address, handshake }
    }

    /// Returns the local and remote addresses of this stream. The result has no peer process id, so TLS stays
    /// on after the handshake.
    fn ends(&self) -> Ends {
        Ends { local: self.address.clone(), remote: self.address.clone(), process: None }
    }
}

// === impl ChannelStream ===

impl AsyncRead for ChannelStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { reader, received, .. } = self.get_mut();
        if buffer.remaining() > 0 {
            ready!(reader.poll_read(cx, received, buffer.remaining())).map_err(connection_reset)?;
            buffer.put_slice(received);
            received.clear();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ChannelStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut rest = Bytes::copy_from_slice(bytes);
        if !rest.is_empty() {
            ready!(self.writer.poll_write(cx, &mut rest)).map_err(connection_reset)?;
        }
        Poll::Ready(Ok(bytes.len() - rest.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.writer.finish().map_err(connection_reset))
    }
}

fn connection_reset(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionReset, error)
}
