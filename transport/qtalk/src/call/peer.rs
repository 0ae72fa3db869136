//! The RPC endpoint of a session, which makes outgoing calls and serves incoming ones.

use std::{
    collections::HashMap,
    panic::AssertUnwindSafe,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use tokio::{sync::Semaphore, task::JoinHandle};
use tokio_util::task::AbortOnDropHandle;

use super::{
    CallError, Dialect, FrameError, FrameReader, FrameWriter, Handlers, PeerConfig, Reply, Request, Room,
    frame, handlers::Handler, header::CallHeader, room::Reservation, serve,
};
use crate::{Channel, Codec, Session, SessionError, qmux::panic_message};

/// The incoming channels of a session that do not count towards `channel_room`.
const EXEMPT_CHANNELS: usize = 8;
/// The memory that each further incoming channel takes from `channel_room`.
const CHANNEL_BYTES: usize = 4 << 10;

/// Calls and serves functions on one session. Clones share the same peer.
///
/// The peer serves calls for as long as a clone exists, and each running call holds a clone. A server should
/// therefore hold the peer and await [`closed`](Self::closed). qtalk has no deadlines, so wrap calls in a
/// timeout. Dropping a call's future cancels the call.
#[derive(Clone, Debug)]
pub struct Peer(pub(super) Arc<State>);

#[derive(Debug)]
pub(super) struct State {
    pub(super) config: PeerConfig,
    pub(super) handlers: Handlers,
    /// The registered callbacks, keyed by cleaned selector.
    pub(super) callbacks: Mutex<HashMap<String, Handler>>,
    /// A permit for each handler that may run.
    pub(super) calls: Semaphore,
    /// Whether the latest incoming call used the short dialect.
    pub(super) last_call_was_short: AtomicBool,
    session: Session,
    /// The memory budget of this peer for incoming frames.
    room: Room,
    /// The task that accepts incoming channels.
    accept_task: OnceLock<AbortOnDropHandle<()>>,
    /// The message of the panic that has ended that task.
    accept_panic: OnceLock<Arc<str>>,
}

impl Peer {
    /// Creates a peer and starts serving incoming calls, each in its own task.
    ///
    /// # Panics
    ///
    /// If called outside a Tokio runtime.
    pub fn new(session: Session, config: PeerConfig, handlers: Handlers) -> Self {
        let state = Arc::new(State {
            handlers,
            callbacks: Mutex::default(),
            calls: Semaphore::new(config.calls_max.min(Semaphore::MAX_PERMITS)),
            last_call_was_short: AtomicBool::new(false),
            session: session.clone(),
            room: Room::new(config.held_bytes_max),
            accept_task: OnceLock::new(),
            accept_panic: OnceLock::new(),
            config,
        });
        state
            .accept_task
            .get_or_init(|| AbortOnDropHandle::new(spawn(accept_or_close(session, Arc::downgrade(&state)))));
        Self(state)
    }

    /// Calls a function, and decodes the first value of its response. Most functions expect a tuple of
    /// arguments.
    ///
    /// # Errors
    ///
    /// The error indicates whether the function may have run.
    pub async fn call<R: DeserializeOwned>(
        &self,
        selector: &str,
        arguments: &(impl Serialize + ?Sized),
    ) -> Result<R, CallError> {
        let frame = frame::from_value(self.codec(), arguments).map_err(CallError::NotSent)?;
        let reply = self.open(selector).await?.finish(frame).await?;
        self.codec().decode(&reply.value).map_err(|why| CallError::Unknown(why.into()))
    }

    /// Calls a function with already encoded arguments. The reply gives access to further values and to the
    /// stream.
    ///
    /// # Errors
    ///
    /// The error indicates whether the function may have run.
    pub async fn call_frame(&self, selector: &str, arguments: Bytes) -> Result<Reply, CallError> {
        let frame = frame::from_encoded(self.codec(), &arguments).map_err(CallError::NotSent)?;
        drop(arguments);
        self.open(selector).await?.finish(frame).await
    }

    /// Opens a channel, and sends the header of a call. From then on the remote function may run, even if no
    /// arguments follow.
    ///
    /// # Errors
    ///
    /// [`CallError::NotSent`]: the session has ended, or either side has too many channels.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, no arguments are sent. The header may have been sent.
    pub async fn open(&self, selector: &str) -> Result<Request, CallError> {
        let open = async {
            let header = frame::from_value(self.codec(), &CallHeader { dialect: self.dialect(), selector })?;
            let (reader, mut writer) = self.frame_halves(self.0.session.open().await?);
            writer.write_raw(header).await?;
            Ok::<_, FrameError>(Request { reader, writer })
        };
        open.await.map_err(CallError::NotSent)
    }

    /// Returns the session, for example to close it. The peer accepts all incoming channels of the session.
    pub fn session(&self) -> &Session {
        &self.0.session
    }

    /// The codec of all frames.
    pub fn codec(&self) -> Codec {
        self.0.config.codec
    }

    /// The dialect of the next outgoing call.
    pub fn dialect(&self) -> Dialect {
        let received_dialect =
            || if self.0.last_call_was_short.load(Relaxed) { Dialect::Short } else { Dialect::Selector };
        self.0.config.dialect.unwrap_or_else(received_dialect)
    }

    /// Waits until the session ends, and returns the reason.
    pub async fn closed(&self) -> SessionError {
        let reason = self.0.session.closed().await;
        self.0.accept_panic.get().cloned().map_or(reason, SessionError::Panicked)
    }

    pub(super) fn frame_halves(&self, channel: Channel) -> (FrameReader, FrameWriter) {
        let PeerConfig { codec, frame_bytes_max, .. } = self.0.config;
        let (reader, writer) = channel.split();
        (
            FrameReader::new(reader, codec, frame_bytes_max, self.new_reservation()),
            FrameWriter::new(writer, codec),
        )
    }

    pub(super) fn new_reservation(&self) -> Reservation {
        Reservation::empty(&self.0.room, self.0.config.shared_room.as_ref(), self.0.config.reserved_bytes)
    }
}

/// Closes the session if [`accept`] panics, since nothing would serve its calls.
async fn accept_or_close(session: Session, state: Weak<State>) {
    if let Err(panic) = AssertUnwindSafe(accept(session, Weak::clone(&state))).catch_unwind().await
        && let Some(state) = state.upgrade()
    {
        state.accept_panic.get_or_init(|| panic_message(&*panic).into());
        state.session.close();
    }
}

/// Spawns a task for each incoming channel, until the session ends. The session's channel limit also limits
/// these tasks. The error from `accept` is ignored, because [`Peer::closed`] reports it.
async fn accept(session: Session, state: Weak<State>) {
    // QUIC does not tell how much data waits behind a gap, so each of its channels pays for the worst case.
    let hidden_bytes = session.out_of_order_bytes_max();
    let exempt = Arc::new(Semaphore::new(if hidden_bytes == 0 { EXEMPT_CHANNELS } else { 0 }));
    while let Ok(channel) = session.accept().await
        && let Some(state) = state.upgrade()
    {
        let permit = Arc::clone(&exempt).try_acquire_owned().ok();
        let room = state.config.channel_room.as_ref().filter(|_| permit.is_none());
        let mut reservation = room.map(|room| Reservation::empty(room, None, 0));
        if reservation
            .as_mut()
            .is_some_and(|reservation| reservation.grow_to(CHANNEL_BYTES + hidden_bytes).is_err())
        {
            serve::shed(&Peer(state), channel);
            continue;
        }
        spawn(serve::channel(Peer(state), channel).map(move |()| drop((permit, reservation))));
    }
}

#[expect(clippy::disallowed_methods, reason = "this crate works without the runtime of qmesh")]
fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(task)
}
