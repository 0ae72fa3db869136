//! The requests of a connection of HTTP/2. They run on the task of their connection, so that they end with
//! it, and so that many answers leave in one write.

use std::{
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use parking_lot::Mutex;

/// The requests that are under way.
#[derive(Default)]
pub(super) struct Requests {
    new: Spawner,
    running: FuturesUnordered<BoxFuture<'static, ()>>,
}

/// Takes the requests from hyper, while the connection is polled.
#[derive(Clone, Default)]
pub(super) struct Spawner(Arc<Mutex<Vec<BoxFuture<'static, ()>>>>);

impl Requests {
    pub(super) fn spawner(&self) -> Spawner {
        self.new.clone()
    }

    /// Lets each request go as far as it can. Call this after each poll of the connection.
    pub(super) fn drive(&mut self, cx: &mut Context<'_>) {
        self.running.extend(self.new.0.lock().drain(..));
        while self.running.poll_next_unpin(cx) == Poll::Ready(Some(())) {}
    }

    pub(super) fn are_done(&self) -> bool {
        self.running.is_empty()
    }
}

// === impl Spawner ===

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Spawner {
    fn execute(&self, request: F) {
        self.0.lock().push(Box::pin(request));
    }
}
