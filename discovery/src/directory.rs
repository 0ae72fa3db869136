//! The directory: the records of all known nodes.
//!
//! A pure [reducer](reducer::Reducer) turns gossip events into immutable [snapshots](Snapshot). Readers load
//! the newest snapshot without a lock, and [watches](Watch) return the differences.

mod departures;
mod reducer;
mod snapshot;
mod watch;

use std::{
    fmt,
    pin::pin,
    sync::{
        Arc,
        atomic::{
            AtomicU64,
            Ordering::{Acquire, Release},
        },
    },
};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use qmesh_transport::NodeId;
use tokio::sync::Notify;

pub(crate) use self::reducer::Event;
use self::reducer::Reducer;
pub use self::{
    departures::Departure,
    snapshot::Snapshot,
    watch::{Change, Watch},
};

/// This node's view of the live nodes and their services. Cheap to clone; all clones share the same state.
#[derive(Clone)]
pub struct Directory {
    shared: Arc<Shared>,
}

struct Shared {
    newest: ArcSwap<Snapshot>,
    /// The version of `newest`, for readers that only check whether anything changed.
    version: AtomicU64,
    reducer: Mutex<Reducer>,
    /// Wakes watches in FIFO order. This is not a tokio `watch` channel, because that wakes in random order,
    /// which a seeded simulation could not replay.
    changed: Notify,
}

impl Directory {
    /// Creates an empty directory. `own` is the id of the local node.
    pub(crate) fn new(own: NodeId) -> Self {
        let shared = Shared {
            newest: ArcSwap::default(),
            version: AtomicU64::new(0),
            reducer: Mutex::new(Reducer::new(own)),
            changed: Notify::new(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Returns the latest immutable snapshot, without locking.
    #[must_use]
    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.shared.newest.load_full()
    }

    /// Returns the version of the latest snapshot. This is one atomic load, for cheap change detection. A
    /// snapshot that was just published may be newer.
    #[must_use]
    #[inline]
    pub fn version(&self) -> u64 {
        self.shared.version.load(Acquire)
    }

    /// Subscribes to changes. The watch first reports [`Change::Joined`] for every node that is alive now, so
    /// no node is missed between a snapshot and a watch.
    #[must_use]
    pub fn watch(&self) -> Watch {
        Watch::new(self.clone())
    }

    /// Returns the node's most recent departure (it left or was declared dead), even if the node has since
    /// returned. Returns `None` if no departure was observed, or if 1024 other nodes have departed since.
    /// Takes a lock.
    #[must_use]
    pub fn last_departure(&self, node: NodeId) -> Option<Departure> {
        self.shared.reducer.lock().last_departure(node)
    }

    /// Waits for a snapshot whose version differs from `seen_version`.
    async fn newer_than(&self, seen_version: u64) -> Arc<Snapshot> {
        loop {
            let mut changed = pin!(self.shared.changed.notified());
            // Register first and check second, or a change between the two would be missed.
            changed.as_mut().enable();
            let newest = self.snapshot();
            if newest.version() != seen_version {
                return newest;
            }
            changed.await;
        }
    }

    /// Applies an event from gossip, and publishes a snapshot if anything changed.
    pub(crate) fn apply(&self, event: Event) {
        let mut reducer = self.shared.reducer.lock();
        if reducer.apply(event) {
            let version = self.version() + 1;
            self.shared.newest.store(Arc::new(reducer.snapshot(version)));
            self.shared.version.store(version, Release);
            self.shared.changed.notify_waiters();
        }
    }
}

// === impl Directory ===

impl fmt::Debug for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let snapshot = self.snapshot();
        let nodes = snapshot.nodes().count();
        f.debug_struct("Directory").field("version", &snapshot.version()).field("nodes", &nodes).finish()
    }
}

#[cfg(test)]
mod tests;
