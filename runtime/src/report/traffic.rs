//! A node's traffic report: call counts, latencies, queues, and individual tapped calls.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::report::Latency;

/// The traffic of one node since it started measuring.
///
/// A node measures until ten seconds after the last query. All counts are cumulative from `since_us`. To get
/// a rate, take two reports with the same `since_us`, and divide the difference of their counts by the
/// difference of their `clock_us`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Traffic {
    /// The node.
    pub node: String,
    /// The node's wall clock, as Unix time in milliseconds.
    pub unix_ms: u64,
    /// The monotonic clock of the node, in microseconds.
    pub clock_us: u64,
    /// The value of the monotonic clock when the node started measuring.
    pub since_us: u64,
    /// The node's outgoing calls and sends. All attempts of a call count as one, attributed to the node of
    /// the last attempt.
    pub flows: Vec<Flow>,
    /// The calls and sends that the node's services handle, by calling node, measured from arrival to reply.
    pub served: Vec<Flow>,
    /// The node's services, by name.
    pub services: Vec<ServiceLoad>,
    /// The node's sessions with other nodes, by peer.
    pub sessions: Vec<SessionLoad>,
    /// The instances that the node has ejected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ejections: Vec<super::Ejection>,
    /// The calls that the node's handlers are waiting for. Calls that began before the measurement are
    /// omitted.
    pub waiting: Vec<Waiting>,
    /// The number of further waiting calls that the node could not record.
    #[serde(default)]
    pub waiting_left_out: u64,
}

/// The calls to one method between two nodes. Above about 1000 calls per second, a node measures a random
/// sample and scales the counts accordingly.
///
/// The flow with an empty service name collects the calls that exceed the limit on flows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Flow {
    /// The calling service, `client/NAME` for a control client, or empty for a call from outside a handler.
    /// For served calls, only control clients are identified.
    pub from: String,
    /// The other node. Empty if no attempt reached a node.
    pub node: String,
    /// The service that is called.
    pub service: String,
    /// The method that is called.
    pub method: String,
    /// The number of completed calls, successful or not.
    pub calls: u64,
    /// The number of unsuccessful calls, by status: `service_error` for the service's own error, or else the
    /// failure reason.
    pub failed: BTreeMap<String, u64>,
    /// The number of calls in flight.
    pub in_flight: u64,
    /// The latency histogram of completed calls: the index and count of each non-empty [`Latency`] bucket.
    pub latency: Vec<(u16, u64)>,
}

/// The load of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ServiceLoad {
    /// The service's name.
    pub service: String,
    /// Whether the service accepts calls.
    pub ready: bool,
    /// Whether it is an [internal](crate::Server::internal) service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub internal: bool,
    /// The number of queued and running calls.
    pub depth: u64,
    /// The maximum number of queued and running calls.
    pub capacity: u64,
    /// The age of the oldest queued call, in milliseconds.
    pub oldest_ms: u64,
    /// The running `&mut self` method, if it is waiting for a nested call. Such a method blocks all other
    /// calls to the service.
    pub running: Option<String>,
    /// How long that method has been running, in milliseconds.
    pub running_ms: u64,
    /// The `&mut self` method that is waiting for running `&self` methods to finish. It blocks all later
    /// calls.
    pub held_up: Option<String>,
    /// The number of restarts.
    pub restarts: u64,
}

/// A session with another node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SessionLoad {
    /// The other node.
    pub peer: String,
    /// The path: `unix`, `quic`, `tcp`, `ws`, `wss`, `stdio` or `memory`.
    pub path: String,
    /// The better paths that were last tried for the session without success, with the reasons.
    pub blocked: BTreeMap<String, String>,
    /// The round-trip time in microseconds, if measured.
    pub round_trip_us: Option<u64>,
    /// Whether this node dialled the peer.
    pub dialled: bool,
    /// How long the session has been up, in milliseconds.
    pub up_ms: u64,
    /// The number of call channels in the session, in both directions.
    pub channels: u64,
}

