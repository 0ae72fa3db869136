//! Group commit: one loop for each shard sends the waiting operations of all its entities to the store together.
//!
//! The operations on a key keep their order, so a claim sees the last commits of the entity's previous activation.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OnceCell, oneshot},
    time::sleep,
};

use super::{barrier::Barrier, burst::BURST_CHECK};
use crate::{
    durable::{
        admin::pause::MARKER_KEY,
        guard::{StoreGuard, StoreId},
        shards,
        store::{Action, Applied, Operation, StoreError, Table},
    },
    service::{COMMIT_OPERATIONS_MAX, StoreStatus, shard_of},
};

/// Once a commit has this many bytes, no further operation is added.
const BATCH_BYTES: usize = 4 << 20;

/// Receives the result of an operation. It must treat being dropped as a failure.
pub(in crate::durable) type Completion = Box<dyn FnOnce(Result<Applied, StoreError>) + Send>;

/// The source of one operation. The operation is built as late as possible, so that it covers many turns.
pub(in crate::durable) trait Source: Send + Sync {
    fn key(&self) -> &Arc<str>;
    fn take(self: Arc<Self>) -> Option<(Action, Completion)>;

    /// Whether the operation is about to cover further turns. That lasts only for a moment.
    fn is_growing(&self) -> bool {
        false
    }
}

/// The sources that wait for the writer. Each activation adds at most two.
#[derive(Default)]
pub(in crate::durable) struct Queue {
    /// By shard. Empty while no writer runs.
    shards: Mutex<Vec<Waiting>>,
    pub(in crate::durable) barrier: Barrier,
}

struct Waiting {
    sources: VecDeque<Arc<dyn Source>>,
    /// The length of `sources`, for load shedding.
    length: Arc<AtomicUsize>,
    added: Arc<Notify>,
}

/// A source with a fixed operation.
struct Single(Arc<str>, Mutex<Option<(Action, Completion)>>);

/// Closes the queue when the writer stops.
pub(in crate::durable) struct Writer<'a> {
    queue: &'a Queue,
    shards: &'a [Arc<dyn Table>],
    status: &'a StoreStatus,
}

impl Queue {
    pub(in crate::durable) fn push(&self, source: Arc<dyn Source>) {
        let mut shards = self.shards.lock();
        let shard = shard_of(source.key(), shards.len());
        match shards.get_mut(shard) {
            Some(Waiting { sources, length, added }) => {
                sources.push_back(source);
                length.fetch_add(1, Relaxed);
                added.notify_one();
            }
            None => {
                drop(shards);
                drop(source.take());
            }
        }
    }

    /// Queues an operation. The returned future only waits for the result.
    pub(in crate::durable) fn run(
        &self,
        key: &Arc<str>,
        action: Action,
    ) -> impl Future<Output = Result<Applied, StoreError>> + Send + use<> {
        let (done, result) = oneshot::channel();
        let complete: Completion = Box::new(move |applied| drop(done.send(applied)));
        self.push(Arc::new(Single(Arc::clone(key), Mutex::new(Some((action, complete))))));
        async { result.await.unwrap_or_else(|_dropped| Err(StoreError::new("the service has stopped"))) }
    }

