//! Remembers who has served stored data, so that a backup notices a node that has shut down.

use std::collections::BTreeMap;

use qmesh_discovery::{NodeRecord, ServiceRecord, Snapshot};

use crate::{call::released::MAILBOX_SERVICE, report::STATE_PREFIX};

/// Maximum services to remember. Further ones are ignored.
const STORE_SERVICES_MAX: usize = 1024;
/// Maximum forgotten nodes to remember. The oldest is dropped.
const FORGOTTEN_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct StoreServers {
    /// By service in the directory, the last node that has announced it.
    servers: BTreeMap<String, Server>,
    /// Tombstones, so that a peer that has missed a [`forget`](Self::forget) does not undo it.
    forgotten: Vec<String>,
}

#[derive(Debug)]
struct Server {
    node: String,
    /// A peer's entry ends when its node appears. If that node runs without the service, the service was retired, and
    /// must not fail backups after a rolling restart.
    is_from_peer: bool,
}

/// Whether this is the companion through which operators reach the state of a durable service. Its version is the id
/// of the store.
pub(crate) fn is_state_companion(ServiceRecord { name, version, .. }: &ServiceRecord) -> bool {
    name.starts_with(STATE_PREFIX)
        && version.len() == 16
        && version.bytes().all(|byte| byte.is_ascii_hexdigit())
}

impl StoreServers {
    pub(crate) fn record(&mut self, node: &NodeRecord) {
        self.forgotten.retain(|name| *name != node.name);
        self.servers.retain(|_, server| !(server.is_from_peer && server.node == node.name));
        for service in node.services.iter().filter(|it| it.name == MAILBOX_SERVICE || is_state_companion(it))
        {
            if self.servers.len() < STORE_SERVICES_MAX || self.servers.contains_key(&service.name) {
                let server = Server { node: node.name.clone(), is_from_peer: false };
                self.servers.insert(service.name.clone(), server);
            }
        }
    }

    /// Adds an entry from a peer's [`absent`](Self::absent), unless this node has seen the service itself.
    pub(crate) fn add(&mut self, service: String, node: String, snapshot: &Snapshot) {
        if self.forgotten.contains(&node) || snapshot.nodes().any(|record| record.name == node) {
            return;
        }
        let announced = if service == MAILBOX_SERVICE { service } else { format!("{STATE_PREFIX}{service}") };
        if self.servers.len() < STORE_SERVICES_MAX && !self.servers.contains_key(&announced) {
            self.servers.insert(announced, Server { node, is_from_peer: true });
        }
    }

    /// See [`BackupCheck::absent_stores`](crate::diagnostics::BackupCheck::absent_stores).
    pub(crate) fn absent(&self, snapshot: &Snapshot) -> BTreeMap<String, String> {
        let absent = self.servers.iter().filter(|(service, _)| snapshot.endpoints(service).is_empty());
        let plain = |service: &str| service.strip_prefix(STATE_PREFIX).unwrap_or(service).to_owned();
        absent.map(|(service, server)| (plain(service), server.node.clone())).collect()
    }

    /// Forgets the absent services that this node has served last. Returns whether there were any.
    pub(crate) fn forget(&mut self, node: &str, snapshot: &Snapshot) -> bool {
        if self.forgotten.len() == FORGOTTEN_MAX {
            self.forgotten.remove(0);
        }
        self.forgotten.push(node.to_owned());
        let count = self.servers.len();
        self.servers.retain(|service, last| last.node != node || !snapshot.endpoints(service).is_empty());
        self.servers.len() < count
    }
}
