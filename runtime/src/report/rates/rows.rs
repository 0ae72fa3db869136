//! The table rows that the CLI and the console show.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::report::{Deadlock, ServiceLoad, SessionLoad, Waiting};

/// The call rates and latencies of a whole mesh.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MeshRates {
    /// The node that was queried.
    pub asked: String,
    /// The length of the measurement window, in seconds. 0 until some node has measured for long enough.
    #[serde(default)]
    pub seconds: f64,
    /// Calls per second that services handle.
    pub rate: f64,
    /// The fraction of these calls that failed, from 0 to 1.
    pub errors: f64,
    /// All calls, as their callers see them.
    #[serde(default)]
    pub calls: Calls,
    /// The services, by name.
    pub services: Vec<ServiceRow>,
    /// The nodes, by name.
    pub nodes: Vec<NodeRow>,
    /// The calls between services, with their nodes.
    pub edges: Vec<EdgeRow>,
    /// The calls between nodes.
    #[serde(default)]
    pub pairs: Vec<PairRow>,
    /// The cycles of handlers that wait for each other.
    pub deadlocks: Vec<Deadlock>,
}

/// The statistics for a group of calls.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Calls {
    /// Completed calls per second.
    pub rate: f64,
    /// The fraction of these calls that failed, from 0 to 1.
    pub errors: f64,
    /// Failed calls per second, by status: `service_error` for the service's own error, or else the failure
    /// reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failed: BTreeMap<String, f64>,
    /// The p50 latency, in microseconds.
    pub p50_us: Option<u64>,
    /// The p99 latency, in microseconds.
    pub p99_us: Option<u64>,
    /// The number of calls in flight.
    pub in_flight: u64,
}

/// A service of the mesh.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ServiceRow {
    /// The service's name.
    pub service: String,
    /// The calls as the service sees them, from arrival to reply.
    #[serde(flatten)]
    pub served: Calls,
    /// The calls as their callers see them, including calls that reached no endpoint.
    #[serde(default)]
    pub called: Calls,
    /// The number of queued and running calls, across all endpoints.
    pub depth: u64,
    /// The age of the oldest queued call, in milliseconds.
    pub oldest_ms: u64,
    /// The number of restarts, across all endpoints.
    pub restarts: u64,
    /// The nodes that serve it.
    pub endpoints: Vec<EndpointRow>,
    /// The methods that are called.
    pub methods: Vec<MethodRow>,
    /// The callers.
    pub callers: Vec<CallerRow>,
}

/// A service on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EndpointRow {
    /// The node.
    pub node: String,
    /// The endpoint's queue.
    #[serde(flatten)]
    pub load: ServiceLoad,
    /// The nodes that have ejected it.
    #[serde(default)]
    pub ejected_by: Vec<String>,
}

/// A method of a service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MethodRow {
    /// The method's name.
    pub method: String,
    /// The calls as the service sees them, from arrival to reply.
    #[serde(flatten)]
    pub served: Calls,
    /// The calls as their callers see them.
    #[serde(default)]
    pub called: Calls,
}

/// A caller of a service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CallerRow {
    /// The calling service, `client/NAME` for a control client, or empty for a call from outside a handler.
    pub from: String,
    /// The caller's node.
    pub node: String,
    /// The calls.
    #[serde(flatten)]
    pub calls: Calls,
}

/// A node of the mesh.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeRow {
    /// The node's name.
    pub node: String,
    /// `starting`, `ready`, `draining` or `gone`. Empty if the queried node does not know this node.
    pub state: String,
    /// The length of the node's measurement window, in seconds. 0 until it has measured for long enough.
    #[serde(default)]
    pub seconds: f64,
    /// Calls per second that its services handle.
    pub serves: f64,
    /// Outgoing calls per second.
    pub makes: f64,
    /// The number of services that the node offers.
    pub services: u64,
    /// The longest round-trip time among the node's sessions, in microseconds.
    pub round_trip_us: Option<u64>,
    /// The node's sessions, by peer.
    pub sessions: Vec<SessionLoad>,
    /// All calls that the node's services handle, from arrival to reply.
    #[serde(default)]
    pub served: Calls,
    /// The handled calls, by method and caller.
    #[serde(default)]
    pub served_flows: Vec<FlowRow>,
    /// The outgoing calls, by caller, method and target node.
    #[serde(default)]
    pub made_flows: Vec<FlowRow>,
    /// The calls that the node's handlers are waiting for.
    #[serde(default)]
    pub waiting: Vec<Waiting>,
    /// The reason why the node has no rates, if it did not respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent: Option<String>,
}

/// The calls to one method between this node and another node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FlowRow {
    /// The calling service, `client/NAME` for a control client, or empty for a call from outside a handler.
    pub from: String,
    /// The other node. Empty if the calls reached no node.
    pub node: String,
    /// The service that is called.
    pub service: String,
    /// The method that is called.
    pub method: String,
    /// The calls.
    #[serde(flatten)]
    pub calls: Calls,
}

/// The calls from one caller to one service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EdgeRow {
    /// The calling service, `client/NAME` for a control client, or empty for a call from outside a handler.
    pub from: String,
    /// The caller's node.
    pub from_node: String,
    /// The service that is called.
    pub service: String,
    /// The target node. Empty if the calls reached no node.
    pub node: String,
    /// The calls.
    #[serde(flatten)]
    pub calls: Calls,
}

/// The calls from one node to another, across all services.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PairRow {
    /// The calling node.
    pub from_node: String,
    /// The target node. Empty if the calls reached no node.
    pub node: String,
    /// The calls.
    #[serde(flatten)]
    pub calls: Calls,
}
