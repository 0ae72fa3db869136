//! Decides who may read a log record. Every member can query a node, but a record may quote a restricted service.

use opentelemetry::KeyValue;

use crate::{events, telemetry::recorder::MayRead};

/// The parts of qmesh that log about the mesh itself, as in the target `qmesh::transport`. The records of any other
/// part may name the data of a built-in service, which checks the rights to it.
const PARTS_OF_THE_MESH: [&str; 21] = [
    "callers",
    "cli",
    "client",
    "discovery",
    "durable",
    "gateway",
    "host",
    "http",
    "import",
    "ingress",
    "limit",
    "nats",
    "node",
    "qight",
    "qtalk",
    "run",
    "runtime",
    "service",
    "store",
    "telemetry",
    "transport",
];

/// The rights that the reader of a record needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Audience {
    /// None, as for the mesh event that the record repeats.
    Everyone,
    /// Those to the record's service.
    Service,
    /// Those to all services of the node, because the record's own is not certain.
    AllServices,
    /// Those that only `trace_causes = true` gives.
    Explicit,
}

impl Audience {
    pub(super) fn of(target: &str, fields: &[KeyValue], knows_service: bool) -> Self {
        // A listener logs the cause that it withholds from an external client. It may come from another node.
        let has_cause =
            target == "qmesh::ingress" && fields.iter().any(|field| field.key.as_str() == "cause");
        let part = target.strip_prefix("qmesh::").and_then(|rest| rest.split("::").next());
        if target == events::TARGET {
            Self::Everyone
        } else if has_cause || part.is_some_and(|part| !PARTS_OF_THE_MESH.contains(&part)) {
            Self::Explicit
        } else if knows_service {
            Self::Service
        } else {
            Self::AllServices
        }
    }

    /// `may_read(None)` must hold only for a reader who may read all services.
    pub(super) fn includes(self, may_read: MayRead<'_>, service: Option<&str>) -> bool {
        match self {
            Self::Everyone => true,
            Self::Service => may_read(service),
            Self::AllServices => may_read(None) && (service.is_none() || may_read(service)),
            Self::Explicit => may_read_everything(may_read),
        }
    }
}

/// A service that the node has never served counts as restricted, and none has an empty name.
pub(super) fn may_read_everything(may_read: MayRead<'_>) -> bool {
    may_read(Some(""))
}
