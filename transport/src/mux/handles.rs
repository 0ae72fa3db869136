//! Session and channel handles on top of the multiplexer, independent of the underlying transport.

use std::{
    fmt,
    future::poll_fn,
    mem::DropGuard,
    task::{Context, Poll},
};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};

use super::{Mux, Waiter};
use crate::{
    Address, Channel, ChannelId, ChannelReader, ChannelWriter, CloseCode, PeerIdentity, RawReader, RawWriter,
    ReadError, ResetCode, Session, SessionClosed, SessionStats, WriteError, session::shorten_reason,
};

/// A handle's access to its side of a session. The side stays alive as long as any clone exists.
pub(crate) trait Side: Clone + Send + Sync + 'static {
    /// Runs `act` on the side, and makes sure that any resulting output is sent.
    fn act<T>(&self, act: impl FnOnce(&mut Mux) -> T) -> T;

    fn stats(&self) -> SessionStats;
}

/// The only handle of a session. Dropping it closes the session, even if channels still exist: they hold only
/// a clone of `side`.
pub(crate) struct MuxSession<S: Side> {
    pub(crate) side: S,
    pub(crate) peer: PeerIdentity,
    pub(crate) local: Address,
    pub(crate) remote: Address,
}

struct MuxReader<S: Side> {
    side: S,
    channel: u64,
}

struct MuxWriter<S: Side> {
    side: S,
    channel: u64,
}

// === impl MuxSession ===

impl<S: Side> MuxSession<S> {
    async fn wait<T>(&self, poll: fn(&mut Mux, Waiter<'_>) -> Poll<T>) -> T {
        let id = self.side.act(Mux::begin_wait);
        // Deregisters the waiter, even if this future is dropped.
        let _guard = DropGuard::new((), |()| {
            self.side.act(|mux| mux.end_wait(id));
        });
        poll_fn(|cx| self.side.act(|mux| poll(mux, Waiter { id, waker: cx.waker() }))).await
    }

    fn channel(&self, id: u64) -> Channel {
        Channel {
            id: ChannelId(id),
            reader: ChannelReader::new(MuxReader { side: self.side.clone(), channel: id }),
            writer: ChannelWriter::new(MuxWriter { side: self.side.clone(), channel: id }),
        }
    }
}

#[async_trait]
impl<S: Side> Session for MuxSession<S> {
    async fn open(&self) -> Result<Channel, SessionClosed> {
        self.wait(Mux::poll_open).await.map(|id| self.channel(id))
    }

    async fn accept(&self) -> Result<Channel, SessionClosed> {
        self.wait(Mux::poll_accept).await.map(|id| self.channel(id))
    }

    fn close(&self, code: CloseCode, reason: &str) {
        self.side.act(|mux| mux.close(code, shorten_reason(reason)));
    }

    async fn closed(&self) -> SessionClosed {
        self.wait(Mux::poll_ended).await
    }

    fn peer(&self) -> &PeerIdentity {
        &self.peer
    }

    fn local_address(&self) -> Address {
        self.local.clone()
    }

    fn remote_address(&self) -> Address {
        self.remote.clone()
    }

    fn stats(&self) -> SessionStats {
        self.side.stats()
    }
}

impl<S: Side> Drop for MuxSession<S> {
    fn drop(&mut self) {
        self.close(CloseCode::DROPPED, "");
    }
}

impl<S: Side> fmt::Debug for MuxSession<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Session(with {} {} at {})", self.peer.name(), self.peer.id().short(), self.remote)
    }
}

// === the halves of a channel ===

impl<S: Side> RawReader for MuxReader<S> {
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut BytesMut,
        limit: usize,
    ) -> Poll<Result<usize, ReadError>> {
        self.side.act(|mux| mux.poll_read(self.channel, cx, buffer, limit))
    }

    fn stop(&mut self, code: ResetCode) {
        self.side.act(|mux| mux.stop(self.channel, code));
    }
}

impl<S: Side> Drop for MuxReader<S> {
    fn drop(&mut self) {
        self.side.act(|mux| mux.drop_reader(self.channel));
    }
}

impl<S: Side> RawWriter for MuxWriter<S> {
    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &mut Bytes) -> Poll<Result<(), WriteError>> {
        self.side.act(|mux| mux.poll_write(self.channel, cx, bytes))
    }

    fn finish(&mut self) -> Result<(), WriteError> {
        self.side.act(|mux| mux.finish(self.channel))
    }

    fn reset(&mut self, code: ResetCode) {
        self.side.act(|mux| mux.reset(self.channel, code));
    }

    fn poll_stopped(&mut self, cx: &mut Context<'_>) -> Poll<WriteError> {
        self.side.act(|mux| mux.poll_stopped(self.channel, cx))
    }

    fn poll_delivered(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.side.act(|mux| mux.poll_delivered(self.channel, cx))
    }

    fn set_priority(&mut self, priority: i32) {
        self.side.act(|mux| mux.set_priority(self.channel, priority));
    }
}

impl<S: Side> Drop for MuxWriter<S> {
    fn drop(&mut self) {
        self.side.act(|mux| mux.drop_writer(self.channel));
    }
}
