//! Restricts a client to some of a service's endpoints.

use std::sync::Arc;

use qmesh_discovery::{NodeRecord, Snapshot};
use qmesh_transport::NodeId;

use crate::{call::key::CallKey, client::balance::Instance, report::findings::list};

/// The endpoints that calls may go to. A [`Route`](crate::client::Route) contains only these.
#[derive(Clone, Debug, Default)]
pub(crate) enum Selection {
    /// All endpoints of the service.
    #[default]
    Any,
    /// The endpoint on the node of this name or id.
    Named(NodeName),
    /// The endpoint on the node with this record.
    Node(Arc<NodeRecord>),
    /// An endpoint that the program chose from the balancer's candidates. The balancer records its calls.
    Chosen(Arc<Instance>),
    /// The endpoint that owns a key.
    Key(CallKey),
    /// The endpoints of the version that a tester has chosen.
    Version(Arc<str>),
}

/// A user-supplied node name or id.
#[derive(Clone, Debug)]
pub(crate) struct NodeName {
    text: Arc<str>,
    /// The id, if the string parses as one.
    id: Option<NodeId>,
}

impl Selection {
    /// The endpoint on the node of this name or full id.
    pub(crate) fn named(name_or_id: &str) -> Self {
        Self::Named(NodeName { text: name_or_id.into(), id: name_or_id.parse().ok() })
    }

    /// Whether calls may go to the endpoint on the given node.
    pub(crate) fn admits(&self, name: &str, id: NodeId) -> bool {
        match self {
            // `Route` compares the versions.
            Self::Any | Self::Version(_) => true,
            Self::Named(node) => *node.text == *name || node.id == Some(id),
            Self::Node(record) => record.id == id,
            Self::Chosen(instance) => instance.node() == id,
            // A key alone selects no node here. `Route` looks up the key's owner instead.
            Self::Key(_) => false,
        }
    }

    /// The key of all calls, if they have one.
    #[inline]
    pub(crate) const fn key(&self) -> Option<&CallKey> {
        match self {
            Self::Key(key) => Some(key),
            Self::Any | Self::Named(_) | Self::Node(_) | Self::Chosen(_) | Self::Version(_) => None,
        }
    }

    /// Whether the client selected these endpoints explicitly, so that their weight is ignored.
    pub(crate) const fn is_explicit(&self) -> bool {
        !matches!(self, Self::Any)
    }

    /// The node that the client selected, if any.
    pub(crate) fn node_name(&self) -> Option<&str> {
        match self {
            Self::Any | Self::Key(_) | Self::Version(_) => None,
            Self::Named(node) => Some(&node.text),
            Self::Node(record) => Some(&record.name),
            Self::Chosen(instance) => Some(instance.name()),
        }
    }

    /// Returns a message that the selected node does not offer the service, listing the nodes that do. `None`
    /// if no node is selected.
    pub(crate) fn absence(&self, service: &str, snapshot: &Snapshot) -> Option<String> {
        let node = self.node_name()?;
        let is_in_mesh = snapshot.nodes().any(|record| self.admits(&record.name, record.id));
        let why = if is_in_mesh { "does not offer" } else { "is not in the mesh, and cannot offer" };
        let others = names(snapshot.endpoints(service));
        Some(format!("{node} {why} {service}; it is offered by {others}"))
    }
}

/// Formats the names of these nodes as a human-readable list.
fn names(records: &[Arc<NodeRecord>]) -> String {
    let mut names: Vec<_> = records.iter().map(|record| record.name.as_str()).collect();
    names.sort_unstable();
    if names.is_empty() { "no node".to_owned() } else { list(names) }
}
