//! Spreads the entities of a service over several tables, by the hash of their keys.
//!
//! A table promises atomicity only for each key, so nothing here coordinates the shards. The first one has the owner.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::{join_all, select_ok, try_join_all};
use parking_lot::Mutex;
use qmesh::{
    Failure, Outcome, Reason, Receiver, Sender,
    durable::{Applied, Found, Listed, Operation, Row, StoreError, Table, shard_of},
    server::TaskGroup,
    stream,
};
use tokio::time::timeout;

use crate::format::id_of_shards;

/// How long a node waits for the owner once it knows it. The first write to any shard waits for that twice.
const OWNER_WAIT: Duration = Duration::from_secs(2);
/// The rows between a shard and the stream of a backup.
const SHARD_BUFFER_ROWS: usize = 16;

pub(crate) struct Sharded {
    shards: Vec<Arc<dyn Table>>,
    /// The owner that the first shard has reported last.
    owner: Mutex<Option<String>>,
}

/// The items of one shard, and their positions among all items.
pub(crate) struct Part<T> {
    pub(crate) positions: Vec<usize>,
    pub(crate) items: Vec<T>,
}

/// Divides items among `count` shards, and keeps their order.
pub(crate) fn divide<T>(items: Vec<T>, count: usize, key: impl Fn(&T) -> &str) -> Vec<Part<T>> {
    let mut parts = Vec::from_iter((0..count).map(|_| Part { positions: Vec::new(), items: Vec::new() }));
    for (position, item) in items.into_iter().enumerate() {
        let part = &mut parts[shard_of(key(&item), count)];
        part.positions.push(position);
        part.items.push(item);
    }
    parts
}

/// Undoes [`divide`].
pub(crate) fn reunite<T>(parts: Vec<Part<T>>) -> Vec<T> {
    let mut all =
        Vec::from_iter(parts.into_iter().flat_map(|part| part.positions.into_iter().zip(part.items)));
    all.sort_unstable_by_key(|(position, _)| *position);
    all.into_iter().map(|(_, item)| item).collect()
}

/// The first page of all shards, from the first page of each.
fn first_page<T>(pages: Vec<Vec<T>>, limit: usize, order: fn(&T, &T) -> std::cmp::Ordering) -> Vec<T> {
    let mut all = Vec::from_iter(pages.into_iter().flatten());
    all.sort_by(order);
    all.truncate(limit);
    all
}

impl Sharded {
    pub(crate) const fn new(shards: Vec<Arc<dyn Table>>) -> Self {
        Self { shards, owner: Mutex::new(None) }
    }

    fn of(&self, key: &str) -> &dyn Table {
        &*self.shards[shard_of(key, self.shards.len())]
    }

    fn pipes(&self) -> (Vec<Sender<Row>>, Vec<Receiver<Row>>) {
        self.shards.iter().map(|_| stream(SHARD_BUFFER_ROWS)).unzip()
    }

    async fn has_another_working_shard(&self) -> bool {
        let reads = select_ok(self.shards[1..].iter().map(|shard| shard.read("")));
        timeout(OWNER_WAIT, reads).await.is_ok_and(|read| read.is_ok())
    }
}

#[async_trait]
impl Table for Sharded {
    fn id(&self) -> u64 {
        id_of_shards(&Vec::from_iter(self.shards.iter().map(|shard| shard.id())))
    }

    fn location(&self) -> String {
        format!("{} (the first of {} shards)", self.shards[0].location(), self.shards.len())
    }

    fn task_group(&self) -> Option<TaskGroup> {
        self.shards[0].task_group()
    }

    fn shards(&self) -> Vec<Arc<dyn Table>> {
        self.shards.clone()
    }

    fn has_asynchronous_standbys(&self) -> bool {
        self.shards.iter().any(|shard| shard.has_asynchronous_standbys())
    }

    fn has_rollback(&self) -> bool {
        self.shards.iter().any(|shard| shard.has_rollback())
    }

    fn clear_rollback(&self, is_accepted: bool) {
        self.shards.iter().for_each(|shard| shard.clear_rollback(is_accepted));
    }

    /// While only the first shard is down, a read returns the last owner, so that the node stays ready.
    async fn swap_owner(&self, expected: &str, new: &str) -> Result<Option<String>, StoreError> {
        let known = self.owner.lock().clone();
        let wait = if known.is_some() { OWNER_WAIT } else { Duration::MAX };
        let swapped = timeout(wait, self.shards[0].swap_owner(expected, new)).await;
        match swapped.unwrap_or_else(|_late| Err(StoreError::new("shard 0 does not answer"))) {
            Ok(owner) => {
                self.owner.lock().clone_from(&owner);
                Ok(owner)
            }
            Err(_) if expected == new && known.is_some() && self.has_another_working_shard().await => {
                Ok(known)
            }
            Err(error) => Err(error),
        }
    }

