//! A yrs document in this process, and the task that exchanges its updates with the owner.

use std::{fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use qmesh::Backoff;
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};
use tokio_util::task::AbortOnDropHandle;
use yrs::{
    Doc, ReadTxn as _, StateVector, Transact as _, Update,
    updates::{decoder::Decode as _, encoder::Encode as _},
};

use crate::{
    error::Error,
    limits::PIECE_BYTES,
    owner::document::{checked::new_doc, content, steps},
    relay::{Difference, Incoming, Relay, Updates},
};

/// The origin of the transactions that apply other clients' updates, and the key of this module's observer.
const REMOTE: &str = "qmesh";
/// The delay before a document syncs again after a failure.
const SYNC_BACKOFF: Backoff = Backoff::constant(Duration::from_millis(500));
/// The delay after an edit was too large, because each attempt uploads it again.
const FULL_BACKOFF: Backoff = Backoff::constant(Duration::from_secs(5));
/// The time between attempts to lock a document on which the program has a transaction.
const LOCK_INTERVAL: Duration = Duration::from_millis(1);

/// A Yjs document that nodes and browsers edit at once. Each is a client of its own; clones are the same client.
///
/// Edits take effect here immediately, also while the owner is unreachable, and are merged later. Until
/// [`saved`](Self::saved) returns, they are only in this process's memory.
#[derive(Clone)]
pub struct Document(Arc<Open>);

struct Open {
    doc: Doc,
    relay: Relay,
    edits: Arc<Edits>,
    progress: watch::Receiver<Progress>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Default)]
struct Edits {
    unsent: Mutex<Unsent>,
    made: Notify,
}

#[derive(Default)]
struct Unsent {
    /// The number of local edits so far.
    count: u64,
    updates: Vec<Bytes>,
    bytes: usize,
    /// Whether `updates` is incomplete, so that a sync must replace it.
    has_overflowed: bool,
}

/// The number of edits that are stored, and the last failure. `None` before the first sync.
#[derive(Clone, Default)]
struct Progress {
    stored: Option<u64>,
    error: Option<Error>,
}

struct Exchange {
    doc: Doc,
    relay: Relay,
    edits: Arc<Edits>,
    progress: watch::Sender<Progress>,
}

fn unreadable(why: impl fmt::Display) -> Error {
    Error::Invalid(format!("the owner's update cannot be applied: {why}"))
}

/// Polls a lock. In the lock's queue, this task would block the program's next transaction, and with it the
/// thread that is to run this task.
async fn lock<T, E>(attempt: impl Fn() -> Result<T, E>) -> T {
    loop {
        if let Ok(transaction) = attempt() {
            return transaction;
        }
        sleep(LOCK_INTERVAL).await;
    }
}

impl Document {
    pub(crate) async fn open(relay: Relay) -> Result<Self, Error> {
        let node = relay.replica.remote.node.clone();
        let [a, b, c, d, ..] = node.random().to_le_bytes();
        let (doc, edits) = (new_doc(u32::from_le_bytes([a, b, c, d])), Arc::<Edits>::default());
        let observed = Arc::clone(&edits);
        let observing = doc.observe_update_v1(REMOTE, move |transaction, event| {
            if transaction.origin() != Some(&REMOTE.into()) {
                observed.add(&event.update);
            }
        });
        observing.map_err(unreadable)?;
        let (sender, mut progress) = watch::channel(Progress::default());
        let exchange =
            Exchange { doc: doc.clone(), relay: relay.clone(), edits: Arc::clone(&edits), progress: sender };
        let exchange = Arc::new(exchange);
        // A restart begins with a full sync, which covers the edits that were in flight.
        let _task =
            AbortOnDropHandle::new(node.supervise("replicas/documents", move || Arc::clone(&exchange).run()));
        let first =
            progress.wait_for(|it| it.stored.is_some() || it.error.is_some()).await.map(|it| it.clone());
        first.map_err(|_ended| Error::stopped())?.error.map_or(Ok(()), Err)?;
        Ok(Self(Arc::new(Open { doc, relay, edits, progress, _task })))
    }

