//! One immutable view of the mesh.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use qmesh_transport::NodeId;

use crate::{NodeRecord, NodeState, UnreadyInstance};

/// The live nodes and their services at one point in time. All lists are sorted.
#[derive(Debug, Default)]
pub struct Snapshot {
    version: u64,
    nodes: BTreeMap<NodeId, Arc<NodeRecord>>,
    /// The ready nodes that offer each service, by service name.
    services: BTreeMap<String, Vec<Arc<NodeRecord>>>,
    /// The nodes that are known to have left the mesh.
    gone: BTreeSet<NodeId>,
}

impl Snapshot {
    /// Groups the live nodes by service. `gone` holds the nodes that are known to have left.
    pub(super) fn new(
        version: u64,
        live_records: impl Iterator<Item = Arc<NodeRecord>>,
        gone: BTreeSet<NodeId>,
    ) -> Self {
        let nodes: BTreeMap<_, _> = live_records.map(|record| (record.id, record)).collect();
        let mut services: BTreeMap<String, Vec<Arc<NodeRecord>>> = BTreeMap::new();
        for record in nodes.values().filter(|record| record.state == NodeState::Ready) {
            for service in &record.services {
                let endpoints = services.entry(service.name.clone()).or_default();
                // A node that lists a service twice is still one endpoint of it.
                if endpoints.last().is_none_or(|last| last.id != record.id) {
                    endpoints.push(Arc::clone(record));
                }
            }
        }
        Self { version, nodes, services, gone }
    }

    /// Returns the version, which increases with every change of the directory. The initial, empty snapshot
    /// has version 0.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Returns the live nodes, including this one, sorted by id. Nodes that left or were declared dead are
    /// excluded.
    pub fn nodes(&self) -> impl ExactSizeIterator<Item = &Arc<NodeRecord>> {
        self.nodes.values()
    }

    /// The record of a live node.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&Arc<NodeRecord>> {
        self.nodes.get(&id)
    }

    /// Returns the nodes that are [ready](NodeState::Ready) and offer a service, sorted by id. The list may
    /// be empty.
    #[must_use]
    pub fn endpoints(&self, service: &str) -> &[Arc<NodeRecord>] {
        self.services.get(service).map_or(&[], Vec::as_slice)
    }

    /// Returns the instances of a service that accept no calls, with the most serious state first. Draining nodes are
    /// excluded.
    #[must_use]
    pub fn unready(&self, service: &str) -> Vec<UnreadyInstance<'_>> {
        let nodes = self.nodes().filter(|node| node.state != NodeState::Draining);
        let mut instances = Vec::from_iter(nodes.filter_map(|node| {
            Some(UnreadyInstance { node, service: node.unready.iter().find(|it| it.name == service)? })
        }));
        instances.sort_by_key(|instance| Reverse(instance.service.state));
        instances
    }

    /// The names of all services that have an endpoint, sorted.
    pub fn service_names(&self) -> impl ExactSizeIterator<Item = &str> {
        self.services.keys().map(String::as_str)
    }

    /// Whether a node is known to have left the mesh.
    pub(crate) fn has_left(&self, id: NodeId) -> bool {
        self.gone.contains(&id)
    }
}
