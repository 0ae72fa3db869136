//! The services whose program [leaves their keys](super::yielding) to other instances.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use qmesh_discovery::NodeRecord;

/// Selects the instances that may take the keys.
pub(crate) type Successors = Arc<dyn Fn(&NodeRecord) -> bool + Send + Sync>;

/// By service. No predicate runs under the lock.
#[derive(Default)]
pub(super) struct Yields(pub(super) Mutex<BTreeMap<String, Successors>>);

impl Yields {
    pub(super) fn contains(&self, service: &str) -> bool {
        self.0.lock().contains_key(service)
    }

    pub(super) fn remove(&self, service: &str) {
        self.0.lock().remove(service);
    }
}

impl_debug!(Yields);
