//! Ends the streams of other programs early in a drain, if there is evidence that they are endless.
//!
//! A handler ends its own endless streams. A port or an import cannot ask whether a stream is endless, so it judges by
//! its age and its traffic. It fails the stream, which therefore never looks complete.

use std::{sync::Arc, task::Poll, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt as _, Stream, StreamExt as _, future::BoxFuture, stream};
use parking_lot::Mutex;
use qmesh::{Failure, NodeRef, Outcome, Reason, Receiver};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// The default time in which an endless stream may end by itself.
const ENDLESS_GRACE: Duration = Duration::from_secs(1);
/// Each event in a drain adds this to the grace of a young event stream. A result in parts, such as a language model's
/// answer, thus finishes if it has ten events per second.
const GRACE_PER_EVENT: Duration = Duration::from_millis(100);
/// An exchange counts as endless if it is older than this and than the drain timeout when the drain begins.
pub(crate) const ENDLESS_AGE_MIN: Duration = Duration::from_secs(25);
/// Streams that have averaged this many bytes per second are a transfer. An uploaded item counts as at least that many.
pub(crate) const TRANSFER_RATE_MIN: u64 = 4 << 10;
/// A stream that has waited this long for its reader is a transfer too.
const BACKPRESSURE_MIN: Duration = Duration::from_secs(1);
/// The interval at which a drain judges a stream again.
const JUDGE_EVERY: Duration = Duration::from_millis(250);

/// The streams of one call, whose response may never end. Clones refer to the same call.
///
/// A drain fails them after a second if they are older than its timeout, or after the node's
/// [`stream_grace`](qmesh::Config::stream_grace). A download or an upload has the whole drain.
#[derive(Clone, Debug)]
pub struct OpenEnded {
    node: NodeRef,
    stop: Option<CancellationToken>,
    opened_at: Instant,
    traffic: Arc<Mutex<Traffic>>,
    cut: CancellationToken,
}

#[derive(Clone, Copy, Debug, Default)]
struct Traffic {
    bytes: u64,
    has_waited_for_reader: bool,
}

/// Resolves when a drain stops waiting for a request that starts now and may be a long poll. Returns the failure for its caller.
pub async fn long_poll_due(node: &NodeRef) -> Failure {
    let opened_at = Instant::now();
    node.draining().await;
    sleep(grace(node, opened_at).unwrap_or(Duration::MAX)).await;
    failure()
}

/// Like [`long_poll_due`], for a connection whose protocol can ask its peers to end it, such as a WebSocket.
pub async fn endless_due(node: NodeRef) -> Failure {
    node.draining().await;
    sleep(node.stream_grace().unwrap_or(ENDLESS_GRACE)).await;
    failure()
}

/// Fails a stream in a drain, unless it is young and has ten items per second.
/// This is for server-sent events that answer a GET, whose client then reconnects.
#[must_use]
pub fn subscription<T: Send + 'static>(
    node: NodeRef,
    mut events: impl Stream<Item = Result<T, Failure>> + Send + Unpin + 'static,
) -> Receiver<T> {
    let extension = Arc::<Mutex<Duration>>::default();
    let mut due = subscription_due(node, Instant::now(), Arc::clone(&extension)).boxed();
    Receiver::from_stream(stream::poll_fn(move |cx| {
        if due.poll_unpin(cx).is_ready() {
            return Poll::Ready(Some(Err(failure())));
        }
        let polled = events.poll_next_unpin(cx);
        if polled.is_ready() {
            *extension.lock() += GRACE_PER_EVENT;
        }
        polled
    }))
}

async fn subscription_due(node: NodeRef, opened_at: Instant, extension: Arc<Mutex<Duration>>) {
    node.draining().await;
    if let Some(fixed) = grace(&node, opened_at) {
        return sleep(fixed).await;
    }
    *extension.lock() = Duration::ZERO;
    let mut left = ENDLESS_GRACE;
    while !left.is_zero() {
        sleep(left).await;
        left = std::mem::take(&mut *extension.lock());
    }
}

