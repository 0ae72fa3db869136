//! Decides who may read a log record. Every member can query a node, but a record may quote a restricted service.

use crate::{
    events,
    telemetry::{open_telemetry::KeyValue, recorder::MayRead},
};

/// The targets of built-in services, whose records name mailboxes, topics, maps or runs.
const INTERNAL_TARGETS: [&str; 4] = ["qmesh::mailbox", "qmesh::replicas", "qmesh::topics", "qmesh::workflow"];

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
        if target == events::TARGET {
            Self::Everyone
        } else if has_cause || INTERNAL_TARGETS.contains(&target) {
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

/// A service that the node does not serve counts as restricted, and none has an empty name.
pub(super) fn may_read_everything(may_read: MayRead<'_>) -> bool {
    may_read(Some(""))
}
