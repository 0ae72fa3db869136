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
/// A session over QUIC has the same methods, and its channels are the streams of QUIC.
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
    /// Begins a session on a byte stream, and spawns its one task. The session gathers small
    /// messages by itself, so a TCP stream should have `TCP_NODELAY`.
    ///
    /// # Panics
    /// Outside of a tokio runtime with a timer.
    pub fn new(io: impl AsyncRead + AsyncWrite + Send + 'static, config: Config) -> Self {
        Self::of(Handle::Qmux(qmux::Handle::spawn(ByteStream::new(io), config)))
    }

    /// Begins a session on a carrier of items, such as the binary messages of a WebSocket. Each
    /// item that the session sends is exactly one message. The peer may cut its items anywhere.
    ///
    /// # Panics
    /// Outside of a tokio runtime with a timer.
    pub fn over_messages(
        io: impl Stream<Item = io::Result<Bytes>> + Sink<Bytes, Error = io::Error> + Send + 'static,
        config: Config,
    ) -> Self {
        Self::of(Handle::Qmux(qmux::Handle::spawn(Items::new(io), config)))
    }

    pub(crate) const fn of(handle: Handle) -> Self {
        Self { handle }
    }

    /// Opens a channel, and waits for the peer's confirmation. This wait has no time limit.
    ///
    /// # Errors
    /// [`SessionError::Refused`] and [`SessionError::TooManyChannels`] leave the session open. Any
    /// other error is the reason why the session ended.
    ///
    /// # Cancel safety
    /// A dropped future leaves nothing behind. If the peer confirms later, the session closes that
    /// channel.
    pub async fn open(&self) -> Result<Channel, SessionError> {
        let (reader, writer) = self.handle.open().await?;
        Ok(Channel::new(reader, writer))
    }

    /// Waits for a channel that the peer opened. Several tasks may wait at once.
    ///
    /// The session confirms a channel when it arrives, and queues it. If the program accepts nothing
    /// for [`Config::stall_timeout`], the session closes the queued channels, and refuses new ones
    /// until the next `accept`.
    ///
    /// # Errors
    /// The session has ended. Channels that arrived before the peer left are returned first.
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
    /// A channel that is still open gets no end-of-file, so the peer sees that it was cut off. Close
    /// complete channels first.
    pub fn close(&self) {
        self.handle.close();
    }

    /// Waits until the session has ended and has dropped its byte stream, and returns the reason.
    /// After [`close`](Self::close), [`SessionError::Closed`] says that all queued data was written.
    ///
    /// A program should wait for this before it exits. If the peer has not answered the closing of
    /// every channel, the wait goes on until the peer has been silent for a second, but for at most
    /// another [`Config::close_timeout`].
    pub async fn closed(&self) -> SessionError {
        self.handle.closed().await
    }

    /// Whether the session has ended. It may still be sending its queued data.
    pub fn is_closed(&self) -> bool {
        self.handle.is_closed()
    }
}
