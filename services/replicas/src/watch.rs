//! The entries of a map or presence, and their changes.

use std::{
    fmt,
    marker::PhantomData,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use serde::de::DeserializeOwned;

use crate::{
    error::Error,
    protocol::{Item, Record},
    replica::{Changes, state::Change},
};

/// A key with its value. Cheap to clone.
pub struct Entry<T>(pub(crate) Arc<Record>, PhantomData<fn() -> T>);

/// An event of a [`Watch`].
#[derive(Debug)]
#[non_exhaustive]
pub enum Event<T> {
    /// The whole content. This is the first event. A later one means that the watch has missed changes, and
    /// starts over.
    Snapshot {
        /// The revision of the last change that it includes.
        revision: u64,
        /// The entries, ordered by key.
        entries: Vec<Entry<T>>,
        /// Whether the replica is [stale](Self::Stale).
        is_stale: bool,
    },
    /// An entry was added or replaced.
    Put(Entry<T>),
    /// An entry was deleted, or has expired.
    Delete {
        /// Its key.
        key: Arc<str>,
        /// The revision of the deletion.
        revision: u64,
    },
    /// The replica is cut off from the owner, or lags behind it.
    Stale,
    /// The replica is current again.
    Current,
}

/// A snapshot, and then every change in order. It slows no writer: beyond 8 MiB of unread changes, it starts over.
pub struct Watch<T>(Changes, PhantomData<fn() -> T>);

impl<T> Entry<T> {
    pub(crate) const fn new(record: Arc<Record>) -> Self {
        Self(record, PhantomData)
    }

    /// The key. In a presence, it is an id that is unique to the holder.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.0.key
    }

    /// The revision of the map at which the entry was last written.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.0.revision
    }

    /// When the entry expires, by the owner's clock.
    #[must_use]
    pub fn expires(&self) -> Option<SystemTime> {
        self.0.expires.map(|time| UNIX_EPOCH + Duration::from_millis(time))
    }

    /// Decodes the value.
    ///
    /// # Errors
    /// Someone has written a value of another type.
    pub fn value(&self) -> Result<T, Error>
    where
        T: DeserializeOwned,
    {
        let other_type =
            |why| Error::Invalid(format!("the value of {:?} has another type: {why}", self.0.key));
        serde_json::from_str(&self.0.value).map_err(other_type)
    }
}

impl<T> Watch<T> {
    pub(crate) const fn new(changes: Changes) -> Self {
        Self(changes, PhantomData)
    }

    /// Returns the next event, or `None` once the node has stopped.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn next(&mut self) -> Option<Event<T>> {
        loop {
            return Some(match self.0.next().await? {
                Change::Snapshot { revision, records, is_stale } => Event::Snapshot {
                    revision,
                    entries: records.iter().cloned().map(Entry::new).collect(),
                    is_stale,
                },
                Change::Item(Item::Put(record)) => Event::Put(Entry::new(record)),
                Change::Item(Item::Delete { key, revision }) => Event::Delete { key, revision },
                Change::Item(_) => continue,
                Change::Stale => Event::Stale,
                Change::Current => Event::Current,
            });
        }
    }
}

impl<T> Clone for Entry<T> {
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.0))
    }
}

impl<T> fmt::Debug for Entry<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<T> fmt::Debug for Watch<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Watch").field(&self.0).finish()
    }
}
