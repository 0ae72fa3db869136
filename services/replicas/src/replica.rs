//! A node's replica of one name. All readers on the node share it, and its one subscription to the owner.

mod announcer;
mod follower;
pub(crate) mod remote;
pub(crate) mod state;

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use self::{
    announcer::Members,
    remote::Remote,
    state::{Change, Shared},
};
use crate::{
    census::{Census, Kind},
    error::Error,
    feed::{End, Reader},
    protocol::Position,
};

/// Maximum open replicas on a node.
const REPLICAS_MAX: usize = 10_000;
/// How long an operation waits for the owner, and then for its change to reach the replica.
pub(crate) const OPERATION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long `Replica::open` retries transient failures, for example during a failover.
const OPEN_RETRY_TIME: Duration = Duration::from_secs(3);
/// Maximum concurrent syncs of one document from a node. Each may transfer the whole document.
const SYNCS_MAX: usize = 4;

/// The node's replicas.
#[derive(Default)]
struct Registry(Mutex<BTreeMap<Name, Weak<Replica>>>);

type Name = (Kind, Arc<str>);

pub(crate) struct Replica {
    pub(crate) remote: Remote,
    pub(crate) shared: Arc<Shared>,
    pub(crate) members: Arc<Members>,
    pub(crate) syncs: Semaphore,
    registry: Arc<Registry>,
    _close: DropGuard,
}

/// One reader's changes: a snapshot first, and another whenever it has fallen behind.
pub(crate) struct Changes {
    replica: Arc<Replica>,
    snapshot: Option<Change>,
    reader: Option<Reader<Change>>,
}

impl Replica {
    /// Returns the node's replica, once it has had a snapshot.
    pub(crate) async fn open(remote: Remote) -> Result<Arc<Self>, Error> {
        let replica = Self::find_or_start(remote)?;
        let retry_until = Instant::now() + OPEN_RETRY_TIME;
        let opened = replica.shared.wait_for(|state| match &state.problem {
            _ if state.synced_attempt > 0 => Some(Ok(())),
            Some(error)
                if Instant::now() > retry_until || !error.is_transient() || *error == Error::stopped() =>
            {
                Some(Err(error.clone()))
            }
            _ => None,
        });
        opened.await.map_err(Error::of_read).map(|()| replica)
    }

    fn find_or_start(remote: Remote) -> Result<Arc<Self>, Error> {
        let (registry, key) =
            (remote.node.extension(Registry::default), (remote.kind, Arc::clone(&remote.name)));
        let census = Census::of(&remote.node);
        let mut replicas = registry.0.lock();
        if let Some(replica) = replicas.get(&key).and_then(Weak::upgrade) {
            return Ok(replica);
        }
        if replicas.len() >= REPLICAS_MAX {
            return Err(Error::Unavailable(format!(
                "{} has {REPLICAS_MAX} open replicas",
                remote.node.name()
            )));
        }
        let shared =
            Arc::new(Shared::new(remote.kind, census.track(remote.kind, Arc::clone(&remote.name), false)));
        let (members, closed) = (Arc::<Members>::default(), CancellationToken::new());
        let tasks = run(remote.clone(), Arc::clone(&shared), Arc::clone(&members), closed.clone());
        drop(remote.node.spawn(tasks));
        let (syncs, _close) = (Semaphore::new(SYNCS_MAX), closed.drop_guard());
        let replica =
            Arc::new(Self { remote, shared, members, syncs, registry: Arc::clone(&registry), _close });
        replicas.insert(key, Arc::downgrade(&replica));
        Ok(replica)
    }

    /// Waits until the replica includes a write that the owner has just confirmed.
    pub(crate) async fn catch_up(&self, written: Position) -> Result<(), Error> {
        // A snapshot that is requested from now on includes the write, whichever activation sends it.
        let attempt = self.shared.read().attempt;
        let waiting = async {
            loop {
                let is_visible = self.shared.wait_for(|state| {
                    let is_same_owner = state.position.activation == written.activation;
                    if state.synced_attempt > attempt
                        || (is_same_owner && state.position.revision >= written.revision)
                    {
                        return Some(true);
                    }
                    (!is_same_owner && !state.is_superseded).then_some(false)
                });
                if is_visible.await {
                    return;
                }
                self.shared.change(|state| state.is_superseded = true);
            }
        };
        let stale =
            |_late| Error::Unknown("the write is stored, but has not reached this node's replica".to_owned());
        timeout(OPERATION_TIMEOUT, waiting).await.map_err(stale)
    }

    pub(crate) fn is_stale(&self) -> bool {
        self.shared.read().problem.is_some()
    }

    /// Why the owner is unreachable, if it is.
    pub(crate) fn outage(&self) -> Option<Error> {
        self.shared.read().problem.clone().filter(|problem| *problem != follower::lagging())
    }

    pub(crate) fn changes(self: &Arc<Self>) -> Changes {
        let (snapshot, reader) = self.shared.subscribe().unzip();
        Changes { replica: Arc::clone(self), snapshot, reader }
    }
}

/// Runs a replica's tasks until `closed` is cancelled, or the node stops and drops the future.
fn run(
    remote: Remote,
    shared: Arc<Shared>,
    members: Arc<Members>,
    closed: CancellationToken,
) -> impl Future<Output = ()> {
    let guard = follower::StopGuard(shared);
    async move {
        let announcing = async {
            if remote.kind.has_members() {
                let announcers = remote.node.task_group("replicas/announcers");
                announcers.supervise(|| announcer::run(&remote, &members, &closed)).await;
            }
        };
        let followers = remote.node.task_group("replicas/followers");
        let following = followers.supervise(|| follower::run(&remote, &guard.0, &members));
        tokio::join!(biased; closed.run_until_cancelled(following), announcing);
        drop(guard);
    }
}

impl Changes {
    /// Returns `None` once the node has stopped. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Change> {
        loop {
            if let Some(snapshot) = self.snapshot.take() {
                return Some(snapshot);
            }
            match self.reader.as_mut()?.next().await {
                Ok(change) => return Some(change),
                Err(End::Closed) => return None,
                Err(End::Lagged) => *self = self.replica.changes(),
            }
        }
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        let (mut replicas, key) = (self.registry.0.lock(), (self.remote.kind, Arc::clone(&self.remote.name)));
        if replicas.get(&key).is_some_and(|replica| replica.strong_count() == 0) {
            replicas.remove(&key);
        }
    }
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.remote.kind, self.remote.name)
    }
}

impl fmt::Debug for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.replica.fmt(f)
    }
}
