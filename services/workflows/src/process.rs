//! The identity of a node's process, by which a step tells a crash from other interruptions.

use std::sync::Arc;

use qmesh::NodeRef;
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::{fingerprint::mix, value};

/// What all workflows of a node share.
pub(crate) struct Process {
    /// Differs after each restart.
    pub(crate) id: u64,
    pub(crate) isolation: Arc<Mutex<()>>,
}

/// The turn of a [suspect](crate::crashes).
pub(crate) type Isolation = OwnedMutexGuard<()>;

impl Process {
    pub(crate) fn of(node: &NodeRef) -> Arc<Self> {
        node.extension(|| Self {
            id: mix(node.random(), value::unix_ms(node.now())),
            isolation: Arc::default(),
        })
    }
}
