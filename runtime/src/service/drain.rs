//! The drain of a node: the part of a graceful shutdown in which running calls and open streams may
//! finish. This file knows who has to learn that the drain begins, which streams it waits for, and
//! when the remaining streams are cut.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use slab::Slab;
use tokio::time::{Duration, Instant};

use crate::call::{Caller, Cancel, Failure, Reason};

/// After this time without an item, the drain no longer waits for a stream that the node's own
/// program started: the program does something else, and may itself wait for the drain.
const STILL_MAX: Duration = Duration::from_millis(500);

/// The drain of a node, from its announcement until the remaining streams are cut.
#[derive(Debug)]
pub(crate) struct Drain {
    node: String,
    begun: Arc<Cancel>,
    streams_cut: Cancel,
    /// How many calls the drain waits for: calls with streams, and calls in the layers of a
    /// service, that this node serves or relays for command lines.
    served: AtomicUsize,
    /// The calls with streams among them, for reports to people.
    streams: Mutex<Slab<ServedStream>>,
    /// How many calls with streams this node makes to other nodes.
    own: AtomicUsize,
    /// When one of the `own` streams last made progress since the drain began.
    own_moved: Mutex<Option<Instant>>,
    /// How many pieces of the program's work beside the node the drain waits for.
    work: AtomicUsize,
}

/// A call with streams that this node serves or relays.
#[derive(Debug)]
pub(crate) struct ServedStream {
    pub(crate) service: Cow<'static, str>,
    pub(crate) method: Cow<'static, str>,
    pub(crate) caller: Caller,
}

/// A call that the drain waits for until this value is dropped.
#[derive(Debug)]
pub(crate) struct DrainedCall {
    drain: Arc<Drain>,
    /// The place in [`Drain::streams`], if the call has streams.
    stream: Option<usize>,
}

/// Work of the program that the drain waits for until this value is dropped.
#[derive(Debug)]
pub(crate) struct DrainedWork(Arc<Drain>);

/// Counts a call with streams that the node makes itself.
struct OwnStream<'a>(&'a Drain);

impl Drain {
    /// The drain of the node with that name. It has not begun.
    pub(crate) fn new(node: &str) -> Self {
        Self {
            node: node.to_owned(),
            begun: Arc::default(),
            streams_cut: Cancel::default(),
            served: AtomicUsize::new(0),
            streams: Mutex::default(),
            own: AtomicUsize::new(0),
            own_moved: Mutex::default(),
            work: AtomicUsize::new(0),
        }
    }

    pub(crate) fn begin(&self) {
        self.own_moved.lock().get_or_insert_with(Instant::now);
        self.begun.cancel();
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.begun.is_cancelled()
    }

    /// A flag that is set when the drain begins.
    pub(crate) fn beginning(&self) -> Arc<Cancel> {
        Arc::clone(&self.begun)
    }

    /// Resolves when the drain begins. Cancel safe.
    pub(crate) async fn begun(&self) {
        self.begun.cancelled().await;
    }

    /// Makes the drain wait for a call until the returned value is dropped.
    pub(crate) fn track(self: &Arc<Self>, stream: Option<ServedStream>) -> DrainedCall {
        self.served.fetch_add(1, Relaxed);
        let stream = stream.map(|stream| self.streams.lock().insert(stream));
        DrainedCall { drain: Arc::clone(self), stream }
    }

    /// The open streams by method and caller, for people: `1 stream of shop.Orders/sales of
    /// gateway`.
    pub(crate) fn streams(&self) -> Vec<String> {
        let mut counts = BTreeMap::new();
        for (_, ServedStream { service, method, caller }) in &*self.streams.lock() {
            *counts.entry(format!("{service}/{method} of {}", caller.name())).or_insert(0_usize) += 1;
        }
        counts.into_iter().map(|(which, count)| format!("{} of {which}", counted(count, "stream"))).collect()
    }

    /// Runs a call with streams that this node makes itself, and notes when it makes progress.
    pub(crate) async fn watch<T>(&self, call: impl Future<Output = T>) -> T {
        self.own.fetch_add(1, Relaxed);
        let _own = OwnStream(self);
        let mut call = std::pin::pin!(call);
        std::future::poll_fn(|cx| {
            // The call is only polled when an item arrives, leaves, or finds room.
            if self.has_begun() {
                *self.own_moved.lock() = Some(Instant::now());
            }
            call.as_mut().poll(cx)
        })
        .await
    }

    /// Makes the drain wait for work of the program until the returned value is dropped.
    pub(crate) fn track_work(self: &Arc<Self>) -> DrainedWork {
        self.work.fetch_add(1, Relaxed);
        DrainedWork(Arc::clone(self))
    }

    /// Whether the drain has to wait for work of the program.
    pub(crate) fn waits_for_work(&self) -> bool {
        self.work.load(Relaxed) > 0
    }

    /// Whether the drain has to wait for calls, streams or work.
    pub(crate) fn is_busy(&self, now: Instant) -> bool {
        let moves = |moved: Instant| now.saturating_duration_since(moved) < STILL_MAX;
        self.waits_for_work()
            || self.serves_streams()
            || (self.own.load(Relaxed) > 0 && self.own_moved.lock().is_some_and(moves))
    }

    /// Whether the drain has to wait for calls that this node serves or relays.
    pub(crate) fn serves_streams(&self) -> bool {
        self.served.load(Relaxed) > 0
    }

    /// Cuts the streams that this node still serves or relays.
    pub(crate) fn cut(&self) {
        self.streams_cut.cancel();
    }
}

/// `1 stream`, `2 streams`.
pub(crate) fn counted(count: usize, one: &str) -> String {
    format!("{count} {one}{}", if count == 1 { "" } else { "s" })
}

impl DrainedCall {
    /// Resolves when the streams are cut, with the reason for their other ends. Cancel safe.
    pub(crate) async fn cut(&self) -> Failure {
        self.drain.streams_cut.cancelled().await;
        let detail = format!("{} drains, and its time limit for open streams has passed", self.drain.node);
        Failure::unknown(Reason::Unavailable, detail)
    }
}

// === impl DrainedCall, DrainedWork, OwnStream ===

impl Drop for DrainedCall {
    fn drop(&mut self) {
        if let Some(stream) = self.stream {
            drop(self.drain.streams.lock().try_remove(stream));
        }
        self.drain.served.fetch_sub(1, Relaxed);
    }
}

#[cfg(feature = "run")]
impl DrainedWork {
    /// Resolves when the drain waits no longer. Cancel safe.
    pub(crate) async fn cut(&self) {
        self.0.streams_cut.cancelled().await;
    }
}

impl Drop for DrainedWork {
    fn drop(&mut self) {
        self.0.work.fetch_sub(1, Relaxed);
    }
}

impl Drop for OwnStream<'_> {
    fn drop(&mut self) {
        self.0.own.fetch_sub(1, Relaxed);
    }
}
