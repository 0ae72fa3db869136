//! The requests of a connection of HTTP/2. They run on the task of their connection, so that they end with
//! it, and so that many answers leave in one write.

use std::{
    collections::VecDeque,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use parking_lot::Mutex;

/// How many requests begin before the service and the connection have their turn. So the first answers leave
/// while later requests begin, and client and gateway work at the same time.
const BEGUN_AT_ONCE: usize = 16;
/// How many requests wait for a later turn. Further ones begin at once: the limit of HTTP/2 does not count
/// requests that the client has reset.
const WAITING_MAX: usize = 256;

/// The requests that are under way.
#[derive(Default)]
pub(super) struct Requests {
    new: Spawner,
    running: FuturesUnordered<BoxFuture<'static, ()>>,
}

/// Takes the requests from hyper, while the connection is polled.
#[derive(Clone, Default)]
pub(super) struct Spawner(Arc<Mutex<VecDeque<BoxFuture<'static, ()>>>>);

impl Requests {
    pub(super) fn spawner(&self) -> Spawner {
        self.new.clone()
    }

    /// Begins the next requests. Call this after each poll of the connection.
    pub(super) fn begin(&mut self, cx: &mut Context<'_>) {
        let mut new = self.new.0.lock();
        let count = new.len().saturating_sub(WAITING_MAX).max(BEGUN_AT_ONCE).min(new.len());
        self.running.extend(new.drain(..count));
        let has_more = !new.is_empty();
        drop(new);
        self.drive(cx);
        if has_more {
            // After `drive`, so that the services that it has woken run first.
            cx.waker().wake_by_ref();
        }
    }

    /// Lets each request that has begun go as far as it can.
    pub(super) fn drive(&mut self, cx: &mut Context<'_>) {
        while self.running.poll_next_unpin(cx) == Poll::Ready(Some(())) {}
    }

    pub(super) fn are_done(&self) -> bool {
        self.running.is_empty() && self.new.0.lock().is_empty()
    }
}

// === impl Spawner ===

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Spawner {
    fn execute(&self, request: F) {
        self.0.lock().push_back(Box::pin(request));
    }
}
