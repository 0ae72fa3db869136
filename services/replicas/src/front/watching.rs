//! A watch for an external client.

use std::{convert::Infallible, sync::Arc, time::Duration};

use qmesh::{Context, Describe, Receiver, Sender};
use qmesh_ingress::budget::{Account, Budget};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::sleep;

use crate::{
    access::Origin,
    error::Error,
    replica::{OPERATION_TIMEOUT, Replica, remote::Remote},
    watch::{Entry, Event, Watch},
};

/// How often the owner is asked whether an external client with an open stream still has its right.
const RIGHT_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The decoded notices that wait for a watcher's stream.
const BUFFERED_NOTICES: usize = 8;

/// An item of a watch. A snapshot is `reset`, a `put` for each entry, and then `current` or `stale`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Describe)]
#[non_exhaustive]
pub struct Notice {
    /// What has happened.
    pub kind: NoticeKind,
    /// The key of a `put` or `delete`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The value of a `put`. JSON omits it if it is `null`.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub value: Value,
    /// The revision of a `reset`, `put` or `delete`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// When the entry of a `put` expires, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
}

/// The kinds of notices.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Describe)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum NoticeKind {
    /// A snapshot starts, which replaces all entries.
    Reset,
    /// An entry was added or replaced.
    Put,
    /// An entry was deleted, or has expired.
    Delete,
    /// The entries are current.
    Current,
    /// The serving node is cut off from the owner, or lags behind it.
    Stale,
}

impl Notice {
    const fn of(kind: NoticeKind) -> Self {
        Self { kind, key: None, value: Value::Null, revision: None, expires_ms: None }
    }

    fn put(entry: &Entry<Value>) -> Result<Self, Error> {
        let (key, revision) = (Some(entry.key().to_owned()), Some(entry.revision()));
        Ok(Self { kind: NoticeKind::Put, key, value: entry.value()?, revision, expires_ms: entry.0.expires })
    }
}

/// Checks that the origin may read, and opens the node's replica.
pub(super) async fn open(remote: Remote, origin: &Origin) -> Result<Arc<Replica>, Error> {
    remote.check(Some(origin), OPERATION_TIMEOUT).await.map_err(Error::of_read)?;
    Replica::open(remote).await
}

/// Fails when the origin has lost its right, or the authorizer fails. The origin keeps its right while the owner is
/// unreachable, because no changes arrive then.
pub(super) async fn keep_checking(remote: &Remote, origin: &Origin) -> Result<Infallible, Error> {
    loop {
        sleep(RIGHT_CHECK_INTERVAL).await;
        remote.authorize(origin).await?;
        if let Err(error) = remote.check(Some(origin), OPERATION_TIMEOUT).await
            && !error.is_transient()
        {
            return Err(error);
        }
    }
}

pub(super) async fn watch(cx: &Context, remote: Remote, origin: Origin) -> Result<Receiver<Notice>, Error> {
    let replica = open(remote, &origin).await?;
    let account = Budget::of(&cx.node_ref()).caller(cx.original_caller());
    let (notices, receiver) = cx.stream(BUFFERED_NOTICES);
    cx.spawn_named("watchers", async move {
        let ended = tokio::select! {
            biased;
            ended = send(Watch::new(replica.changes()), &notices, &account) => ended,
            () = notices.closed() => Ok(()),
            Err(error) = Box::pin(keep_checking(&replica.remote, &origin)) => Err(error),
        };
        match ended {
            Ok(()) => notices.finish(),
            Err(error) => notices.fail(error.into()),
        }
    });
    Ok(receiver)
}

async fn send(mut watch: Watch<Value>, notices: &Sender<Notice>, account: &Account) -> Result<(), Error> {
    let state = |is_stale| Notice::of(if is_stale { NoticeKind::Stale } else { NoticeKind::Current });
    while let Some(event) = watch.next().await {
        let notice = match event {
            Event::Snapshot { revision, entries, is_stale } => {
                let reserved = account.reserve(size_of_val(&entries[..]));
                let _reserved = reserved.map_err(|why| Error::Unavailable(why.to_string()))?;
                notices.send(Notice { revision: Some(revision), ..Notice::of(NoticeKind::Reset) }).await?;
                for entry in entries {
                    notices.send(Notice::put(&entry)?).await?;
                }
                state(is_stale)
            }
            Event::Put(entry) => Notice::put(&entry)?,
            Event::Delete { key, revision } => Notice {
                key: Some(key.to_string()),
                revision: Some(revision),
                ..Notice::of(NoticeKind::Delete)
            },
            Event::Stale => state(true),
            Event::Current => state(false),
        };
        notices.send(notice).await?;
    }
    Ok(())
}
