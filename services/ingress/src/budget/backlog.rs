//! Charges the memory budget for the data that piles up behind a stalled stream.
//!
//! The mesh and HTTP/2 fill a stream's flow-control windows while its reader is not reading. Reserving them for
//! every open stream would admit few streams. They are therefore reserved only from the moment the reader takes
//! an item until it finds the stream empty.

use std::{
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
};

use bytes::Bytes;
use futures_util::Stream;
use parking_lot::Mutex;
use qmesh::{Failure, NodeRef, Outcome, Receiver};
use tokio::{sync::mpsc, time::sleep};
use tokio_util::task::AbortOnDropHandle;

use super::{
    account::{Account, Reservation, STALL_GRACE, STALLED_STREAM_BYTES},
    ledger::Exhausted,
};

/// An item above this size aborts its stream at once if the stream's backlog does not fit into the memory
/// budget. After a smaller item, the reader has a grace period to catch up.
const SMALL_ITEM_BYTES_MAX: usize = 64 << 10;
/// The unread bytes of a stalled upload that its connection may hold: the receive window of HTTP/2.
const UPLOAD_WINDOW_BYTES: usize = 1 << 20;

/// A stream that is aborted if it stalls and its backlog does not fit.
#[derive(Debug)]
pub struct Backlog {
    is_upload: bool,
    source: Arc<Source>,
    node: NodeRef,
    /// Whether the reader of an upload holds items that it has not passed on yet.
    has_batch: bool,
    /// Aborts the stream, unless the reader returns first.
    eviction: Option<AbortOnDropHandle<()>>,
}

/// Reports an aborted upload to its call.
#[derive(Clone, Debug)]
pub struct OnAbort {
    pub failed: Arc<OnceLock<Failure>>,
    pub tx: mpsc::Sender<Failure>,
}

/// The state that an eviction needs, since a stalled stream is not polled.
#[derive(Debug)]
struct Source {
    /// The items, or the reason why they were dropped.
    state: Mutex<Result<(Receiver<Bytes>, Reservation), Failure>>,
    on_abort: Option<OnAbort>,
}

impl Backlog {
    /// Wraps a response stream. Its items arrive even if it is never polled.
    pub fn download(items: Receiver<Bytes>, node: &NodeRef, account: Account) -> Result<Self, Failure> {
        let mut backlog = Self::new(items, node, account, None);
        backlog.expect_stall(0).map(|()| backlog)
    }

    /// Wraps an upload.
    pub fn upload(
        items: Receiver<Bytes>,
        node: &NodeRef,
        account: Account,
        on_abort: Option<OnAbort>,
    ) -> Self {
        Self { is_upload: true, ..Self::new(items, node, account, on_abort) }
    }

    fn new(items: Receiver<Bytes>, node: &NodeRef, account: Account, on_abort: Option<OnAbort>) -> Self {
        let source =
            Arc::new(Source { state: Mutex::new(Ok((items, account.into_reservation()))), on_abort });
        Self { is_upload: false, source, node: node.clone(), has_batch: false, eviction: None }
    }

    /// Reserves the backlog after an item, until the reader returns.
    fn expect_stall(&mut self, item_bytes: usize) -> Result<(), Failure> {
        let is_upload = self.is_upload;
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
pub fn aborted(why: Exhausted, on_abort: Option<&OnAbort>) -> Failure {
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
