//! Charges the memory budget for the data that piles up behind a stalled stream.
//!
//! The mesh and HTTP/2 fill a stream's flow-control windows while its reader is not reading. Reserving them for
//! every open stream would admit few streams. They are therefore reserved only from the moment the reader takes
//! an item until it finds the stream empty.
//!
//! The items that a handler has not read yet are charged exactly, by a [`StreamMeter`].

use std::{
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
};

use bytes::Bytes;
use futures_util::Stream;
use parking_lot::Mutex;
use qmesh::{
    Failure, NodeRef, Outcome, Receiver,
    raw::{Meter, StreamDirection},
};
use qmesh_ingress::budget::{Account, Exhausted, ReplyMeter, Reservation, STALL_GRACE, STALLED_STREAM_BYTES};
use tokio::{sync::mpsc, time::sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::dispatch::metadata::LateTrailers;

/// An item above this size aborts its stream at once if the stream's backlog does not fit into the memory
/// budget. After a smaller item, the reader has a grace period to catch up.
const SMALL_ITEM_BYTES_MAX: usize = 64 << 10;
/// The unread bytes of a stalled upload that its connection may hold: the receive window of HTTP/2.
const UPLOAD_WINDOW_BYTES: usize = 1 << 20;
/// Queued upload items up to this total size are part of the stream's fixed overhead.
const FREE_QUEUE_BYTES: usize = 8 << 10;

/// A stream that is aborted if it stalls and its backlog does not fit.
pub(super) struct Backlog {
    source: Arc<Source>,
    node: NodeRef,
    /// Whether the reader of an upload holds items that it has not passed on yet.
    has_batch: bool,
    /// Aborts the stream, unless the reader returns first.
    eviction: Option<AbortOnDropHandle<()>>,
}

/// Charges the reply and the queued items of a streaming call.
#[derive(Debug)]
pub(super) struct StreamMeter {
    reply: Arc<ReplyMeter>,
    account: Account,
    /// The bytes of the upload that the handler has not read yet.
    unread_bytes: Mutex<usize>,
    /// `None` if the call has no upload.
    pub(super) on_abort: Option<OnAbort>,
    trailers: Option<LateTrailers>,
}

/// Reports an aborted upload to its call.
#[derive(Clone, Debug)]
pub(super) struct OnAbort {
    pub(super) failed: Arc<OnceLock<Failure>>,
    pub(super) tx: mpsc::Sender<Failure>,
}

/// The state that an eviction needs, since a stalled stream is not polled.
struct Source {
    /// The items, or the reason why they were dropped.
    state: Mutex<Result<(Receiver<Bytes>, Reservation), Failure>>,
    /// `None` for a response stream.
    on_abort: Option<OnAbort>,
}

impl Backlog {
    /// Wraps a response stream. Its items arrive even if it is never polled.
    pub(super) fn download(
        items: Receiver<Bytes>,
        node: &NodeRef,
        account: Account,
    ) -> Result<Self, Failure> {
        let mut backlog = Self::new(items, node, account, None);
        backlog.expect_stall(0).map(|()| backlog)
    }

    /// Wraps an upload.
    pub(super) fn upload(
        items: Receiver<Bytes>,
        node: &NodeRef,
        account: Account,
        on_abort: OnAbort,
    ) -> Self {
        Self::new(items, node, account, Some(on_abort))
    }

    fn new(items: Receiver<Bytes>, node: &NodeRef, account: Account, on_abort: Option<OnAbort>) -> Self {
        let source =
            Arc::new(Source { state: Mutex::new(Ok((items, account.into_reservation()))), on_abort });
        Self { source, node: node.clone(), has_batch: false, eviction: None }
    }

    /// Reserves the backlog after an item, until the reader returns.
    fn expect_stall(&mut self, item_bytes: usize) -> Result<(), Failure> {
        let is_upload = self.source.on_abort.is_some();
        self.has_batch = is_upload;
        // The mesh queues two items of a response apart from its window.
        let bytes =
            STALLED_STREAM_BYTES + item_bytes + if is_upload { UPLOAD_WINDOW_BYTES } else { item_bytes };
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

impl Source {
    /// Resizes the reservation. The outer error means that the stream was aborted earlier.
    fn resize(&self, bytes: usize) -> Result<Result<(), Exhausted>, Failure> {
        let mut state = self.state.lock();
        state.as_mut().map(|(_, reservation)| reservation.resize(bytes)).map_err(|failure| failure.clone())
    }

    fn abort(&self, why: Exhausted) -> Failure {
        let failure = aborted(why, self.on_abort.as_ref());
        *self.state.lock() = Err(failure.clone());
        failure
    }
}

/// Returns the failure of a stream whose backlog does not fit, and reports it to `on_abort`.
fn aborted(why: Exhausted, on_abort: Option<&OnAbort>) -> Failure {
    let failure = Failure::new(Outcome::Unknown, why.reason(), format!("the stream was aborted: {why}"));
    if let Some(OnAbort { failed, tx }) = on_abort {
        // A failed send means that the call has already ended.
        drop(tx.try_send(failed.get_or_init(|| failure.clone()).clone()));
    }
    failure
}

// === impl Backlog ===

impl Stream for Backlog {
    type Item = Result<Bytes, Failure>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let eviction = self.eviction.take();
        let polled = match &mut *self.source.state.lock() {
            Ok((items, _)) => items.poll_recv(cx).map(Result::transpose),
            Err(failure) => return Poll::Ready(Some(Err(failure.clone()))),
        };
        let has_batch = std::mem::take(&mut self.has_batch);
        match &polled {
            Poll::Ready(Some(Ok(item))) => self.expect_stall(item.len())?,
            // The mesh collects items until none is ready, and only then passes them on, which may block. Its
            // next poll shows that it did not.
            Poll::Pending if has_batch => {
                // The client's window is empty, so only the mesh holds items.
                if self.source.resize(STALLED_STREAM_BYTES)?.is_err() {
                    self.eviction = eviction;
                }
                cx.waker().wake_by_ref();
            }
            _ => self.source.resize(0)?.map_err(|why| self.source.abort(why))?,
        }
        polled
    }
}

// === impl StreamMeter ===

impl StreamMeter {
    pub(super) fn new(reply: Arc<ReplyMeter>, account: Account, trailers: Option<LateTrailers>) -> Self {
        Self { reply, account, unread_bytes: Mutex::new(0), on_abort: None, trailers }
    }
}

impl Meter for StreamMeter {
    fn charge_reply(&self, bytes: usize) -> Result<(), Failure> {
        self.reply.charge_reply(bytes)
    }

    fn receive_trailers(&self, entries: Vec<(String, String)>) {
        if let Some(trailers) = &self.trailers {
            trailers.set(&entries);
        }
    }

    fn resize_items(&self, direction: StreamDirection, from: usize, to: usize) -> Result<(), Failure> {
        let resize = |from: usize, to: usize, free_bytes| {
            self.account.resize(from.saturating_sub(free_bytes), to.saturating_sub(free_bytes))
        };
        match direction {
            StreamDirection::Upload => {
                let mut unread = self.unread_bytes.lock();
                let total = *unread - from + to;
                resize(*unread, total, FREE_QUEUE_BYTES)
                    .map_err(|why| aborted(why, self.on_abort.as_ref()))?;
                *unread = total;
                Ok(())
            }
            // A `Backlog` covers this much, but learns the size of an item only when it is read.
            StreamDirection::Download => {
                resize(from, to, STALLED_STREAM_BYTES).map_err(|why| aborted(why, None))
            }
        }
    }
}