    pub(in crate::durable) fn open<'a>(
        &'a self,
        shards: &'a [Arc<dyn Table>],
        status: &'a StoreStatus,
    ) -> Writer<'a> {
        let waiting = |length| Waiting { sources: VecDeque::new(), length, added: Arc::default() };
        *self.shards.lock() = status.reset_shards(shards.len()).into_iter().map(waiting).collect();
        Writer { queue: self, shards, status }
    }

    /// Takes the first operation of each key. A reload queues a release and a claim, so stopping at a repeated key
    /// would cost one commit for each entity.
    fn take(&self, shard: usize) -> (Vec<Operation>, Vec<Completion>) {
        let (mut operations, mut completions, mut keys, mut bytes) = (vec![], vec![], BTreeSet::new(), 0);
        let mut skipped = 0;
        while operations.len() < COMMIT_OPERATIONS_MAX && bytes < BATCH_BYTES {
            let Some(source) = self.remove_with_new_key(shard, &mut keys, &mut skipped) else { break };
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
        shard: usize,
        keys: &mut BTreeSet<Arc<str>>,
        skipped: &mut usize,
    ) -> Option<Arc<dyn Source>> {
        let Waiting { sources, length, .. } = &mut self.shards.lock()[shard];
        while !keys.insert(Arc::clone(sources.get(*skipped)?.key())) {
            *skipped += 1;
        }
        length.fetch_sub(1, Relaxed);
        sources.remove(*skipped)
    }

    /// Whether a delay would enlarge the next commit, and hold up no other entity.
    fn is_worth_delaying(&self, shard: usize) -> bool {
        let only = match &self.shards.lock()[shard].sources {
            sources if sources.len() == 1 => Arc::clone(&sources[0]),
            _ => return false,
        };
        only.is_growing()
    }
}

impl Writer<'_> {
    /// Advances the generation of the `store` before the first write of an entity.
    pub(in crate::durable) async fn run(self, guard: &StoreGuard, store: &Arc<dyn Table>) -> ! {
        let (id, advanced) = (StoreId(store.id()), OnceCell::new());
        shards::run_each(self.shards, |shard, table| {
            self.write(shard, table, guard, id, || advanced.get_or_init(|| guard.advance(id, store)))
        })
        .await
    }

    async fn write<F: Future>(
        &self,
        shard: usize,
        table: &dyn Table,
        guard: &StoreGuard,
        id: StoreId,
        prepare: impl FnOnce() -> F,
    ) -> ! {
        let Self { queue, status, .. } = *self;
        let added = Arc::clone(&queue.shards.lock()[shard].added);
        let mut prepare = Some(prepare);
        loop {
            while queue.shards.lock()[shard].sources.is_empty() {
                added.notified().await;
            }
            while queue.is_worth_delaying(shard) {
                sleep(BURST_CHECK).await;
            }
            let _pass = queue.barrier.pass().await;
            let (operations, completions) = queue.take(shard);
            if operations.is_empty() {
                continue;
            }
            let is_write = |operation: &&Operation| matches!(operation.action, Action::Write(..));
            let writes = operations.iter().filter(is_write).count();
            status.begin_commit(shard, operations.len());
            let has_entity = operations.iter().filter(is_write).any(|it| &*it.key != MARKER_KEY);
            if let Some(prepare) = prepare.take_if(|_| has_entity) {
                prepare().await;
            }
            let committed = if has_entity {
                commit_entities(table, guard, id, operations).await
            } else {
                table.commit(operations).await
            };
            status.end_commit(shard, committed.as_ref().map(|_| writes).map_err(ToString::to_string));
            match committed {
                Ok(results) => completions.into_iter().zip(results).for_each(|(done, it)| done(Ok(it))),
                Err(_recorded) => completions.into_iter().for_each(|done| done(Err(StoreError::withheld()))),
            }
            // A store that never waits must not starve the other loops of this task.
            tokio::task::coop::consume_budget().await;
        }
    }
}

async fn commit_entities(
    table: &dyn Table,
    guard: &StoreGuard,
    id: StoreId,
    operations: Vec<Operation>,
) -> Result<Vec<Applied>, StoreError> {
    guard.record_write_to_older_copy(id, table.has_rollback()).await?;
    let committed = table.commit(operations).await;
    guard.record_write_to_older_copy(id, table.has_rollback()).await.and(committed)
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        let shards = std::mem::take(&mut *self.queue.shards.lock());
        for Waiting { sources, length, .. } in shards {
            length.store(0, Relaxed);
            sources.into_iter().for_each(|source| drop(source.take()));
        }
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
