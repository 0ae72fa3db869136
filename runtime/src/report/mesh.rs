//! The nodes, services and methods of a mesh, as a node reports them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A node of the mesh as another member sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeInfo {
    /// The node's name.
    pub name: String,
    /// The node's id.
    pub id: String,
    /// `starting`, `ready`, `drained`, `draining` or `gone`. A node is `drained` by the policy, and `draining`
    /// while it shuts down.
    pub state: String,
    /// The addresses at which other nodes reach the node.
    pub addresses: Vec<String>,
    /// Other source addresses observed for the node, such as its NAT's address.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub observed: Vec<String>,
    /// The services that it offers.
    pub services: Vec<String>,
    /// The placement label.
    pub zone: Option<String>,
    /// The node's incarnation, which increases with each start.
    pub incarnation: u64,
    /// Whether the reporting node has a session with this node. Always true for the reporting node itself.
    pub connected: bool,
    /// The path of that session: `unix`, `quic`, `tcp`, `ws`, `wss`, `relay`, `stdio` or `memory`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The relay node, if that session is relayed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<String>,
    /// The better paths that were last tried for the session without success, with the reasons.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub blocked: BTreeMap<String, String>,
    /// The round-trip time from the reporting node to this node in microseconds, if measured.
    pub round_trip_us: Option<u64>,
    /// Milliseconds since the node stopped responding, if it is gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gone_ms: Option<u64>,
}

/// A service of the mesh as a member sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ServiceInfo {
    /// The service's name.
    pub name: String,
    /// The nodes that offer it, by name.
    pub nodes: Vec<String>,
    /// The distinct non-empty versions that the nodes announce.
    pub versions: Vec<String>,
    /// The names of the nodes on which the service is warming up. The reporting node lists only itself.
    #[serde(default)]
    pub warming: Vec<String>,
    /// Whether it is an [internal](crate::Server::internal) service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub internal: bool,
}

/// A method of a service, as the service describes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MethodInfo {
    /// The service's name.
    pub service: String,
    /// The method's name.
    pub name: String,
    /// The signature: name, parameters and return type. The caller and the service compare it for
    /// compatibility.
    pub signature: String,
    /// Whether the method is one-way, with no reply.
    pub one_way: bool,
    /// Whether the runtime may retry a call whose outcome is unknown.
    pub idempotent: bool,
    /// Whether the caller sends a stream.
    pub upload: bool,
    /// Whether the service sends a stream.
    pub download: bool,
    /// The timeout that the traffic policy sets, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
}