    async fn commit(&self, operations: Vec<Operation>) -> Result<Vec<Applied>, StoreError> {
        let parts = divide(operations, self.shards.len(), |operation| &operation.key);
        let mut commits = Vec::new();
        for (shard, Part { positions, items }) in self.shards.iter().zip(parts) {
            if !items.is_empty() {
                commits.push(async move { shard.commit(items).await.map(|items| Part { positions, items }) });
            }
        }
        join_all(commits).await.into_iter().collect::<Result<_, _>>().map(reunite)
    }

    async fn read(&self, key: &str) -> Result<Option<Bytes>, StoreError> {
        self.of(key).read(key).await
    }

    async fn reply(&self, key: &str, id: &str) -> Result<Option<Bytes>, StoreError> {
        self.of(key).reply(key, id).await
    }

    async fn replies(
        &self,
        key: &str,
        ids: &[String],
        bytes_max: usize,
    ) -> Result<Vec<Option<Bytes>>, StoreError> {
        self.of(key).replies(key, ids, bytes_max).await
    }

    async fn rows(&self, key: &str, after: &str, limit: usize) -> Result<Vec<(String, Bytes)>, StoreError> {
        self.of(key).rows(key, after, limit).await
    }

    async fn list(&self, after: &str, limit: usize) -> Result<Vec<Listed>, StoreError> {
        let pages = try_join_all(self.shards.iter().map(|shard| shard.list(after, limit))).await?;
        Ok(first_page(pages, limit, |one, other| one.key.cmp(&other.key)))
    }

    async fn build_index(&self) -> Result<bool, StoreError> {
        let built = try_join_all(self.shards.iter().map(|shard| shard.build_index())).await?;
        Ok(!built.contains(&false))
    }

    async fn find(&self, term: &str, after: &str, limit: usize) -> Result<Found, StoreError> {
        let found = try_join_all(self.shards.iter().map(|shard| shard.find(term, after, limit))).await?;
        let (keys, coverages) = found.into_iter().map(|found| (found.keys, found.coverages)).unzip();
        let mut coverages = first_page(coverages, usize::MAX, Ord::cmp);
        coverages.dedup();
        Ok(Found { keys: first_page(keys, limit, Ord::cmp), coverages })
    }

    async fn due(
        &self,
        after: (u64, &str),
        until: u64,
        limit: usize,
    ) -> Result<Vec<(u64, String)>, StoreError> {
        let pages = try_join_all(self.shards.iter().map(|shard| shard.due(after, until, limit))).await?;
        Ok(first_page(pages, limit, Ord::cmp))
    }

    async fn expire(&self, now: u64, limit: usize) -> Result<usize, StoreError> {
        let mut deleted = 0;
        for shard in &self.shards {
            deleted += shard.expire(now, limit.saturating_sub(deleted)).await?;
        }
        Ok(deleted)
    }

    async fn export(&self, rows: &Sender<Row>) -> Result<(), StoreError> {
        let (senders, mut receivers) = self.pipes();
        let mut exports = Vec::new();
        for (shard, sender) in self.shards.iter().zip(senders) {
            exports.push(async move { shard.export(&sender).await.map(|()| sender.finish()) });
        }
        let merging = async {
            // No row may leave before every shard has fixed its snapshot.
            let firsts = try_join_all(receivers.iter_mut().map(Receiver::recv)).await?;
            let mut forwards = Vec::new();
            for (mut next, mut receiver) in firsts.into_iter().zip(receivers) {
                forwards.push(async move {
                    while let Some(row) = next {
                        rows.send(row).await?;
                        next = receiver.recv().await?;
                    }
                    Ok::<_, Failure>(())
                });
            }
            try_join_all(forwards).await
        };
        let merging = async { merging.await.map_err(StoreError::new) };
        tokio::try_join!(biased; try_join_all(exports), merging).map(drop)
    }

    async fn import(&self, mut rows: Receiver<Row>) -> Result<(), StoreError> {
        let (senders, receivers) = self.pipes();
        let imports = join_all(self.shards.iter().zip(receivers).map(|(shard, rows)| shard.import(rows)));
        let dividing = async move {
            let divided = async {
                while let Some(row) = rows.recv().await? {
                    let (Row::Entity(key, ..) | Row::Reply(key, _) | Row::OfEntity(key, ..)) = &row;
                    senders[shard_of(key, senders.len())].send(row).await?;
                }
                Ok::<_, Failure>(())
            };
            let divided = divided.await;
            // No shard commits unless all have got their rows.
            for sender in senders {
                match &divided {
                    Ok(()) => sender.finish(),
                    Err(why) => {
                        let why = format!("the import has stopped: {}", why.detail());
                        sender.fail(Failure::new(Outcome::NotExecuted, Reason::Unavailable, why));
                    }
                }
            }
        };
        let ((), imported) = tokio::join!(biased; dividing, imports);
        let mut errors =
            Vec::from_iter(imported.into_iter().filter_map(Result::err).map(|it| it.to_string()));
        errors.sort_unstable();
        errors.dedup();
        if errors.is_empty() { Ok(()) } else { Err(StoreError::new(errors.join("; "))) }
    }
}
