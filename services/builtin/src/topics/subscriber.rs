//! The node's side of a subscription, to which local publishers and links to other nodes deliver messages.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;

use crate::topics::{
    Item, Message, Subscribe, SubscriberRow, TopicError, WhenSlow,
    queue::{Popped, Queue},
};

/// Receives a subscription's messages synchronously. A subscription with a sink does not queue its messages.
pub(crate) trait Sink: Send + Sync {
    /// Whether the sink wants a message that was published by the client connection `origin`. 0 means that
    /// the message did not come from a client connection.
    fn wants(&self, origin: u64) -> bool;
    /// Accepts a message. Returns whether there was capacity. Must not call the hub.
    fn take(&self, message: &Message) -> bool;
}

/// One subscription.
pub(super) struct Subscriber {
    /// The subscription's id. Later subscriptions on a node have higher ids.
    pub(super) id: u64,
    pub(super) request: Subscribe,
    /// A human-readable name of the subscriber.
    owner: String,
    sink: Option<Box<dyn Sink>>,
    state: Mutex<State>,
    /// Whether `subscribe` has returned.
    pub(super) is_established: AtomicBool,
    has_ended: AtomicBool,
}

struct State {
    queue: Queue<Arc<Credit>>,
    waker: Option<Waker>,
}

/// Returns flow-control credit to one publisher, a quarter of the capacity at a time.
pub(super) struct Credit {
    /// The weight of the messages that were consumed since credit was last sent.
    owed: AtomicUsize,
    /// Credit is sent once `owed` reaches this weight.
    step: usize,
    send_credit: Box<dyn Fn(usize) + Send + Sync>,
}

impl Subscriber {
    pub(super) fn new(id: u64, request: Subscribe, owner: String, sink: Option<Box<dyn Sink>>) -> Self {
        let state = Mutex::new(State { queue: Queue::new(request.when_slow, request.capacity), waker: None });
        Self { id, request, owner, sink, state, is_established: false.into(), has_ended: false.into() }
    }

    /// Creates the credit tracker for one publisher, if this subscriber makes publishers wait.
    pub(super) fn credit(&self, send_credit: impl Fn(usize) + Send + Sync + 'static) -> Option<Arc<Credit>> {
        let step = self.request.capacity.div_ceil(4);
        let credit =
            || Arc::new(Credit { owed: AtomicUsize::new(0), step, send_credit: Box::new(send_credit) });
        (self.request.when_slow == WhenSlow::Wait).then(credit)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(Relaxed)
    }

    pub(super) fn wants(&self, origin: u64) -> bool {
        !self.has_ended() && self.sink.as_ref().is_none_or(|sink| sink.wants(origin))
    }

    /// Delivers a message. Returns whether the subscriber accepted it.
    pub(super) fn push(&self, message: &Message, credit: Option<&Arc<Credit>>) -> bool {
        let Some(sink) = &self.sink else {
            return self.update_queue(|queue| queue.push(message.clone(), credit.cloned()));
        };
        let is_accepted = !self.has_ended() && sink.take(message);
        let queue = &mut self.state.lock().queue;
        *if is_accepted { &mut queue.delivered } else { &mut queue.dropped } += 1;
        is_accepted
    }

    /// Changes the queue, and wakes its reader.
    pub(super) fn update_queue<T>(&self, change: impl FnOnce(&mut Queue<Arc<Credit>>) -> T) -> T {
        let mut state = self.state.lock();
        let changed = change(&mut state.queue);
        if state.queue.end.is_some() {
            self.has_ended.store(true, Relaxed);
        }
        let waker = state.waker.take();
        drop(state);
        waker.into_iter().for_each(Waker::wake);
        changed
    }

    pub(super) fn end(&self) {
        self.update_queue(|queue| queue.end = queue.end.take().or(Some(TopicError::Stopped)));
    }

    pub(super) fn poll_next(&self, cx: &Context<'_>) -> Poll<Result<Item, TopicError>> {
        let mut state = self.state.lock();
        let Some(Popped { item, credit }) = state.queue.pop() else {
            if let Some(end) = &state.queue.end {
                return Poll::Ready(Err(end.clone()));
            }
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        };
        drop(state);
        if let (Some(credit), Item::Message(message)) = (credit, &item) {
            credit.give(message.weight());
        }
        Poll::Ready(Ok(item))
    }

    pub(super) fn row(&self) -> SubscriberRow {
        let (Subscribe { filter, group, when_slow, .. }, queue) =
            (self.request.clone(), &self.state.lock().queue);
        let (waiting, delivered, dropped) = (queue.len() as u64, queue.delivered, queue.dropped);
        SubscriberRow {
            id: self.id,
            owner: self.owner.clone(),
            filter,
            group,
            when_slow,
            waiting,
            delivered,
            dropped,
        }
    }
}

impl Credit {
    /// Records that messages of this weight were consumed, and sends credit if enough has accumulated.
    pub(super) fn give(&self, weight: usize) {
        if self.owed.fetch_add(weight, Relaxed) + weight >= self.step {
            (self.send_credit)(self.owed.swap(0, Relaxed));
        }
    }
}