/// A call that a handler is waiting for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Waiting {
    /// The handler's service.
    pub from: String,
    /// The handler's method.
    pub handler: String,
    /// The handler's id, unique within its node.
    pub handler_id: u64,
    /// Whether the handler takes `&mut self`, which blocks all other calls to its service.
    pub exclusive: bool,
    /// The service that is called.
    pub service: String,
    /// The method that is called.
    pub method: String,
    /// The target node. Empty if none has been selected yet.
    pub node: String,
    /// How long the handler has waited, in milliseconds.
    pub for_ms: u64,
    /// The trace of the call, if it has one.
    pub trace: Option<String>,
}

/// A batch of calls captured by a tap.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Tap {
    /// The calls, in order of completion.
    pub calls: Vec<Tapped>,
    /// The number of calls since `after` that are missing, because they arrived too fast or were evicted by
    /// newer calls.
    pub missed: u64,
    /// The value of `after` for the next query.
    pub next: u64,
}

/// A tapped call, as the calling node saw it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Tapped {
    /// The call's sequence number on this node, which increases.
    pub seq: u64,
    /// The completion time, as Unix time in milliseconds.
    pub unix_ms: u64,
    /// The service that was called.
    pub service: String,
    /// The method that is called.
    pub method: String,
    /// The node that called.
    pub caller: String,
    /// The calling service, `client/NAME` for a control client, or empty for a call from outside a handler.
    pub from: String,
    /// The node of the last attempt. Empty if no attempt reached a node.
    pub node: String,
    /// `ok`, `service_error`, or the reason of the failure.
    pub status: String,
    /// The explanation of the failure, or a summary such as `GET /orders: 404`.
    pub detail: String,
    /// The duration of all attempts together, in microseconds.
    pub duration_us: u64,
    /// The trace of the call, if it has one.
    pub trace: Option<String>,
    /// The arguments as JSON, if they were requested and are available.
    pub payload: Option<Value>,
    /// The reason why the requested arguments are unavailable.
    #[serde(default)]
    pub payload_missing: Option<String>,
}

impl Flow {
    /// Returns the number of unsuccessful calls.
    #[must_use]
    pub fn failures(&self) -> u64 {
        self.failed.values().fold(0, |all, count| all.saturating_add(*count))
    }

    /// Returns the increase since an earlier report, or the full counts if there is none.
    #[must_use]
    pub fn since(&self, earlier: Option<&Self>) -> Self {
        let Some(earlier) = earlier else { return self.clone() };
        let mut failed = self.failed.clone();
        for (status, count) in &earlier.failed {
            failed.entry(status.clone()).and_modify(|now| *now = now.saturating_sub(*count));
        }
        failed.retain(|_, count| *count > 0);
        Self {
            calls: self.calls.saturating_sub(earlier.calls),
            failed,
            latency: Latency::difference(&self.latency, &earlier.latency),
            ..self.clone()
        }
    }

    /// Returns whether `other` is the same flow, possibly from another report.
    #[must_use]
    pub fn is(&self, other: &Self) -> bool {
        (&self.from, &self.node, &self.service, &self.method)
            == (&other.from, &other.node, &other.service, &other.method)
    }
}

/// Selects the calls that [`Node::tap_with`](crate::Node::tap_with) returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TapRequest {
    /// The service. Empty for all services, which is the default.
    pub service: String,
    /// [`Tap::next`] from the last response, or 0 for all calls that the node still has (default).
    pub after: u64,
    /// The maximum number of calls to return (default 100).
    pub max: u32,
    /// Whether to return the arguments (default `false`). The node's configuration must allow it.
    pub payload: bool,
    /// How long to wait if there is no call yet (default 1 s, at most 5 s).
    pub wait: Duration,
}

/// The query for a tap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TapQuery {
    /// Empty for all services.
    pub(crate) service: String,
    /// The value of `next` from the last response.
    #[serde(default)]
    pub(crate) after: u64,
    /// The value of `after` for each node, by node name. Used in a query to several nodes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) after_of: BTreeMap<String, u64>,
    /// The maximum number of calls per response.
    pub(crate) max: u32,
    /// How long the node may wait for a call.
    #[serde(default)]
    pub(crate) wait_ms: u64,
    /// Whether to return the arguments.
    #[serde(default)]
    pub(crate) payload: bool,
    /// Whether to capture only the calls that do not return a value.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) only_failed: bool,
}

// === impl TapRequest ===

impl Default for TapRequest {
    fn default() -> Self {
        Self { service: String::new(), after: 0, max: 100, payload: false, wait: Duration::from_secs(1) }
    }
}
