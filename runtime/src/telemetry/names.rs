//! All names of spans, attributes and metrics: OpenTelemetry's conventions for RPC and messaging, and
//! `qmesh.*` for everything that these do not cover.

use crate::call::{Failure, Outcome, Reason};

/// The version of the conventions.
pub(crate) const SCHEMA_URL: &str = "https://opentelemetry.io/schemas/1.44.0";
/// The name of the instrumentation scope.
pub(crate) const SCOPE: &str = "qmesh";

pub(crate) const RPC_SYSTEM: &str = "rpc.system.name";
pub(crate) const RPC_METHOD: &str = "rpc.method";
/// The status has two names: that of version 1.44, and the one that replaces it in later versions.
pub(crate) const RPC_STATUS: [&str; 2] = ["rpc.response.status_code", "rpc.status_code"];
pub(crate) const ERROR_TYPE: &str = "error.type";

pub(crate) const SERVER_ADDRESS: &str = "server.address";
pub(crate) const SERVER_PORT: &str = "server.port";
pub(crate) const NETWORK_TRANSPORT: &str = "network.transport";
pub(crate) const NETWORK_PEER_ADDRESS: &str = "network.peer.address";
pub(crate) const NETWORK_PEER_PORT: &str = "network.peer.port";

pub(crate) const MESSAGING_SYSTEM: &str = "messaging.system";
pub(crate) const OPERATION_NAME: &str = "messaging.operation.name";
pub(crate) const OPERATION_TYPE: &str = "messaging.operation.type";
pub(crate) const DESTINATION: &str = "messaging.destination.name";
pub(crate) const MESSAGE_ID: &str = "messaging.message.id";

/// The outcome of a failed call.
pub(crate) const OUTCOME: &str = "qmesh.outcome";
/// The number of the attempt, from 1.
pub(crate) const ATTEMPT: &str = "qmesh.attempt";
/// The name of the node. A process may run several nodes.
pub(crate) const NODE: &str = "qmesh.node";
/// The node at the other end.
pub(crate) const PEER: &str = "qmesh.peer";
/// The control client that requested the call, as `client/NAME`.
pub(crate) const GUEST: &str = "qmesh.guest";

/// The endpoints that an attempt could have used, each with its node, latency in microseconds and
/// state.
pub(crate) const CANDIDATES: &str = "qmesh.candidates";
/// Which step of the balancer chose the endpoint.
pub(crate) const CHOICE: &str = "qmesh.choice";
/// The rules of the traffic policy that have decided an attempt, each with its line.
pub(crate) const POLICY: &str = "qmesh.policy";
/// The number of candidate endpoints omitted from the list.
pub(crate) const CANDIDATES_LEFT_OUT: &str = "qmesh.candidates.left_out";
/// The nodes that were tried before.
pub(crate) const TRIED: &str = "qmesh.tried";
/// How many retries were left for the call and all calls made on its behalf.
pub(crate) const RETRIES_LEFT: &str = "qmesh.retries.left";
/// The round-trip time of the session in microseconds.
pub(crate) const ROUND_TRIP: &str = "qmesh.round_trip_us";
/// Why the session was not upgraded to a better path: the result of each path that was tried.
pub(crate) const BLOCKED: &str = "qmesh.path.blocked";
/// Whether the client is pinned to one endpoint.
pub(crate) const PINNED: &str = "qmesh.pinned";
/// Marks the span of a failed or slow call that was not recorded from its start. No other node has its trace.
pub(crate) const ALONE: &str = "qmesh.alone";
/// A sentence that says what a node's part of a trace lacks.
pub(crate) const INCOMPLETE: &str = "qmesh.incomplete";
/// The key of the call, which selects its entity.
pub(crate) const KEY: &str = "qmesh.key";
/// The code of a service's error.
pub(crate) const ERROR_CODE: &str = "qmesh.error.code";
/// The level of a log event.
pub(crate) const LEVEL: &str = "level";
/// The class of the exception that an event reports.
pub(crate) const EXCEPTION_TYPE: &str = "exception.type";
/// The text of the exception that an event reports.
pub(crate) const EXCEPTION_MESSAGE: &str = "exception.message";

pub(crate) const CLIENT_DURATION: &str = "rpc.client.call.duration";
pub(crate) const SERVER_DURATION: &str = "rpc.server.call.duration";
/// The bucket boundaries in seconds: the conventions' values, and four lower ones, because calls
/// within a host take microseconds.
pub(crate) const DURATIONS: [f64; 18] = [
    0.000_05, 0.000_2, 0.000_5, 0.002, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1.0, 2.5, 5.0,
    7.5, 10.0,
];

