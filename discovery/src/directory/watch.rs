//! The differences between snapshots.

use std::{collections::BTreeSet, fmt, sync::Arc};

use super::{Directory, Snapshot};
use crate::NodeRecord;

/// One difference between two views of the mesh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A node joined the mesh, or returned to it.
    Joined(Arc<NodeRecord>),
    /// A node announced a change. A higher incarnation means that the node restarted in between.
    Updated {
        /// The previous record.
        before: Arc<NodeRecord>,
        /// The new record.
        after: Arc<NodeRecord>,
    },
    /// A node left the mesh gracefully. Contains its last record before it announced leaving.
    Left(Arc<NodeRecord>),
    /// A node was declared dead. Contains its last record. If the node returns, that is reported as
    /// [`Joined`](Self::Joined).
    Died(Arc<NodeRecord>),
}

impl Change {
    /// Returns the node's new record, or its last record if it left or died.
    #[must_use]
    pub const fn record(&self) -> &Arc<NodeRecord> {
        match self {
            Self::Joined(record)
            | Self::Left(record)
            | Self::Died(record)
            | Self::Updated { after: record, .. } => record,
        }
    }
}

/// A subscription to the changes of a [`Directory`]. A slow reader may miss intermediate states, but never
/// the latest one. A watch holds one snapshot, regardless of how much has changed.
pub struct Watch {
    directory: Directory,
    /// The snapshot up to which changes have been reported.
    reported: Arc<Snapshot>,
}

impl Watch {
    pub(super) fn new(directory: Directory) -> Self {
        Self { directory, reported: Arc::default() }
    }

    /// Waits until the directory differs from what this watch reported before, and returns the
    /// differences: at most one change per node, sorted by id, and at least one change.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Vec<Change> {
        loop {
            let newest = self.directory.newer_than(self.reported.version()).await;
            let changes = changes(&self.reported, &newest);
            self.reported = newest;
            if !changes.is_empty() {
                return changes;
            }
        }
    }
}

/// The changes between two snapshots, by node id.
fn changes(before: &Snapshot, after: &Snapshot) -> Vec<Change> {
    let ids: BTreeSet<_> = before.nodes().chain(after.nodes()).map(|record| record.id).collect();
    ids.into_iter()
        .filter_map(|id| match (before.node(id).cloned(), after.node(id).cloned()) {
            (None, Some(record)) => Some(Change::Joined(record)),
            (Some(before), Some(after)) => (before != after).then_some(Change::Updated { before, after }),
            (Some(record), None) if after.has_left(id) => Some(Change::Left(record)),
            (Some(record), None) => Some(Change::Died(record)),
            (None, None) => None,
        })
        .collect()
}

// === impl Watch ===

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").field("seen", &self.reported.version()).finish_non_exhaustive()
    }
}
