//! The target of a monitor: all instances of a service, or one of them.

use std::sync::Arc;

use qmesh_discovery::NodeRecord;

use crate::{call::Cancel, contract::CallbackId, report::Monitored};

/// The target of a monitor.
#[derive(Debug)]
pub(crate) struct Watched {
    pub(crate) service: Arc<str>,
    /// The record of the node whose instance is watched. `None` for all instances.
    pub(crate) instance: Option<Arc<NodeRecord>>,
    /// The key of the entity at that instance.
    pub(crate) key: Option<Arc<str>>,
    /// The callback on that node, which is watched instead of a service.
    pub(crate) callback: Option<CallbackId>,
    /// Set once the watch is established, so that a stop can no longer be missed.
    pub(crate) established: Arc<Cancel>,
}

impl Watched {
    /// Returns the human-readable form.
    pub(crate) fn to_monitored(&self) -> Monitored {
        let node = self.instance.as_ref().map(|record| record.name.clone());
        let key = self.key.as_ref().map(ToString::to_string);
        Monitored { service: self.service.to_string(), node, key }
    }
}

/// Whether the node of this record runs the service. A draining node still counts.
pub(crate) fn offers(record: &NodeRecord, service: &str) -> bool {
    record.service(service).is_some()
}
