//! A store for durable entities that outlives the nodes of a test.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Excluded, Unbounded},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::{
    call::stream::{Receiver, Sender},
    durable::{
        Action, Applied, Found, Listed, Operation, Place, Row, Store, StoreError, StoredReply, Table, terms,
    },
};

/// The time that a request and its response each take by default.
const STORE_LATENCY: Duration = Duration::from_millis(1);

/// Small ids keep these stores out of the registry of `qmesh up`.
static NEXT_ID: AtomicU64 = AtomicU64::new(1);

/// A store in memory for [durable](crate::Server::durable) services. Clones share their data, like the
/// connections to one database, so it survives [crashes](super::Mesh::crash) and restarts.
///
/// Requests and responses take time. A node can therefore crash before its commit is applied, or after that
/// but before it learns of it.
#[derive(Clone, Debug)]
pub struct MemoryStore(Arc<Mutex<Shared>>);

#[derive(Debug)]
struct Shared {
    id: u64,
    latency: Duration,
    operation_time: Duration,
    is_available: bool,
    last_token: u64,
    services: BTreeMap<String, Rows>,
}

#[derive(Debug, Default)]
struct Rows {
    tokens: BTreeMap<Arc<str>, u64>,
    entities: BTreeMap<String, (Bytes, Option<u64>)>,
    replies: BTreeMap<(String, String), StoredReply>,
    /// By key and id.
    of_entities: BTreeMap<(String, String), Bytes>,
}

struct MemoryTable {
    store: MemoryStore,
    service: String,
}

impl MemoryStore {
    /// Creates an empty store.
    #[must_use]
    pub fn new() -> Self {
        let (id, services) = (NEXT_ID.fetch_add(1, Relaxed), BTreeMap::new());
        Self(Arc::new(Mutex::new(Shared {
            id,
            latency: STORE_LATENCY,
            operation_time: Duration::ZERO,
            is_available: true,
            last_token: 0,
            services,
        })))
    }

    /// Sets the time that a request and its response each take (default 1 ms).
    pub fn set_latency(&self, latency: Duration) {
        self.0.lock().latency = latency;
    }

    /// Sets the time that each operation adds to its commit (default zero), which limits the store's throughput.
    pub fn set_operation_time(&self, time: Duration) {
        self.0.lock().operation_time = time;
    }

    /// Starts or ends an outage. Requests fail during it, including those that are already applied.
    pub fn set_available(&self, is_available: bool) {
        self.0.lock().is_available = is_available;
    }

    /// When any entity next has work without being called.
    pub(super) fn next_due(&self) -> Option<u64> {
        self.0
            .lock()
            .services
            .values()
            .flat_map(|rows| rows.entities.values())
            .filter_map(|(_, due)| *due)
            .min()
    }

    async fn travel(&self) -> Result<(), StoreError> {
        let latency = self.0.lock().latency;
        sleep(latency).await;
        self.0.lock().is_available.then_some(()).ok_or_else(|| StoreError::new("the test's store is down"))
    }
}

impl Default for MemoryStore {
    fn default() -> Self {
        Self::new()
    }
}

#[async_trait]
impl Store for MemoryStore {
    async fn open(&self, place: Place<'_>) -> Result<Arc<dyn Table>, StoreError> {
        self.travel().await?;
        Ok(Arc::new(MemoryTable { store: self.clone(), service: place.service.to_owned() }))
    }
}

impl MemoryTable {
    /// Runs a request on the service's rows and the last token.
    async fn request<T>(&self, request: impl FnOnce(&mut Rows, &mut u64) -> T) -> Result<T, StoreError> {
        self.store.travel().await?;
        let response = {
            let Shared { services, last_token, .. } = &mut *self.store.0.lock();
            request(services.entry(self.service.clone()).or_default(), last_token)
        };
        self.store.travel().await.map(|()| response)
    }
}

impl Rows {
    fn apply(&mut self, Operation { key, action }: Operation, last_token: &mut u64) -> Applied {
        match action {
            Action::Claim => {
                *last_token += 1;
                let record = self.entities.get(&*key).map(|(record, _)| record.clone());
                self.tokens.insert(key, *last_token);
                return Applied::Claimed(*last_token, record);
            }
            Action::Check(token) | Action::Write(token, _) | Action::Release(token)
                if self.tokens.get(&key) != Some(&token) =>
            {
                return Applied::Fenced;
            }
            Action::Check(_) => {}
            Action::Release(_) => drop(self.tokens.remove(&key)),
            Action::Write(_, write) => {
                self.entities.remove(&*key);
                if write.clears_rows {
                    self.of_entities.retain(|(of, _), _| **of != *key);
                }
                for (id, content) in write.rows {
                    match content {
                        Some(content) => self.of_entities.insert((key.to_string(), id), content),
                        None => self.of_entities.remove(&(key.to_string(), id)),
                    };
                }
                let record = write.record.map(|record| Row::Entity(key.to_string(), record, write.due));
                let replies = write.replies.into_iter().map(|reply| Row::Reply(key.to_string(), reply));
                replies.chain(record).for_each(|row| self.insert(row));
            }
        }
        Applied::Done
    }