impl OpenEnded {
    /// Follows the drain of this node.
    #[must_use]
    pub fn new(node: NodeRef) -> Self {
        Self {
            node,
            stop: None,
            opened_at: Instant::now(),
            traffic: Arc::default(),
            cut: CancellationToken::new(),
        }
    }

    /// Also starts the grace period when `stop` is cancelled, for a server that leaves before its node.
    #[must_use]
    pub fn or_after(self, stop: CancellationToken) -> Self {
        Self { stop: Some(stop), ..self }
    }

    /// Wraps the caller's stream. It fails only together with the response's stream.
    #[must_use]
    pub fn upload(&self, items: Receiver<Bytes>) -> Receiver<Bytes> {
        self.upload_of(items, Bytes::len)
    }

    /// Like [`upload`](Self::upload), for items that have `size` bytes.
    #[must_use]
    pub fn upload_of<T: Send + 'static>(
        &self,
        mut items: impl Stream<Item = Result<T, Failure>> + Send + Unpin + 'static,
        size: fn(&T) -> usize,
    ) -> Receiver<T> {
        let traffic = Arc::clone(&self.traffic);
        let mut cut = Box::pin(self.cut.clone().cancelled_owned());
        Receiver::from_stream(stream::poll_fn(move |cx| {
            let polled = items.poll_next_unpin(cx);
            if polled.is_pending() {
                return cut.poll_unpin(cx).map(|()| Some(Err(failure())));
            }
            if let Poll::Ready(Some(Ok(item))) = &polled {
                traffic.lock().bytes += TRANSFER_RATE_MIN.max(size(item) as u64);
            }
            polled
        }))
    }

    /// Wraps the response's stream.
    #[must_use]
    pub fn download(self, items: Receiver<Bytes>) -> Receiver<Bytes> {
        self.download_of(items, Bytes::len)
    }

    /// Like [`download`](Self::download), for items that have `size` bytes.
    #[must_use]
    pub fn download_of<T: Send + 'static>(
        self,
        mut items: impl Stream<Item = Result<T, Failure>> + Send + Unpin + 'static,
        size: fn(&T) -> usize,
    ) -> Receiver<T> {
        let traffic = Arc::clone(&self.traffic);
        let mut due = self.due();
        let mut yielded_at = None::<Instant>;
        Receiver::from_stream(stream::poll_fn(move |cx| {
            if yielded_at.take().is_some_and(|time| time.elapsed() >= BACKPRESSURE_MIN) {
                traffic.lock().has_waited_for_reader = true;
            }
            let Poll::Ready(next) = items.poll_next_unpin(cx) else {
                return due.poll_unpin(cx).map(|()| Some(Err(failure())));
            };
            if let Some(Ok(item)) = &next {
                yielded_at = Some(Instant::now());
                traffic.lock().bytes += size(item) as u64;
            }
            Poll::Ready(next)
        }))
    }

    fn due(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.stop.clone().unwrap_or_default().run_until_cancelled(self.node.draining()).await;
            sleep(grace(&self.node, self.opened_at).unwrap_or(Duration::MAX)).await;
            while self.is_transfer() {
                sleep(JUDGE_EVERY).await;
            }
            self.cut.cancel();
        })
    }

    fn is_transfer(&self) -> bool {
        let Traffic { bytes, has_waited_for_reader } = *self.traffic.lock();
        has_waited_for_reader || bytes / self.opened_at.elapsed().as_secs().max(1) >= TRANSFER_RATE_MIN
    }
}

/// The time that an exchange gets from a drain that begins now, if a setting or its age decides that.
fn grace(node: &NodeRef, opened_at: Instant) -> Option<Duration> {
    let is_endless = opened_at.elapsed() > node.time_to_stop().max(ENDLESS_AGE_MIN);
    node.stream_grace().or_else(|| is_endless.then_some(ENDLESS_GRACE))
}

fn failure() -> Failure {
    let detail = "the server is draining, and the response has not ended within its `stream_grace`";
    Failure::new(Outcome::Unknown, Reason::Unavailable, detail)
}
