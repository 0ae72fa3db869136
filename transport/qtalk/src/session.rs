//! A session: one connection that carries many channels.

use std::io;

use bytes::Bytes;
use futures_util::{Sink, Stream};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::{
    Channel, Config, SessionError,
    qmux::{self, ByteStream, Items},
    seam::Handle,
};

/// A session of [qtalk's qmux](crate::qmux): one connection on which both sides open [`Channel`]s.
///
/// A session over QUIC has the same methods, and its channels are QUIC streams.
///
/// Clones share the session. It closes when the last clone and the last channel are dropped.
///
/// ```
/// use qmesh_qtalk::{Config, Session};
/// use tokio::io::AsyncReadExt;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// // A TCP stream, a Unix socket or `tokio::io::join(stdin, stdout)` works in the same way.
/// let (left, right) = tokio::io::duplex(4096);
/// let client = Session::new(left, Config::default());
/// let server = Session::new(right, Config::default());
///
/// let mut asking = client.open().await?;
/// asking.write("hello".into()).await?;
/// asking.close_write();
///
/// let mut answering = server.accept().await?;
/// let mut question = String::new();
/// answering.read_to_string(&mut question).await?;
/// answering.write(question.to_uppercase().into()).await?;
/// answering.close();
///
/// let mut answer = String::new();
/// asking.read_to_string(&mut answer).await?;
/// assert_eq!(answer, "HELLO");
///
/// client.close();
/// client.closed().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Session {
    handle: Handle,
}

// === impl Session ===

impl Session {
    /// Starts a session on a byte stream, and spawns its background task. The session batches small messages
    /// itself, so set `TCP_NODELAY` on a TCP stream.
    ///
    /// # Panics
    /// If called outside a tokio runtime with timers enabled.
    pub fn new(io: impl AsyncRead + AsyncWrite + Send + 'static, config: Config) -> Self {
        Self::from_handle(Handle::Qmux(qmux::Handle::spawn(ByteStream::new(io), config)))
    }

    /// Starts a session on a message-based transport, such as the binary messages of a WebSocket. Each
    /// outgoing item is exactly one qmux message. Incoming items need not align with message boundaries.
    ///
    /// # Panics
    /// If called outside a tokio runtime with timers enabled.
    pub fn over_messages(
        io: impl Stream<Item = io::Result<Bytes>> + Sink<Bytes, Error = io::Error> + Send + 'static,
        config: Config,
    ) -> Self {
        Self::from_handle(Handle::Qmux(qmux::Handle::spawn(Items::new(io), config)))
    }

    pub(crate) const fn from_handle(handle: Handle) -> Self {
        Self { handle }
    }

    pub(crate) const fn out_of_order_bytes_max(&self) -> usize {
        self.handle.out_of_order_bytes_max()
    }

    /// Opens a channel, and waits for the peer's confirmation, without a timeout.
    ///
    /// # Errors
    /// [`SessionError::Refused`] and [`SessionError::TooManyChannels`] leave the session open. Any
    /// other error is the reason why the session ended.
    ///
    /// # Cancel safety
    /// Cancel safe. If the peer confirms after the future is dropped, the session closes that channel.
    pub async fn open(&self) -> Result<Channel, SessionError> {
        let (reader, writer) = self.handle.open().await?;
        Ok(Channel::new(reader, writer))
    }

    /// Waits for a channel that the peer opened. Several tasks may wait at once.
    ///
    /// The session confirms and queues each channel as it arrives. If the application accepts none for
    /// [`Config::stall_timeout`], the session closes the queued channels, and rejects new ones until the next
    /// `accept`.
    ///
    /// # Errors
    /// The session has ended. Channels that arrived before the peer disconnected are returned first.
    ///
    /// # Cancel safety
    /// A dropped future loses no channel.
    pub async fn accept(&self) -> Result<Channel, SessionError> {
        let (reader, writer) = self.handle.accept().await?;
        Ok(Channel::new(reader, writer))
    }

    /// Closes the session for all clones and channels. The session still sends its queued data, for
    /// at most [`Config::close_timeout`]; [`closed`](Self::closed) waits for that.
    ///
    /// Channels that are still open get no EOF, so the peer sees them as aborted. Close finished channels
    /// first.
    pub fn close(&self) {
        self.handle.close();
    }

    /// Waits until the session has ended and has dropped its byte stream, and returns the reason. After
    /// [`close`](Self::close), [`SessionError::Closed`] means that all queued data was written.
    ///
    /// Await this method before the program exits. If the peer has not acknowledged the close of every
    /// channel, the method also waits until the peer has been idle for a second. That additional wait is
    /// limited to [`Config::close_timeout`].
    pub async fn closed(&self) -> SessionError {
        self.handle.closed().await
    }

    /// Waits until the data of all completed writes has left the session's buffers, or the session has ended.
    /// QUIC buffers data until the peer has acknowledged it.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn flushed(&self) {
        self.handle.flushed().await;
    }

    /// Whether the session has ended. It may still be sending its queued data.
    pub fn is_closed(&self) -> bool {
        self.handle.is_closed()
    }
}
