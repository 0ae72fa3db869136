//! Presence: entries that last as long as their holders.

use std::{fmt, marker::PhantomData, sync::Arc};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    error::Error,
    limits::{self, MEMBER_BYTES_MAX, MEMBERS_MAX},
    replica::{OPERATION_TIMEOUT, Replica},
    watch::{Entry, Watch},
};

/// Who is in a room, each with a value of `T`. Nothing is stored. Cheap to clone.
///
/// A member stays while its [`Membership`] lives, even if the owner moves. If its node dies or is cut off, it is
/// removed within 7 seconds, or about 15 if the owner has died too.
pub struct Presence<T>(Arc<Replica>, PhantomData<fn() -> T>);

/// A member of a [`Presence`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Member<T> {
    /// The key that its holder chose, such as a user's name. Several members can have the same.
    pub key: String,
    /// The authenticated holder: `node/NAME` or `client/NAME`.
    pub caller: String,
    /// Its value.
    pub value: T,
}

/// Holds a member in a [`Presence`]. Dropping it removes the member.
#[must_use = "the member leaves when this is dropped"]
pub struct Membership<T> {
    replica: Arc<Replica>,
    id: Arc<str>,
    ticket: u64,
    member: Member<PhantomData<fn(T)>>,
}

impl<T: Serialize + DeserializeOwned> Presence<T> {
    pub(crate) const fn new(replica: Arc<Replica>) -> Self {
        Self(replica, PhantomData)
    }

    /// Adds a member, and returns when this node sees it.
    ///
    /// # Errors
    /// The node may not read, the presence is full, the value is too large, or the owner is unavailable.
    ///
    /// # Cancel safety
    /// If cancelled, the member leaves.
    pub async fn join(&self, key: &str, value: &T) -> Result<Membership<T>, Error> {
        let remote = &self.0.remote;
        let caller = format!("node/{}", remote.node.name());
        remote.check(None, OPERATION_TIMEOUT).await?;
        self.hold(&caller, &remote.node.random().to_string(), key, value)?.visible().await
    }

    /// Adds a member without waiting. It replaces the one that has the same caller and `holder`.
    pub(crate) fn hold(
        &self,
        caller: &str,
        holder: &str,
        key: &str,
        value: &T,
    ) -> Result<Membership<T>, Error> {
        limits::check_key(key)?;
        let id = Arc::<str>::from(format!("{:032x}", xxh3_128(format!("{caller} {holder}").as_bytes())));
        let state = self.0.shared.read();
        if state.records.len() >= MEMBERS_MAX && !state.records.contains_key(&id) {
            return Err(Error::Limit(format!("a presence has at most {MEMBERS_MAX} members")));
        }
        drop(state);
        let member = Member { key: key.to_owned(), caller: caller.to_owned(), value: PhantomData };
        let ticket = self.0.members.hold(&id, encode(&member, value)?);
        Ok(Membership { replica: Arc::clone(&self.0), id, ticket, member })
    }

    /// Returns the members.
    #[must_use]
    pub fn members(&self) -> Vec<Entry<Member<T>>> {
        self.0.shared.read().records.values().cloned().map(Entry::new).collect()
    }

    /// Whether the replica is cut off from the owner. The members are then the last known ones.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.0.is_stale()
    }

    /// Starts a watch. Its revisions have no meaning.
    #[must_use]
    pub fn watch(&self) -> Watch<Member<T>> {
        Watch::new(self.0.changes())
    }
}

fn encode<T: Serialize>(member: &Member<PhantomData<fn(T)>>, value: &T) -> Result<Arc<str>, Error> {
    let json = limits::to_json(&Member { key: member.key.clone(), caller: member.caller.clone(), value })?;
    limits::check_value(&json, MEMBER_BYTES_MAX).map(|()| json)
}

impl<T: Serialize> Membership<T> {
    /// Changes the member's value. If changes follow each other quickly, watchers may see only the last.
    ///
    /// # Errors
    /// The value is too large.
    pub fn update(&self, value: &T) -> Result<(), Error> {
        self.replica.members.set(&self.id, self.ticket, Some(encode(&self.member, value)?));
        Ok(())
    }

    pub(crate) async fn visible(self) -> Result<Self, Error> {
        let visible =
            self.replica.shared.wait_for(|state| state.records.contains_key(&self.id).then_some(()));
        let late = |_late| Error::Unavailable("the owner has not accepted the member".to_owned());
        timeout(OPERATION_TIMEOUT, visible).await.map_err(late).map(|()| self)
    }
}

impl<T> Drop for Membership<T> {
    fn drop(&mut self) {
        self.replica.members.set(&self.id, self.ticket, None);
    }
}

impl<T> Clone for Presence<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0), PhantomData)
    }
}

impl<T> fmt::Debug for Presence<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<T> fmt::Debug for Membership<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} in {:?}", self.member.key, self.replica)
    }
}
