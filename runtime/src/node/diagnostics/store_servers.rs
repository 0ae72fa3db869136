//! Remembers who has served stored data, so that a backup notices a node that has shut down.

use std::collections::BTreeMap;

use qmesh_discovery::{NodeRecord, ServiceRecord, Snapshot};

use crate::{call::released::MAILBOX_SERVICE, collections::CollectByInsert, report::STATE_PREFIX};

/// Maximum services to remember. Further ones are ignored.
const STORE_SERVICES_MAX: usize = 1024;

/// By service in the directory, the name of the last node that has announced it.
#[derive(Debug, Default)]
pub(crate) struct StoreServers(BTreeMap<String, String>);

/// Whether this is the companion through which operators reach the state of a durable service. Its version is the id
/// of the store.
pub(crate) fn is_state_companion(ServiceRecord { name, version, .. }: &ServiceRecord) -> bool {
    name.starts_with(STATE_PREFIX)
        && version.len() == 16
        && version.bytes().all(|byte| byte.is_ascii_hexdigit())
}

impl StoreServers {
    pub(crate) fn record(&mut self, node: &NodeRecord) {
        for service in node.services.iter().filter(|it| it.name == MAILBOX_SERVICE || is_state_companion(it))
        {
            if self.0.len() < STORE_SERVICES_MAX || self.0.contains_key(&service.name) {
                self.0.insert(service.name.clone(), node.name.clone());
            }
        }
    }

    /// See [`About::absent_stores`](crate::About::absent_stores).
    pub(crate) fn absent(&self, snapshot: &Snapshot) -> BTreeMap<String, String> {
        let absent = self.0.iter().filter(|(service, _)| snapshot.endpoints(service).is_empty());
        let plain = |service: &str| service.strip_prefix(STATE_PREFIX).unwrap_or(service).to_owned();
        absent.map(|(service, node)| (plain(service), node.clone())).collect_by_insert()
    }

    /// Forgets the absent services that this node has served last. Returns whether there were any.
    pub(crate) fn forget(&mut self, node: &str, snapshot: &Snapshot) -> bool {
        let count = self.0.len();
        self.0.retain(|service, last| last != node || !snapshot.endpoints(service).is_empty());
        self.0.len() < count
    }
}
