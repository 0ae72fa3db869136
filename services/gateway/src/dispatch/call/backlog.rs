//! Charges the memory budget for the data that piles up behind a stalled stream.
//!
//! The mesh and HTTP/2 fill a stream's flow-control windows while its reader is not reading. Reserving them for
//! every open stream would admit few streams. They are therefore reserved only from the moment the reader takes
//! an item until it finds the stream empty.
//!
//! An upload's reader is the mesh, which queues items for a local handler without reporting when they are taken.
//! The most recent items of an upload therefore stay charged.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures_util::Stream;
use parking_lot::Mutex;
use qmesh::{Failure, NodeRef, Outcome, Receiver};
use qmesh_ingress::budget::{Account, Exhausted, Reservation, STALL_GRACE, STALLED_STREAM_BYTES};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// An item above this size aborts its stream at once if the stream's backlog does not fit into the memory
/// budget. After a smaller item, the reader has a grace period to catch up.
const SMALL_ITEM_BYTES_MAX: usize = 64 << 10;
/// The unread bytes of a stalled upload that its connection may hold: the receive window of HTTP/2.
const UPLOAD_WINDOW_BYTES: usize = 1 << 20;
/// The number of batches of items that the mesh queues for a handler.
const QUEUED_BATCHES: usize = 64;
/// Queued items up to this total size are part of every stream's fixed overhead.
const FREE_QUEUE_BYTES: usize = 8 << 10;

/// A stream that is aborted if it stalls and its backlog does not fit.
pub(super) struct Backlog {
    source: Arc<Source>,
    node: NodeRef,
    /// `None` for a response stream.
    queue: Option<HandlerQueue>,
    /// Aborts the stream, unless the reader returns first.
    eviction: Option<AbortOnDropHandle<()>>,
}

/// Estimates the items of an upload that its handler may not have taken yet.
#[derive(Default)]
struct HandlerQueue {
    bytes: usize,
    largest_item: usize,
    /// Whether an item was added since the upload was last empty.
    has_batch: bool,
}

/// The state that an eviction needs, since a stalled stream is not polled.
struct Source {
    /// The items, or the reason why they were dropped.
    state: Mutex<Result<(Receiver<Bytes>, Reservation), Failure>>,
    on_abort: Box<dyn Fn(&Failure) + Send + Sync>,
}

impl Backlog {
    /// Wraps a response stream. Its items arrive even if it is never polled.
    pub(super) fn download(
        items: Receiver<Bytes>,
        node: &NodeRef,
        account: Account,
    ) -> Result<Self, Failure> {
        let mut backlog = Self::upload(items, node, account, |_| {});
        backlog.queue = None;
        backlog.expect_stall(0).map(|()| backlog)
    }

    /// Wraps an upload. `on_abort` is called if the upload is aborted.
    pub(super) fn upload(
        items: Receiver<Bytes>,
        node: &NodeRef,
        account: Account,
        on_abort: impl Fn(&Failure) + Send + Sync + 'static,
    ) -> Self {
        let state = Mutex::new(Ok((items, account.lasting().into_reservation())));
        let source = Arc::new(Source { state, on_abort: Box::new(on_abort) });
        Self { source, node: node.clone(), queue: Some(HandlerQueue::default()), eviction: None }
    }

    /// Returns a guard that keeps an upload's queued items charged after the mesh has dropped the upload.
    pub(super) fn keep_charged(&self) -> impl Send + use<> {
        Arc::clone(&self.source)
    }

    /// Reserves the backlog after an item, until the next poll.
    fn expect_stall(&mut self, item_bytes: usize) -> Result<(), Failure> {
        let bytes = match &mut self.queue {
            Some(queue) => UPLOAD_WINDOW_BYTES + queue.add(item_bytes) + item_bytes,
            // The mesh queues two items apart from its window.
            None => STALLED_STREAM_BYTES + 2 * item_bytes,
        };
        let reserved = self.source.resize(bytes)?;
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

impl HandlerQueue {
    /// Records an item, and returns the most that the queue can now hold.
    fn add(&mut self, item_bytes: usize) -> usize {
        self.largest_item = self.largest_item.max(item_bytes);
        let bytes_max = STALLED_STREAM_BYTES + self.largest_item;
        (self.bytes, self.has_batch) = ((self.bytes + item_bytes).min(bytes_max), true);
        STALLED_STREAM_BYTES.max(self.bytes)
    }

    /// Records that the upload is empty, and returns the bytes that stay charged. Each batch displaces a share of
    /// the earlier ones.
    fn end_batch(&mut self) -> usize {
        if std::mem::take(&mut self.has_batch) {
            self.bytes -= self.bytes / QUEUED_BATCHES;
        }
        self.bytes.saturating_sub(FREE_QUEUE_BYTES)
    }
}

impl Source {
    /// Resizes the reservation. The outer error means that the stream was aborted earlier.
    fn resize(&self, bytes: usize) -> Result<Result<(), Exhausted>, Failure> {
        let mut state = self.state.lock();
        state.as_mut().map(|(_, reservation)| reservation.resize(bytes)).map_err(|failure| failure.clone())
    }

    fn abort(&self, why: Exhausted) -> Failure {
        let failure = Failure::new(Outcome::Unknown, why.reason(), format!("the stream was aborted: {why}"));
        (self.on_abort)(&failure);
        *self.state.lock() = Err(failure.clone());
        failure
    }
}

// === impl Backlog ===

impl Drop for Backlog {
    fn drop(&mut self) {
        // Close the stream now, even if a guard keeps the reservation.
        if let Ok((items, _)) = &mut *self.source.state.lock() {
            *items = Receiver::of([]);
        }
    }
}

impl Stream for Backlog {
    type Item = Result<Bytes, Failure>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.eviction = None;
        let polled = match &mut *self.source.state.lock() {
            Ok((items, _)) => items.poll_recv(cx).map(Result::transpose),
            Err(failure) => return Poll::Ready(Some(Err(failure.clone()))),
        };
        if let Poll::Ready(Some(Ok(item))) = &polled {
            self.expect_stall(item.len())?;
        } else {
            let bytes = self.queue.as_mut().map_or(0, HandlerQueue::end_batch);
            self.source.resize(bytes)?.map_err(|why| self.source.abort(why))?;
        }
        polled
    }
}
