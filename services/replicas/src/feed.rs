//! One writer's changes for many readers. The writer never waits: a reader that falls behind is cut off.

use std::{
    collections::VecDeque,
    future::poll_fn,
    sync::Arc,
    task::{Poll, Waker},
};

use parking_lot::Mutex;

/// Maximum bytes of unread changes. The readers of a feed share them. A reader beyond it starts over.
const BACKLOG_BYTES_MAX: usize = 8 << 20;
/// The queue capacity that an idle reader keeps.
const IDLE_CAPACITY: usize = 64;

/// An item that is cheap to clone.
pub(crate) trait Weighed: Clone {
    /// The approximate memory that it keeps alive.
    fn bytes(&self) -> usize;
}

/// Why a reader gets no further items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Lagged,
    Closed,
}

pub(crate) struct Feed<T>(Vec<Arc<Mutex<Queue<T>>>>);

pub(crate) struct Reader<T>(Arc<Mutex<Queue<T>>>);

struct Queue<T> {
    items: VecDeque<T>,
    bytes: usize,
    end: Option<End>,
    waker: Option<Waker>,
}

impl<T: Weighed> Feed<T> {
    pub(crate) const fn new() -> Self {
        Self(Vec::new())
    }

    pub(crate) fn subscribe(&mut self) -> Reader<T> {
        if self.0.len() == self.0.capacity() {
            self.readers();
        }
        let queue = Arc::new(Mutex::new(Queue { items: VecDeque::new(), bytes: 0, end: None, waker: None }));
        self.0.push(Arc::clone(&queue));
        Reader(queue)
    }

    /// Forgets the readers that are gone, and counts the others.
    pub(crate) fn readers(&mut self) -> usize {
        self.0.retain(|queue| Arc::strong_count(queue) > 1);
        self.0.len()
    }

    pub(crate) fn publish(&mut self, items: &[T]) {
        let bytes: usize = items.iter().map(T::bytes).sum();
        self.0.retain(|shared| {
            let mut queue = shared.lock();
            queue.bytes += bytes;
            if queue.bytes > BACKLOG_BYTES_MAX && !queue.items.is_empty() {
                (queue.items, queue.end) = (VecDeque::new(), Some(End::Lagged));
            } else {
                queue.items.extend(items.iter().cloned());
            }
            queue.waker.take().inspect(|waker| waker.wake_by_ref());
            queue.end.is_none() && Arc::strong_count(shared) > 1
        });
    }
}

impl<T> Drop for Feed<T> {
    fn drop(&mut self) {
        for queue in &self.0 {
            let mut queue = queue.lock();
            queue.end = Some(End::Closed);
            queue.waker.take().inspect(|waker| waker.wake_by_ref());
        }
    }
}

impl<T: Weighed> Reader<T> {
    /// Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<T, End> {
        poll_fn(|cx| {
            let mut queue = self.0.lock();
            if let Some(item) = queue.items.pop_front() {
                queue.bytes -= item.bytes();
                return Poll::Ready(Ok(item));
            }
            queue.items.shrink_to(IDLE_CAPACITY);
            queue.waker = Some(cx.waker().clone());
            queue.end.map_or(Poll::Pending, |end| Poll::Ready(Err(end)))
        })
        .await
    }
}
