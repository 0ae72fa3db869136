//! The requests of an HTTP/2 connection. They run on the connection's task, so that they are dropped with it
//! and many responses share one write.

use std::{
    collections::VecDeque,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use parking_lot::Mutex;

/// Number of requests to start before yielding to the service and the connection. Early responses are then
/// sent while later requests start, so client and gateway work in parallel.
const START_BATCH_SIZE: usize = 16;
/// Maximum requests queued for a later poll. Further requests start immediately, because HTTP/2's stream
/// limit does not count requests that the client has reset.
const WAITING_MAX: usize = 256;

/// The requests in flight.
#[derive(Default)]
pub(super) struct Requests {
    /// Requests that hyper has handed over, and that have not started yet.
    queued: Spawner,
    running: FuturesUnordered<BoxFuture<'static, ()>>,
}

/// Receives requests from hyper while the connection is polled.
#[derive(Clone, Default)]
pub(super) struct Spawner(Arc<Mutex<VecDeque<BoxFuture<'static, ()>>>>);

impl Requests {
    pub(super) fn spawner(&self) -> Spawner {
        self.queued.clone()
    }

    /// Starts the next requests. Call this after each poll of the connection.
    pub(super) fn start_next(&mut self, cx: &mut Context<'_>) {
        let mut queued = self.queued.0.lock();
        let count = queued.len().saturating_sub(WAITING_MAX).max(START_BATCH_SIZE).min(queued.len());
        self.running.extend(queued.drain(..count));
        let has_more = !queued.is_empty();
        drop(queued);
        self.drive(cx);
        if has_more {
            // Wake this task only after `drive`, so that the services that `drive` woke run first.
            cx.waker().wake_by_ref();
        }
    }

    /// Polls the started requests.
    pub(super) fn drive(&mut self, cx: &mut Context<'_>) {
        while self.running.poll_next_unpin(cx) == Poll::Ready(Some(())) {}
    }

    pub(super) fn are_done(&self) -> bool {
        self.running.is_empty() && self.queued.0.lock().is_empty()
    }
}

// === impl Spawner ===

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Spawner {
    fn execute(&self, request: F) {
        self.0.lock().push_back(Box::pin(request));
    }
}
