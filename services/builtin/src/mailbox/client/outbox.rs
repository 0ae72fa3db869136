//! Batches concurrent sends to one mailbox.
//!
//! If no other send is in flight, a send makes its own call. Otherwise it is queued until the batching task
//! runs. No send waits for a timer or for another send's receipt. A send from a handler is never batched,
//! because its call must inherit the handler's deadline, retries and trace.

use std::{collections::VecDeque, sync::Arc};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use qmesh::{Context, Failure, NodeRef, Outcome, Reason};
use tokio::{
    runtime::{self, Handle},
    sync::{Notify, oneshot},
};

use crate::mailbox::{MailboxClient, MailboxError, Message, Receipt};

/// Maximum concurrent sends batched into one call. Several small calls, unlike one large call, let the
/// sender, the instance and the disk work in parallel.
const CALL_MESSAGES: usize = 64;
/// Maximum bytes of concurrent sends batched into one call.
const CALL_BYTES: usize = 64 << 10;
/// Maximum batched calls in flight from a client to one mailbox. The limit is needed because dropping a send
/// does not cancel its batch. Beyond it, sends are not batched.
const SHARED_CALLS_MAX: usize = 256;

/// The sends to one mailbox at one instance.
pub(super) struct Outbox {
    /// The node of the instance.
    pub(super) node: String,
    pub(super) client: MailboxClient,
    state: Mutex<State>,
    /// Wakes the batching task when a send is queued.
    queued: Notify,
}

#[derive(Default)]
struct State {
    has_unbatched_call: bool,
    /// The runtime of the batching task, or `None` if the task is not running. Sends from another runtime are
    /// not batched, because the task's runtime might shut down first.
    task_runtime: Option<runtime::Id>,
    /// The number of calls that the batching task has in flight.
    calls: usize,
    waiting: VecDeque<QueuedSend>,
}

struct QueuedSend {
    message: Message,
    done: oneshot::Sender<BatchResult>,
}

/// How a message is sent.
pub(super) enum Dispatch {
    /// The caller sends the message in a call of its own. Further sends are batched until the guard is
    /// dropped.
    Unbatched(Message, Option<UnbatchedGuard>),
    Batched(BatchedCall),
}

/// A guard that exists while an unbatched send is in flight.
pub(super) struct UnbatchedGuard(Arc<Outbox>);

/// A message in a batched call.
pub(super) struct BatchedCall(oneshot::Receiver<BatchResult>);

/// The result for one message of a batched call.
pub(super) enum BatchResult {
    Completed(Result<Receipt, MailboxError>),
    /// The call has failed as a whole.
    CallFailed(Box<Message>, MailboxError),
}

/// The batching task. If the node stops first, dropping this value notifies the waiting sends.
struct BatchingTask(Option<Arc<Outbox>>);

impl Outbox {
    pub(super) fn new(node: &str, client: MailboxClient) -> Self {
        Self { node: node.to_owned(), client, state: Mutex::default(), queued: Notify::new() }
    }

    /// Queues a message for a batched call, or returns it to be sent alone.
    pub(super) fn offer(self: Arc<Self>, message: Message, own_node: &NodeRef) -> Dispatch {
        if message.bytes() > CALL_BYTES || Context::is_in_handler() {
            return Dispatch::Unbatched(message, None);
        }
        let (runtime, mut state) = (Handle::current().id(), self.state.lock());
        if state.task_runtime.is_some_and(|other| other != runtime || state.calls >= SHARED_CALLS_MAX) {
            return Dispatch::Unbatched(message, None);
        }
        if state.task_runtime.is_none() && !std::mem::replace(&mut state.has_unbatched_call, true) {
            drop(state);
            return Dispatch::Unbatched(message, Some(UnbatchedGuard(self)));
        }
        let (done, outcome) = oneshot::channel();
        state.waiting.push_back(QueuedSend { message, done });
        let (is_first, has_task) = (state.waiting.len() == 1, state.task_runtime.replace(runtime).is_some());
        drop(state);
        if !has_task {
            drop(own_node.spawn_named("mailboxes/batches", BatchingTask(Some(self)).run()));
        } else if is_first {
            self.queued.notify_one();
        }
        Dispatch::Batched(BatchedCall(outcome))
    }

    /// Sends messages in one call, and completes each send.
    async fn call(&self, batch: Vec<QueuedSend>) {
        let (messages, senders): (Vec<_>, Vec<_>) =
            batch.into_iter().map(|QueuedSend { message, done }| (message, done)).unzip();
        let messages = Arc::new(messages);
        let mut results = match self.client.send_many(Arc::clone(&messages)).fail_fast().await {
            Ok(results) if results.len() == messages.len() => Ok(results.into_iter()),
            Ok(_) => Err(Failure::new(Outcome::Unknown, Reason::BadReply, "receipts are missing").into()),
            Err(error) => Err(MailboxError::from(error)),
        };
        for (message, done) in Arc::unwrap_or_clone(messages).into_iter().zip(senders) {
            let outcome = match &mut results {
                Ok(results) => {
                    let result = results.next().expect("the reply has one result per message");
                    BatchResult::Completed(
                        result.map(|is_duplicate| Receipt::of(message, &self.node, is_duplicate)),
                    )
                }
                Err(error) => BatchResult::CallFailed(Box::new(message), error.clone()),
            };
            // Ignore a failure: the send may have been dropped.
            drop(done.send(outcome));
        }
    }
}

impl State {
    /// Removes and returns the queued sends that fit in the next call.
    fn take_batch(&mut self) -> Option<Vec<QueuedSend>> {
        let mut bytes = 0;
        let fits = |waiting: &&QueuedSend| {
            bytes += waiting.message.bytes();
            bytes <= CALL_BYTES
        };
        let count = self.waiting.iter().take(CALL_MESSAGES).take_while(fits).count();
        (count > 0).then(|| self.waiting.drain(..count).collect())
    }
}

impl BatchingTask {
    async fn run(mut self) {
        let Some(outbox) = self.0.clone() else { return };
        let mut calls = FuturesUnordered::new();
        loop {
            {
                let mut state = outbox.state.lock();
                state.waiting.retain(|waiting| !waiting.done.is_closed());
                calls.extend(std::iter::from_fn(|| state.take_batch()).map(|batch| outbox.call(batch)));
                state.calls = calls.len();
                if calls.is_empty() {
                    (state.task_runtime, self.0) = (None, None);
                    return;
                }
            }
            tokio::select! {
                biased;
                _completed = calls.next() => {}
                () = outbox.queued.notified() => {}
            }
        }
    }
}

impl BatchedCall {
    pub(super) async fn wait(self) -> BatchResult {
        let ended =
            || Failure::new(Outcome::Unknown, Reason::Cancelled, "the sender's node or runtime has stopped");
        self.0.await.unwrap_or_else(|_dropped| BatchResult::Completed(Err(ended().into())))
    }
}

// === impl UnbatchedGuard, BatchingTask ===

impl Drop for UnbatchedGuard {
    fn drop(&mut self) {
        self.0.state.lock().has_unbatched_call = false;
    }
}

impl Drop for BatchingTask {
    fn drop(&mut self) {
        if let Some(outbox) = &self.0 {
            let mut state = outbox.state.lock();
            (state.task_runtime, state.calls) = (None, 0);
            state.waiting.clear();
        }
    }
}