    /// The document. Its text positions count UTF-16 units, as in JavaScript. Other clients' updates wait while a
    /// transaction is open, and have the origin `qmesh`.
    #[must_use]
    pub fn doc(&self) -> &Doc {
        &self.0.doc
    }

    /// Waits until all edits so far are stored. While the owner is unreachable, it keeps waiting.
    ///
    /// # Errors
    /// The owner refuses the edits, or the node has stopped.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn saved(&self) -> Result<(), Error> {
        let (count, mut progress) = (Some(self.0.edits.unsent.lock().count), self.0.progress.clone());
        let is_settled =
            |it: &Progress| it.stored >= count || it.error.as_ref().is_some_and(|it| !it.is_transient());
        let settled = progress.wait_for(is_settled).await.map_err(|_ended| Error::stopped())?.clone();
        settled.error.filter(|_| settled.stored < count).map_or(Ok(()), Err)
    }

    /// Whether the document is cut off from the owner, so that it may lack other clients' edits.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.0.relay.replica.is_stale() || self.0.progress.borrow().error.is_some()
    }
}

impl Edits {
    fn add(&self, update: &[u8]) {
        let mut unsent = self.unsent.lock();
        unsent.count += 1;
        unsent.has_overflowed |= unsent.bytes > PIECE_BYTES;
        if !unsent.has_overflowed {
            unsent.bytes += update.len();
            unsent.updates.push(Bytes::copy_from_slice(update));
        }
        self.made.notify_one();
    }

    fn take(&self) -> Unsent {
        let mut unsent = self.unsent.lock();
        let count = unsent.count;
        std::mem::replace(&mut unsent, Unsent { count, ..Unsent::default() })
    }
}

impl Exchange {
    async fn run(self: Arc<Self>) {
        loop {
            if let Err(error) = self.exchange(self.relay.updates()).await {
                tracing::debug!(target: "qmesh::replicas", document = ?self.relay.replica, %error, "a sync has failed");
                let backoff = if matches!(error, Error::Limit(_)) { FULL_BACKOFF } else { SYNC_BACKOFF };
                self.progress.send_modify(|progress| progress.error = Some(error));
                sleep(backoff.delay(0, self.relay.replica.remote.node.random())).await;
            }
        }
    }

    /// Syncs, and then exchanges single updates until another sync is needed.
    async fn exchange(&self, mut updates: Updates) -> Result<(), Error> {
        updates.next().await.ok_or_else(Error::stopped)?;
        self.sync().await?;
        let receiving = async {
            while let Some(Incoming::Update(update)) = updates.next().await {
                self.apply(&update).await?;
            }
            Ok(())
        };
        let sending = async {
            loop {
                self.edits.made.notified().await;
                let Unsent { count, updates, has_overflowed, .. } = self.edits.take();
                if has_overflowed || self.relay.send(updates).await?.contains(&false) {
                    return Ok(());
                }
                self.progress.send_replace(Progress { stored: Some(count), error: None });
            }
        };
        tokio::select! {
            biased;
            ended = sending => ended,
            ended = receiving => ended,
        }
    }

    async fn sync(&self) -> Result<(), Error> {
        let own = lock(|| self.doc.try_transact()).await.state_vector().encode_v1();
        let Difference { state_vector, update } = self.relay.sync(own.into(), |_| Ok(())).await?;
        self.apply(&update).await?;
        let (count, owner) =
            (self.edits.take().count, StateVector::decode_v1(&state_vector).map_err(unreadable)?);
        if count > 0 {
            let update = lock(|| self.doc.try_transact()).await.encode_diff_v1(&owner);
            if self.relay.send(vec![update.into()]).await? != [true] {
                return Err(Error::Unavailable("the owner has changed during the sync".to_owned()));
            }
        }
        self.progress.send_replace(Progress { stored: Some(count), error: None });
        Ok(())
    }

    async fn apply(&self, update: &[u8]) -> Result<(), Error> {
        let converted = content::for_yrs(update)?;
        let mut transaction = lock(|| self.doc.try_transact_mut_with(REMOTE)).await;
        steps::prepare(&mut transaction, update)?;
        transaction.apply_update(Update::decode_v1(&converted).map_err(unreadable)?).map_err(unreadable)
    }
}

impl fmt::Debug for Document {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.relay.replica.fmt(f)
    }
}
