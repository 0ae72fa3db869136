//! The application's handles to a session and its channels, and their drop behavior.

use std::{
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use bytes::Bytes;
use tokio::io::ReadBuf;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::{
    ChannelError, ChannelId, Machine, SessionError,
    carrier::Carrier,
    driver::drive,
    shared::{Shared, Waiters},
};
use crate::Config;

/// Keeps a session open. Each half of a channel has a clone.
#[derive(Clone, Debug)]
pub(crate) struct Handle(Arc<Owner>);

/// Closes the session when the last handle is dropped.
struct Owner(Arc<Shared>);

#[derive(Debug)]
pub(crate) struct Reader(Half);

#[derive(Debug)]
pub(crate) struct Writer {
    half: Half,
    /// Whether the last `write` was cancelled or failed. Dropping the writer then discards the rest of that
    /// write.
    is_unfinished: bool,
}

#[derive(Debug)]
struct Half {
    handle: Handle,
    id: ChannelId,
}

// === impl Handle ===

impl Handle {
    pub(crate) fn spawn(carrier: impl Carrier, config: Config) -> Self {
        let close_timeout = config.close_timeout;
        let shared = Arc::new(Shared::new(config));
        #[expect(clippy::disallowed_methods, reason = "the task ends when the last handle is dropped")]
        tokio::spawn(drive(carrier, Arc::clone(&shared), close_timeout));
        Self(Arc::new(Owner(shared)))
    }

    pub(crate) async fn open(&self) -> Result<(Reader, Writer), SessionError> {
        // Create the halves first, so that they close the channel if this future is dropped.
        let (reader, writer) = self.halves(self.shared().update(|state| state.machine.open())?);
        poll_fn(|cx| writer.poll(cx, |machine, id| machine.opened(id))).await?;
        Ok((reader, writer))
    }

    pub(crate) async fn accept(&self) -> Result<(Reader, Writer), SessionError> {
        loop {
            let incoming = self.shared().incoming.notified();
            if let Poll::Ready(id) = self.shared().update(|state| state.machine.accept()) {
                return Ok(self.halves(id?));
            }
            incoming.await;
        }
    }

    pub(crate) fn close(&self) {
        self.shared().update(|state| state.machine.shut_down());
    }

    pub(crate) async fn closed(&self) -> SessionError {
        self.shared().finished.cancelled().await;
        self.shared()
            .inspect(|state| state.outcome.clone())
            .expect("the driver sets the outcome before it finishes")
    }

    pub(crate) async fn flushed(&self) {
        let shared = self.shared();
        let last = shared.inspect(|state| state.batches_taken + u64::from(state.machine.has_output()));
        loop {
            let written = shared.written.notified();
            if shared.inspect(|state| state.batches_written >= last)
                || shared.finished.run_until_cancelled(written).await.is_none()
            {
                return;
            }
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.shared().inspect(|state| state.machine.reason().is_some())
    }

    fn halves(&self, id: ChannelId) -> (Reader, Writer) {
        let half = || Half { handle: self.clone(), id };
        (Reader(half()), Writer { half: half(), is_unfinished: false })
    }

    fn shared(&self) -> &Shared {
        &self.0.0
    }
}

// === impl Owner ===

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.update(|state| state.machine.shut_down());
    }
}

/// Omits the session's buffers, which hold application data and must not be logged.
impl std::fmt::Debug for Owner {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Owner").finish_non_exhaustive()
    }
}

// === impl Reader ===

impl Reader {
    pub(crate) fn poll_chunk(&mut self, cx: &Context<'_>) -> Poll<Result<Option<Bytes>, ChannelError>> {
        self.0.poll(cx, |waiters| &mut waiters.reader, Machine::read)
    }

    pub(crate) fn poll_read(
        &mut self,
        cx: &Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<(), ChannelError>> {
        self.0.poll(cx, |waiters| &mut waiters.reader, |machine, id| machine.read_into(id, buffer))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.0.release(Machine::close_read);
    }
}

// === impl Writer ===

impl Writer {
    pub(crate) async fn write(&mut self, mut data: Bytes) -> Result<(), ChannelError> {
        let mut is_queued = false;
        poll_fn(|cx| {
            let flushed = self.poll(cx, |machine, id| {
                if !is_queued {
                    ready!(machine.write(id, &mut data))?;
                    is_queued = true;
                }
                machine.flushed(id)
            });
            if is_queued {
                self.is_unfinished = !matches!(flushed, Poll::Ready(Ok(())));
            }
            flushed
        })
        .await
    }

    pub(crate) fn poll_write(&mut self, cx: &Context<'_>, data: &[u8]) -> Poll<Result<usize, ChannelError>> {
        let length = ready!(self.poll(cx, |machine, id| machine.write_from(id, data)))?;
        self.is_unfinished = false;
        Poll::Ready(Ok(length))
    }

    pub(crate) fn poll_flush(&mut self, cx: &Context<'_>) -> Poll<Result<(), ChannelError>> {
        self.poll(cx, |machine, id| machine.flushed(id))
    }

    pub(crate) fn close_write(&mut self) {
        self.half.handle.shared().update(|state| state.machine.close_write(self.half.id));
    }

    pub(crate) fn closed(&self) -> WaitForCancellationFutureOwned {
        let id = self.half.id;
        let token = self.half.handle.shared().update(|state| {
            let is_open = !state.machine.is_closed(id);
            is_open.then(|| state.waiters(id).closed.get_or_insert_default().clone())
        });
        let token = token.unwrap_or_else(|| {
            let token = CancellationToken::new();
            token.cancel();
            token
        });
        token.cancelled_owned()
    }

    fn poll<T>(&self, cx: &Context<'_>, attempt: impl FnOnce(&mut Machine, ChannelId) -> Poll<T>) -> Poll<T> {
        self.half.poll(cx, |waiters| &mut waiters.writer, attempt)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.half.release(if self.is_unfinished { Machine::abort_write } else { Machine::close_write });
    }
}

// === impl Half ===

impl Half {
    fn poll<T>(
        &self,
        cx: &Context<'_>,
        slot: fn(&mut Waiters) -> &mut Option<Waker>,
        attempt: impl FnOnce(&mut Machine, ChannelId) -> Poll<T>,
    ) -> Poll<T> {
        self.handle.shared().update(|state| {
            let result = attempt(&mut state.machine, self.id);
            if result.is_pending() {
                match slot(state.waiters(self.id)) {
                    Some(waker) => waker.clone_from(cx.waker()),
                    empty => *empty = Some(cx.waker().clone()),
                }
            }
            result
        })
    }

    /// Closes one direction. Releasing the second half also closes the channel.
    fn release(&self, end_direction: fn(&mut Machine, ChannelId)) {
        let waiters = self.handle.shared().update(|state| {
            end_direction(&mut state.machine, self.id);
            if !std::mem::replace(&mut state.waiters(self.id).is_half_dropped, true) {
                return None;
            }
            state.machine.close(self.id);
            state.waiters.remove(&self.id)
        });
        if let Some(token) = waiters.and_then(|waiters| waiters.closed) {
            token.cancel();
        }
    }
}
