//! A continuous receiver that prefetches deliveries and reconnects automatically.

use std::{
    collections::VecDeque,
    fmt,
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use futures_util::Stream;
use parking_lot::Mutex;
use qmesh::{Backoff, Failure, NodeRef, Outcome, Reason};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::mailbox::{
    Delivery, MailboxError, Mailboxes, Receive,
    client::{
        RETRY_DEADLINE,
        delivery::{LeaseStream, Leases},
    },
};

/// Backoff for reconnecting to an unavailable mailbox.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

/// A receiver of a mailbox's messages. It is also a [`Stream`], whose last item is an error. Dropping it
/// releases the prefetched messages.
pub struct Deliveries {
    // The reading task. Declared first, so that it is aborted before the prefetched messages are released.
    reading: AbortOnDropHandle<()>,
    buffer: Arc<Mutex<PrefetchBuffer>>,
    leases: Leases,
    has_ended: bool,
}

#[derive(Default)]
struct PrefetchBuffer {
    deliveries: VecDeque<Delivery>,
    final_error: Option<MailboxError>,
    waker: Option<Waker>,
}

/// The reading task's handle to the buffer. Dropping it ends the stream of deliveries with an error.
struct Reader(Arc<Mutex<PrefetchBuffer>>);

impl Deliveries {
    pub(super) async fn begin(mailboxes: Mailboxes, request: Receive) -> Result<Self, MailboxError> {
        let (node, leases) = (mailboxes.node.clone(), Leases::begin(mailboxes, &request)?);
        let (until, mut backoff) = (Instant::now() + RETRY_DEADLINE, BACKOFF);
        let stream = loop {
            match leases.open(&request, None).await {
                // Retry, because an instance that is starting or warming up is missing from the directory,
                // just like a crashed one.
                Err(MailboxError::Away(_)) if Instant::now() < until => {
                    sleep(backoff.next_delay(node.random())).await
                }
                opened => break opened?,
            }
        };
        let buffer = Arc::<Mutex<PrefetchBuffer>>::default();
        let reader = Arc::new(Reader(Arc::clone(&buffer)));
        let own_leases = leases.clone();
        let mut stream = Some(stream);
        let reading = node.supervise("mailboxes/receivers", move || {
            Arc::clone(&reader).read(own_leases.clone(), request.clone(), stream.take())
        });
        Ok(Self { reading: AbortOnDropHandle::new(reading), buffer, leases, has_ended: false })
    }

    /// Returns the next delivery, waiting while the mailbox is unavailable.
    ///
    /// # Errors
    /// This node has lost permission to read the mailbox, or has stopped.
    ///
    /// # Cancel safety
    /// Cancel safe: no delivery is lost.
    pub async fn next(&mut self) -> Result<Delivery, MailboxError> {
        poll_fn(|cx| self.poll(cx)).await
    }

    /// Stops receiving, and waits until the prefetched messages are released. Call this before the node shuts
    /// down. Otherwise their leases expire, which counts as an attempt.
    pub async fn close(self) {
        let Self { reading, buffer, leases, .. } = self;
        reading.abort();
        let _cancelled = reading.await;
        drop(buffer);
        leases.report_dropped().await;
    }

    pub(super) fn node(&self) -> &NodeRef {
        self.leases.node()
    }

    fn poll(&self, cx: &Context<'_>) -> Poll<Result<Delivery, MailboxError>> {
        let mut buffer = self.buffer.lock();
        if let Some(mut next) =
            buffer.deliveries.pop_front().map(Ok).or_else(|| buffer.final_error.clone().map(Err))
        {
            drop(buffer);
            next.iter_mut().for_each(Delivery::begin_processing);
            return Poll::Ready(next);
        }
        buffer.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl Reader {
    /// After a restart there is no `stream`, as after the loss of one.
    async fn read(self: Arc<Self>, leases: Leases, request: Receive, mut stream: Option<LeaseStream>) {
        let node = leases.node();
        loop {
            while let Some(open) = &mut stream
                && let Ok(Some(delivery)) = open.next().await
            {
                self.update_buffer(|buffer| {
                    // The buffer is full only if some leases have expired, since the mailbox respects the
                    // prefetch limit. Drop the oldest delivery.
                    if buffer.deliveries.len() >= request.prefetch as usize {
                        buffer.deliveries.pop_front();
                    }
                    buffer.deliveries.push_back(delivery);
                });
            }
            drop(stream);
            // Drop the prefetched deliveries: their leases may have expired, and another receiver may have
            // the messages.
            self.update_buffer(|buffer| buffer.deliveries.clear());
            leases.report_dropped().await;
            let mut backoff = BACKOFF;
            stream = loop {
                sleep(backoff.next_delay(node.random())).await;
                match leases.open(&request, None).await {
                    Ok(stream) => break Some(stream),
                    Err(error) if error.is_permanent() => {
                        return self.update_buffer(|buffer| buffer.final_error = Some(error));
                    }
                    Err(error) => {
                        tracing::debug!(target: "qmesh::mailbox", mailbox = request.mailbox, %error, "the receiver cannot reconnect, and will retry")
                    }
                }
            };
        }
    }

    fn update_buffer(&self, update: impl FnOnce(&mut PrefetchBuffer)) {
        let mut buffer = self.0.lock();
        update(&mut buffer);
        buffer.waker.take().into_iter().for_each(Waker::wake);
    }
}

// === impl Deliveries, Reader ===

impl Stream for Deliveries {
    type Item = Result<Delivery, MailboxError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        let next = std::task::ready!(self.poll(cx));
        self.has_ended = next.is_err();
        Poll::Ready(Some(next))
    }
}

impl fmt::Debug for Deliveries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Deliveries").finish_non_exhaustive()
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let stopped = || Failure::new(Outcome::NotSent, Reason::Unavailable, "this node has stopped").into();
        self.update_buffer(|buffer| {
            buffer.final_error = buffer.final_error.take().or_else(|| Some(stopped()))
        });
    }
}
