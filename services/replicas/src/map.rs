//! Maps: reads from the node's replica, and writes through the owner.

use std::{fmt, marker::PhantomData, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    error::Error,
    limits,
    protocol::{MapOwnerClient, Operation, Request, Written},
    replica::Replica,
    watch::{Entry, Watch},
};

/// A map from strings to values of `T`, which are stored as JSON. Cheap to clone.
///
/// Reads come from this node's memory. They lag behind other nodes' writes, but never behind this node's. A write
/// returns when it is stored. Each change gives the map its next *revision*.
pub struct Map<T> {
    replica: Arc<Replica>,
    owner: MapOwnerClient,
    values: PhantomData<fn() -> T>,
}

/// A write to a [`Map`], which starts when it is awaited. It returns `R`.
#[derive(Debug)]
#[must_use = "a write starts when it is awaited"]
pub struct Write<'a, R> {
    replica: &'a Replica,
    owner: &'a MapOwnerClient,
    request: Result<Request, Error>,
    idempotency_key: Option<String>,
    result: fn(Written) -> R,
}

impl<T: Serialize + DeserializeOwned> Map<T> {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        Self { owner: replica.remote.client(), replica, values: PhantomData }
    }

    /// Returns the value of a key.
    ///
    /// # Errors
    /// Someone has written a value of another type.
    pub fn get(&self, key: &str) -> Result<Option<T>, Error> {
        self.entry(key).map(|entry| entry.value()).transpose()
    }

    /// Returns the entry of a key, which has the revision for a [compare-and-set](Write::if_revision).
    #[must_use]
    pub fn entry(&self, key: &str) -> Option<Entry<T>> {
        let is_live = self.liveness();
        self.replica.shared.read().records.get(key).cloned().map(Entry::new).filter(is_live)
    }

    /// Returns all entries, ordered by key.
    #[must_use]
    pub fn entries(&self) -> Vec<Entry<T>> {
        let is_live = self.liveness();
        self.replica.shared.read().records.values().cloned().map(Entry::new).filter(is_live).collect()
    }

    /// The owner removes expired entries by its clock. Without the owner, this node's clock decides.
    fn liveness(&self) -> impl Fn(&Entry<T>) -> bool {
        let now = self.is_stale().then(|| self.replica.remote.node.now());
        move |entry| entry.expires().zip(now).is_none_or(|(expiry, now)| expiry > now)
    }

    /// The revision of the last change that this node has.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.replica.shared.read().position.revision
    }

    /// Whether the replica is cut off from the owner, or lags behind it. It notices that within five seconds.
    /// Reads then return the last known values that have not expired.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.replica.is_stale()
    }

    /// Starts a watch.
    #[must_use]
    pub fn watch(&self) -> Watch<T> {
        Watch::new(self.replica.changes())
    }

    /// Sets a value, and returns its revision.
    pub fn set(&self, key: &str, value: &T) -> Write<'_, u64> {
        self.write(key, limits::to_json(value).map(Operation::Set), |written| written.position.revision)
    }

    /// Adds to an integer atomically, and returns the sum. An absent key counts as 0. An existing key keeps its
    /// expiry.
    pub fn add(&self, key: &str, amount: i64) -> Write<'_, i64> {
        self.write(key, Ok(Operation::Add(amount)), |written| written.sum)
    }

    /// Deletes a key, and returns whether it existed.
    pub fn delete(&self, key: &str) -> Write<'_, bool> {
        self.write(key, Ok(Operation::Delete), |written| written.existed)
    }

    fn write<R>(
        &self,
        key: &str,
        operation: Result<Operation, Error>,
        result: fn(Written) -> R,
    ) -> Write<'_, R> {
        let request = operation.map(|operation| Request {
            key: key.into(),
            operation,
            if_revision: None,
            ttl_ms: None,
        });
        Write { replica: &self.replica, owner: &self.owner, request, idempotency_key: None, result }
    }
}

impl<R> Write<'_, R> {
    /// Fails with [`Error::Conflict`] unless the key has this [revision](Entry::revision). 0 means absent.
    pub fn if_revision(mut self, revision: u64) -> Self {
        self.request = self.request.map(|request| Request { if_revision: Some(revision), ..request });
        self
    }

    /// Makes the entry expire after this time.
    pub fn ttl(mut self, time: Duration) -> Self {
        let ttl_ms = Some(u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        self.request = self.request.map(|request| Request { ttl_ms, ..request });
        self
    }

    /// Makes the write take effect at most once, so that it is retried after an unknown outcome.
    pub fn idempotency_key(mut self, key: impl Into<String>) -> Self {
        self.idempotency_key = Some(key.into());
        self
    }
}

impl<'a, R: 'a> IntoFuture for Write<'a, R> {
    type IntoFuture = BoxFuture<'a, Self::Output>;
    type Output = Result<R, Error>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut call = self.owner.write(self.request?);
            if let Some(key) = &self.idempotency_key {
                call = call.idempotency_key(key);
            }
            let written = call.await?;
            self.replica.catch_up(written.position).await.map(|()| (self.result)(written))
        })
    }
}

impl<T> Clone for Map<T> {
    fn clone(&self) -> Self {
        Self { replica: Arc::clone(&self.replica), owner: self.owner.clone(), values: PhantomData }
    }
}

impl<T> fmt::Debug for Map<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.replica.fmt(f)
    }
}