/// The attribute for the result of a call or send that a node made.
pub(crate) const END: &str = "qmesh.end";
/// The values of [`END`].
pub(crate) const ENDS: [&str; 6] =
    ["answered", "service_error", "not_sent", "not_executed", "unknown", "given_up"];
/// The index of `given_up` in [`ENDS`], for abandoned calls.
pub(crate) const GIVEN_UP: usize = 5;
/// The transport of a session.
pub(crate) const PATH: &str = "qmesh.path";
pub(crate) const SERVICE: &str = "qmesh.service";
/// The version of a service's instance.
pub(crate) const VERSION: &str = "qmesh.version";
/// `traces`, `metrics` or `logs`.
pub(crate) const SIGNAL: &str = "qmesh.signal";
pub(crate) const STATE: &str = "qmesh.state";
pub(crate) const DIRECTION: &str = "network.io.direction";

/// The method label for a call by a name that is not known to exist.
pub(crate) const OTHER: &str = "_OTHER";

/// The value of [`RPC_SYSTEM`].
pub(crate) const SYSTEM: &str = "qmesh";
/// The span for a call's time in the service's queue.
pub(crate) const QUEUE_SPAN: &str = "queue";
/// The span for a call's time in its handler.
pub(crate) const HANDLER_SPAN: &str = "handler";
/// The span for the time in which a durable entity's reply waits for its commit.
pub(crate) const COMMIT_SPAN: &str = "commit";

/// The result of a call, as classified for telemetry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    Ok,
    /// The service returned its own error.
    ServiceError,
    Failed(Reason),
}

/// The number of values of [`Status`].
pub(crate) const STATUSES: usize = 3 + Reason::Other as usize;

/// The full name of a method.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MethodName<'a> {
    pub(crate) service: &'a str,
    pub(crate) method: &'a str,
}

impl Status {
    /// The index among all values.
    pub(crate) const fn index(self) -> usize {
        match self {
            Self::Ok => 0,
            Self::ServiceError => 1,
            Self::Failed(reason) => 2 + reason as usize,
        }
    }

    pub(crate) const fn of<T, E>(answer: &Result<Result<T, E>, Failure>) -> Result<Self, &Failure> {
        match answer {
            Ok(Ok(_)) => Ok(Self::Ok),
            Ok(Err(_)) => Ok(Self::ServiceError),
            Err(failure) => Err(failure),
        }
    }

    /// A failure that carries a service's status counts as that service's error.
    pub(crate) fn of_failure(failure: &Failure) -> Self {
        if failure.is_status() { Self::ServiceError } else { Self::Failed(failure.reason()) }
    }

    /// The value of [`RPC_STATUS`], and of [`ERROR_TYPE`] for a failure.
    pub(crate) const fn code(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::ServiceError => "service_error",
            Self::Failed(reason) => reason.name(),
        }
    }
}

/// The index in [`ENDS`] of the result of a call.
pub(crate) fn end_of(status: Result<Status, &Failure>) -> usize {
    match status {
        Ok(Status::Ok) => 0,
        Ok(Status::ServiceError) => 1,
        Err(failure) => match failure.outcome() {
            Outcome::NotSent => 2,
            Outcome::NotExecuted => 3,
            Outcome::Unknown => 4,
        },
        Ok(Status::Failed(_)) => GIVEN_UP,
    }
}

/// The instrumentation scope of all spans and metrics.
#[cfg(feature = "opentelemetry")]
pub(crate) fn scope() -> opentelemetry::InstrumentationScope {
    let scope = opentelemetry::InstrumentationScope::builder(SCOPE);
    scope.with_version(env!("CARGO_PKG_VERSION")).with_schema_url(SCHEMA_URL).build()
}

/// The value of [`RPC_METHOD`], which is also the name of the span. A span that is not a call has no `method`.
pub(crate) fn method(service: &str, method: &str) -> String {
    if method.is_empty() { service.to_owned() } else { format!("{service}/{method}") }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::report::TraceFilter;

    #[test]
    fn calls_can_be_filtered_by_each_outcome() {
        let outcomes: BTreeSet<_> = TraceFilter::OUTCOMES.iter().collect();
        assert_eq!(outcomes.len(), STATUSES + 2, "one filter per status, plus `failed` and `mesh_failure`");
        for status in [Status::Ok, Status::ServiceError, Status::Failed(Reason::Other)] {
            assert!(outcomes.contains(&status.code()), "{status:?}");
        }
    }
}