    fn insert(&mut self, row: Row) {
        match row {
            Row::Entity(key, record, due) => drop(self.entities.insert(key, (record, due))),
            Row::Reply(key, reply) => drop(self.replies.insert((key, reply.id.clone()), reply)),
            Row::OfEntity(key, id, content) => drop(self.of_entities.insert((key, id), content)),
        }
    }
}

#[async_trait]
impl Table for MemoryTable {
    fn id(&self) -> u64 {
        self.store.0.lock().id
    }

    fn location(&self) -> String {
        "memory".to_owned()
    }

    async fn commit(&self, operations: Vec<Operation>) -> Result<Vec<Applied>, StoreError> {
        let time = self.store.0.lock().operation_time.mul_f64(operations.len() as f64);
        if !time.is_zero() {
            sleep(time).await;
        }
        self.request(|rows, token| operations.into_iter().map(|it| rows.apply(it, token)).collect()).await
    }

    async fn read(&self, key: &str) -> Result<Option<Bytes>, StoreError> {
        self.request(|rows, _| rows.entities.get(key).map(|(record, _)| record.clone())).await
    }

    async fn reply(&self, key: &str, id: &str) -> Result<Option<Bytes>, StoreError> {
        let row = (key.to_owned(), id.to_owned());
        self.request(|rows, _| rows.replies.get(&row).map(|reply| reply.bytes.clone())).await
    }

    async fn rows(&self, key: &str, after: &str, limit: usize) -> Result<Vec<(String, Bytes)>, StoreError> {
        self.request(|rows, _| {
            let following = rows.of_entities.range((Excluded((key.to_owned(), after.to_owned())), Unbounded));
            let page = following.take_while(|((of, _), _)| of == key).take(limit);
            page.map(|((_, id), content)| (id.clone(), content.clone())).collect()
        })
        .await
    }

    async fn list(&self, after: &str, limit: usize) -> Result<Vec<Listed>, StoreError> {
        self.request(|rows, _| {
            let page = rows.entities.range::<str, _>((Excluded(after), Unbounded)).take(limit);
            page.map(|(key, (record, due))| Listed {
                key: key.clone(),
                bytes: record.len() as u64,
                due: *due,
            })
            .collect()
        })
        .await
    }

    async fn build_index(&self) -> Result<bool, StoreError> {
        self.request(|_, _| true).await
    }

    async fn find(&self, term: &str, after: &str, limit: usize) -> Result<Found, StoreError> {
        self.request(|rows, _| {
            let following = |after| rows.entities.range::<str, _>((Excluded(after), Unbounded));
            let matching = following(after).filter(|(_, (record, _))| terms(record).any(|it| it == term));
            let coverages =
                BTreeSet::from_iter(following("").filter_map(|(_, (record, _))| terms(record).next()));
            Found {
                keys: matching.take(limit).map(|(key, _)| key.clone()).collect(),
                coverages: coverages.into_iter().map(str::to_owned).collect(),
            }
        })
        .await
    }

    async fn due(
        &self,
        after: (u64, &str),
        until: u64,
        limit: usize,
    ) -> Result<Vec<(u64, String)>, StoreError> {
        self.request(|rows, _| {
            let all = rows.entities.iter().filter_map(|(key, (_, due))| Some(((*due)?, key.as_str())));
            let mut due: Vec<_> = all.filter(|entry| *entry > after && entry.0 <= until).collect();
            due.sort_unstable();
            due.into_iter().take(limit).map(|(due, key)| (due, key.to_owned())).collect()
        })
        .await
    }

    async fn expire(&self, now: u64, limit: usize) -> Result<usize, StoreError> {
        self.request(|rows, _| {
            rows.replies.extract_if(.., |_, reply| reply.expires < now).take(limit).count()
        })
        .await
    }

    async fn export(&self, to: &Sender<Row>) -> Result<(), StoreError> {
        let snapshot = self.request(|Rows { entities, replies, of_entities, .. }, _| {
            let entities =
                entities.iter().map(|(key, (record, due))| Row::Entity(key.clone(), record.clone(), *due));
            let replies = replies.iter().map(|((key, _), it)| Row::Reply(key.clone(), it.clone()));
            let rows =
                of_entities.iter().map(|((key, id), it)| Row::OfEntity(key.clone(), id.clone(), it.clone()));
            Vec::from_iter(entities.chain(replies).chain(rows))
        });
        for row in snapshot.await? {
            to.send(row).await.map_err(StoreError::new)?;
        }
        Ok(())
    }

    async fn import(&self, from: Receiver<Row>) -> Result<(), StoreError> {
        let mut imported = Rows::default();
        from.collect().await.map_err(StoreError::new)?.into_iter().for_each(|row| imported.insert(row));
        self.request(|rows, _| *rows = imported).await
    }
}
