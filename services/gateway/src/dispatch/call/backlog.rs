//! Charges the memory budget for the data that piles up behind a stalled stream.
//!
//! The mesh and HTTP/2 fill a stream's flow-control windows while its reader is not reading. Reserving them for
//! every open stream would admit few streams. They are therefore reserved only from the moment the reader takes
//! an item until it finds the stream empty. An idle stream reserves nothing.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures_util::Stream;
use parking_lot::Mutex;
use qmesh::{Failure, NodeRef, Outcome, Receiver};
use qmesh_ingress::budget::{Account, Exhausted, Reservation, STALL_GRACE};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// An item above this size aborts its stream at once if the stream's backlog does not fit into the memory
/// budget. After a smaller item, the reader has a grace period to catch up.
const SMALL_ITEM_BYTES_MAX: usize = 64 << 10;

/// A stream that is aborted if it stalls and its backlog does not fit.
pub(super) struct Backlog {
    source: Arc<Source>,
    node: NodeRef,
    /// The size of the flow-control windows in front of the reader.
    window_bytes: usize,
    /// Aborts the stream, unless the reader returns first.
    eviction: Option<AbortOnDropHandle<()>>,
}

/// The state that an eviction needs, since a stalled stream is not polled.
struct Source {
    /// The items, or the reason why they were dropped.
    state: Mutex<Result<(Receiver<Bytes>, Reservation), Failure>>,
    on_abort: Box<dyn Fn(&Failure) + Send + Sync>,
}

impl Backlog {
    pub(super) fn new(
        items: Receiver<Bytes>,
        node: &NodeRef,
        account: Account,
        window_bytes: usize,
        on_abort: impl Fn(&Failure) + Send + Sync + 'static,
    ) -> Self {
        let state = Mutex::new(Ok((items, account.lasting().into_reservation())));
        let source = Arc::new(Source { state, on_abort: Box::new(on_abort) });
        Self { source, node: node.clone(), window_bytes, eviction: None }
    }

    /// Reserves the backlog until the next poll. Call this at the start if items arrive before the first poll.
    pub(super) fn expect_stall(&mut self, item_bytes: usize) -> Result<(), Failure> {
        let reserved = match &mut *self.source.state.lock() {
            // The mesh queues two items apart from its window.
            Ok((_, reservation)) => reservation.resize(self.window_bytes + 2 * item_bytes),
            Err(failure) => return Err(failure.clone()),
        };
        let Err(why) = reserved else { return Ok(()) };
        if item_bytes > SMALL_ITEM_BYTES_MAX {
            return Err(self.source.abort(why));
        }
        let source = Arc::clone(&self.source);
        self.eviction = Some(AbortOnDropHandle::new(self.node.spawn(async move {
            sleep(STALL_GRACE).await;
            source.abort(why);
        })));
        Ok(())
    }
}

impl Source {
    fn abort(&self, why: Exhausted) -> Failure {
        let failure = Failure::new(Outcome::Unknown, why.reason(), format!("the stream was aborted: {why}"));
        (self.on_abort)(&failure);
        *self.state.lock() = Err(failure.clone());
        failure
    }
}

// === impl Backlog ===

impl Stream for Backlog {
    type Item = Result<Bytes, Failure>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.eviction = None;
        let item = match &mut *self.source.state.lock() {
            Ok((items, reservation)) => match items.poll_recv(cx) {
                Poll::Ready(Ok(Some(item))) => item,
                empty_or_ended => {
                    reservation.release();
                    return empty_or_ended.map(Result::transpose);
                }
            },
            Err(failure) => return Poll::Ready(Some(Err(failure.clone()))),
        };
        Poll::Ready(Some(self.expect_stall(item.len()).map(|()| item)))
    }
}
