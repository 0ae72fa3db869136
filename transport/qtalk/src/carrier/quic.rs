//! qtalk's binding to QUIC. Each channel is a QUIC stream, and the side that opens it first writes one byte.

mod halves;
mod writes;

use std::{
    io,
    net::SocketAddr,
    pin::pin,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::future::select;
use qmesh_transport::outside::{QuicConnection, QuicEnd, QuicPort};
use tokio::{
    runtime,
    sync::Semaphore,
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub(crate) use self::halves::{Reader, Writer};
use self::writes::Writes;
use crate::{ChannelError, Config, Session, SessionError, seam};

/// The name of the protocol (ALPN).
const PROTOCOL: &str = "qtalk-quic";
/// The code with which a stream or the connection is closed.
const CLOSE_CODE: u32 = 42;
/// The reason sent when the connection is closed. Go peers use this text to recognize a graceful close.
const CLOSE_REASON: &str = "close connection";
/// Grace period for sending the packet that closes the connection, before the program may exit.
const CLOSE_GRACE: Duration = Duration::from_millis(10);

/// A session. It closes when the last handle and the last channel are dropped.
#[derive(Clone, Debug)]
pub(crate) struct Handle(Arc<SessionState>);

#[derive(Debug)]
struct SessionState {
    connection: QuicConnection,
    /// Limits locally opened channels. QUIC itself limits the channels that the peer opens.
    outgoing_permits: Arc<Semaphore>,
    /// Cancelled when this side starts to close the session.
    closing: CancellationToken,
    /// One task for each dropped channel whose last bytes are still in flight.
    finishing: TaskTracker,
    /// Set if the session closed before the tasks in `finishing` completed, which means that data may be
    /// lost.
    stalled: Arc<OnceLock<()>>,
    /// How long a task in `finishing` waits for the peer to receive the last bytes.
    stall_timeout: Duration,
    writes: Writes,
    runtime: runtime::Handle,
}

pub(super) fn bind(address: SocketAddr, config: &Config) -> io::Result<QuicPort> {
    // `bind_lasting` binds a port for long-lived connections, on which both sides open streams.
    QuicPort::bind_lasting(address, PROTOCOL, streams_max(config))
}

pub(super) async fn dial(
    address: SocketAddr,
    host: &str,
    authorities: Option<&str>,
    config: &Config,
) -> io::Result<Session> {
    Ok(session(
        QuicConnection::dial(address, host, PROTOCOL, authorities, streams_max(config)).await?,
        config,
    ))
}

/// Starts a session, and spawns the task that closes it.
pub(super) fn session(connection: QuicConnection, config: &Config) -> Session {
    let state = SessionState {
        connection,
        outgoing_permits: Arc::new(Semaphore::new(config.channels_max.min(Semaphore::MAX_PERMITS))),
        closing: CancellationToken::new(),
        finishing: TaskTracker::new(),
        stalled: Arc::default(),
        stall_timeout: config.stall_timeout,
        writes: Writes::default(),
        runtime: runtime::Handle::current(),
    };
    let (connection, closing, finishing) =
        (state.connection.clone(), state.closing.clone(), state.finishing.clone());
    let (stalled, close_timeout) = (Arc::clone(&state.stalled), config.close_timeout);
    state.runtime.spawn(async move {
        if closing.run_until_cancelled(connection.closed()).await.is_none() {
            finishing.close();
            if timeout(close_timeout, finishing.wait()).await.is_err() {
                stalled.get_or_init(|| ());
            }
            connection.close(CLOSE_CODE, CLOSE_REASON);
        }
    });
    Session::from_handle(seam::Handle::Quic(Handle(Arc::new(state))))
}

fn streams_max(config: &Config) -> u32 {
    u32::try_from(config.channels_max.min(config.accept_queue_max)).unwrap_or(u32::MAX)
}

// === impl Handle, SessionState ===

impl Handle {
    pub(crate) async fn open(&self) -> Result<(Reader, Writer), SessionError> {
        let state = &self.0;
        let permit = Arc::clone(&state.outgoing_permits).try_acquire_owned();
        let permit = permit.map_err(|_full| SessionError::TooManyChannels)?;
        let opened = state.closing.run_until_cancelled(state.connection.open()).await;
        let (reader, writer) = opened.and_then(Result::ok).ok_or_else(|| state.end())?;
        let (reader, mut writer) = halves::split(state, reader, writer, Some(permit));
        match writer.write(b"!"[..].into()).await {
            Ok(()) => Ok((reader, writer)),
            Err(ChannelError::Session(end)) => Err(end),
            Err(_) => Err(SessionError::Refused),
        }
    }

    pub(crate) async fn accept(&self) -> Result<(Reader, Writer), SessionError> {
        let state = &self.0;
        let accepted = state.closing.run_until_cancelled(state.connection.accept()).await;
        let (reader, writer) = accepted.and_then(Result::ok).ok_or_else(|| state.end())?;
        Ok(halves::split(state, reader, writer, None))
    }

    pub(crate) fn close(&self) {
        self.0.closing.cancel();
    }

    pub(crate) async fn closed(&self) -> SessionError {
        self.0.connection.closed().await;
        if self.0.closing.is_cancelled() {
            sleep(CLOSE_GRACE).await;
        }
        self.0.end()
    }

    pub(crate) async fn flushed(&self) {
        select(pin!(self.0.writes.flushed()), pin!(self.0.connection.closed())).await;
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.is_closed()
    }
}

impl SessionState {
    fn is_closed(&self) -> bool {
        self.closing.is_cancelled() || self.connection.end().is_some()
    }

    /// Returns the reason why the session ended.
    fn end(&self) -> SessionError {
        // `There` means that the peer closed the connection, and `Here` that this side did.
        match self.connection.end() {
            Some(QuicEnd::There) => SessionError::PeerClosed,
            Some(QuicEnd::Broken(error)) => error.into(),
            _ if self.stalled.get().is_some() => SessionError::Stalled,
            Some(QuicEnd::Here) | None => SessionError::Closed,
        }
    }
}

impl Drop for SessionState {
    fn drop(&mut self) {
        self.closing.cancel();
    }
}
