//! Nodes that fell silent and have not come back.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use parking_lot::Mutex;
use qmesh_discovery::NodeRecord;
use tokio::time::Instant;

/// How long a silent node is listed, here and in the console. After that it counts as gone for
/// good.
const LISTED_FOR: Duration = Duration::from_secs(20);
/// How many silent nodes are listed: the latest.
const SILENT_NODES_MAX: usize = 64;

/// The silent nodes: when each was noticed, and its last record. The latest is the last.
#[derive(Debug, Default)]
pub(crate) struct SilentNodes(Mutex<VecDeque<(Instant, Arc<NodeRecord>)>>);

/// A node that fell silent, with its last record.
pub(crate) struct SilentNode {
    pub(crate) silence: Duration,
    pub(crate) record: Arc<NodeRecord>,
}

impl SilentNodes {
    /// Records a node that fell silent.
    pub(crate) fn record(&self, record: Arc<NodeRecord>) {
        self.forget(&record.name);
        let mut silent = self.0.lock();
        if silent.len() == SILENT_NODES_MAX {
            silent.pop_front();
        }
        silent.push_back((Instant::now(), record));
    }

    /// Forgets the node of this name, which has come back or left in order.
    pub(crate) fn forget(&self, name: &str) {
        self.0.lock().retain(|(_, record)| record.name != name);
    }

    /// The silent nodes, and for how long they are silent.
    pub(crate) fn list(&self) -> Vec<SilentNode> {
        let mut silent = self.0.lock();
        silent.retain(|(since, _)| since.elapsed() < LISTED_FOR);
        silent
            .iter()
            .map(|(since, record)| SilentNode { silence: since.elapsed(), record: Arc::clone(record) })
            .collect()
    }
}
