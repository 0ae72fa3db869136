//! Group commit: one loop sends the waiting operations of all entities to the store together.
//!
//! The operations on a key keep their order, so a claim sees the last commits of the entity's previous activation.

use std::{
    collections::{BTreeSet, VecDeque},
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::sleep,
};

use super::{
    barrier::Barrier,
    burst::BURST_CHECK,
    pause::MARKER_KEY,
    store::{Action, Applied, Operation, StoreError, Table},
};
use crate::service::{COMMIT_OPERATIONS_MAX, StoreStatus};

/// Once a commit has this many bytes, no further operation is added.
const BATCH_BYTES: usize = 4 << 20;

/// Receives the result of an operation. It must treat being dropped as a failure.
pub(super) type Completion = Box<dyn FnOnce(Result<Applied, StoreError>) + Send>;

/// The source of one operation. The operation is built as late as possible, so that it covers many turns.
pub(super) trait Source: Send + Sync {
    fn key(&self) -> &Arc<str>;
    fn take(self: Arc<Self>) -> Option<(Action, Completion)>;

    /// Whether the operation is about to cover further turns. That lasts only for a moment.
    fn is_growing(&self) -> bool {
        false
    }
}

/// The sources that wait for the writer. Each activation adds at most two.
#[derive(Default)]
pub(super) struct Queue {
    /// `None` while no writer runs.
    waiting: Mutex<Option<VecDeque<Arc<dyn Source>>>>,
    /// The length of `waiting`, for load shedding.
    length: Arc<AtomicUsize>,
    added: Notify,
    pub(super) barrier: Barrier,
}

/// A source with a fixed operation.
struct Single(Arc<str>, Mutex<Option<(Action, Completion)>>);

/// Closes the queue when the writer stops.
pub(super) struct Writer<'a>(&'a Queue);

impl Queue {
    pub(super) fn new(status: &StoreStatus) -> Self {
        Self { length: Arc::clone(&status.queued), ..Self::default() }
    }

    pub(super) fn push(&self, source: Arc<dyn Source>) {
        let mut waiting = self.waiting.lock();
        match &mut *waiting {
            Some(waiting) => {
                waiting.push_back(source);
                self.length.fetch_add(1, Relaxed);
                self.added.notify_one();
            }
            None => {
                drop(waiting);
                drop(source.take());
            }
        }
    }

    /// Queues an operation. The returned future only waits for the result.
    pub(super) fn run(
        &self,
        key: &Arc<str>,
        action: Action,
    ) -> impl Future<Output = Result<Applied, StoreError>> + Send + use<> {
        let (done, result) = oneshot::channel();
        let complete: Completion = Box::new(move |applied| drop(done.send(applied)));
        self.push(Arc::new(Single(Arc::clone(key), Mutex::new(Some((action, complete))))));
        async { result.await.unwrap_or_else(|_dropped| Err(StoreError::new("the service has stopped"))) }
    }

    pub(super) fn open(&self) -> Writer<'_> {
        *self.waiting.lock() = Some(VecDeque::new());
        Writer(self)
    }

    /// Takes the first operation of each key. A reload queues a release and a claim, so stopping at a repeated key
    /// would cost one commit for each entity.
    fn take(&self) -> (Vec<Operation>, Vec<Completion>) {
        let (mut operations, mut completions, mut keys, mut bytes) = (vec![], vec![], BTreeSet::new(), 0);
        let mut skipped = 0;
        while operations.len() < COMMIT_OPERATIONS_MAX && bytes < BATCH_BYTES {
            let Some(source) = self.remove_with_new_key(&mut keys, &mut skipped) else { break };
            self.length.fetch_sub(1, Relaxed);
            let key = Arc::clone(source.key());
            let Some((action, complete)) = source.take() else { continue };
            if let Action::Write(_, write) = &action {
                bytes += write.record.as_ref().map_or(0, |record| record.len());
                bytes += write.rows.values().flatten().map(|row| row.len()).sum::<usize>();
                bytes += write.replies.iter().map(|reply| reply.bytes.len()).sum::<usize>();
            }
            operations.push(Operation { key, action });
            completions.push(complete);
        }
        (operations, completions)
    }

    /// Removes the first source after the `skipped` ones whose key is not in `keys`, and updates both.
    fn remove_with_new_key(
        &self,
        keys: &mut BTreeSet<Arc<str>>,
        skipped: &mut usize,
    ) -> Option<Arc<dyn Source>> {
        let mut waiting = self.waiting.lock();
        let waiting = waiting.as_mut()?;
        while !keys.insert(Arc::clone(waiting.get(*skipped)?.key())) {
            *skipped += 1;
        }
        waiting.remove(*skipped)
    }

    /// Whether a delay would enlarge the next commit, and hold up no other entity.
    fn is_worth_delaying(&self) -> bool {
        let only = match &*self.waiting.lock() {
            Some(waiting) if waiting.len() == 1 => Arc::clone(&waiting[0]),
            _ => return false,
        };
        only.is_growing()
    }

    fn is_empty(&self) -> bool {
        self.waiting.lock().as_ref().is_none_or(VecDeque::is_empty)
    }
}

impl Writer<'_> {
    /// Awaits `preparation` before the first write of an entity.
    pub(super) async fn run(
        self,
        table: &dyn Table,
        status: &StoreStatus,
        preparation: impl Future<Output = ()>,
    ) -> Infallible {
        let mut preparation = Some(preparation);
        loop {
            while self.0.is_empty() {
                self.0.added.notified().await;
            }
            while self.0.is_worth_delaying() {
                sleep(BURST_CHECK).await;
            }
            let _pass = self.0.barrier.pass().await;
            let (operations, completions) = self.0.take();
            if operations.is_empty() {
                continue;
            }
            let is_write = |operation: &&Operation| matches!(operation.action, Action::Write(..));
            let writes = operations.iter().filter(is_write).count();
            status.begin_commit(operations.len());
            let has_entity = || operations.iter().filter(is_write).any(|it| &*it.key != MARKER_KEY);
            if let Some(preparation) = preparation.take_if(|_| has_entity()) {
                preparation.await;
            }
            let committed = table.commit(operations).await;
            status.end_commit(committed.as_ref().map(|_| writes).map_err(ToString::to_string));
            match committed {
                Ok(results) => completions.into_iter().zip(results).for_each(|(done, it)| done(Ok(it))),
                Err(_recorded) => completions.into_iter().for_each(|done| done(Err(StoreError::withheld()))),
            }
            // A store that never waits must not starve the other loops of this task.
            tokio::task::coop::consume_budget().await;
        }
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        let waiting = self.0.waiting.lock().take();
        self.0.length.store(0, Relaxed);
        waiting.into_iter().flatten().for_each(|source| drop(source.take()));
    }
}

impl Source for Single {
    fn key(&self) -> &Arc<str> {
        &self.0
    }

    fn take(self: Arc<Self>) -> Option<(Action, Completion)> {
        self.1.lock().take()
    }
}
