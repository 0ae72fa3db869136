//! The notification that a monitor receives when a service or an instance stops.

use std::fmt;

/// A notification that a monitored target has stopped. See
/// [`ServiceClient::monitor`](crate::ServiceClient::monitor).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ended {
    /// The target that stopped.
    pub what: Monitored,
    /// The reason.
    pub why: EndReason,
    /// Whether the target has certainly stopped.
    pub certainty: Certainty,
}

/// The target of a monitor.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Monitored {
    /// The name of the service.
    pub service: String,
    /// The node of the instance. `None` if all instances of the service are monitored together.
    pub node: Option<String>,
    /// The key of the entity, if one is monitored.
    pub key: Option<String>,
}

/// The reason why a service or an instance stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EndReason {
    /// The service failed with this message, and lost its state. It may since have restarted with new state.
    Failed(String),
    /// The entity was passivated after its `stopping` hook, because it was idle or its key moved to another
    /// instance. The next call activates it again.
    PutAway,
    /// The node left the mesh gracefully.
    Left,
    /// The node restarted: a later incarnation replaced the monitored one.
    Replaced,
    /// The node was declared dead. It was killed, or is unreachable.
    Silent,
    /// The node no longer offers the service.
    Withdrawn,
    /// The target did not exist.
    NotThere,
    /// The monitoring node itself stopped, and can no longer observe the target.
    Unwatched,
}

/// Whether a stop is confirmed or only presumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Certainty {
    /// Confirmed by the service's node, or by a later incarnation of that node.
    Proven,
    /// Inferred by the failure detector. The service may still be running, and its node may return.
    Presumed,
}

impl Ended {
    pub(crate) const fn proven(what: Monitored, why: EndReason) -> Self {
        Self { what, why, certainty: Certainty::Proven }
    }

    pub(crate) const fn presumed(what: Monitored, why: EndReason) -> Self {
        Self { what, why, certainty: Certainty::Presumed }
    }
}

// === impl Ended, Monitored, EndReason ===

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has = match self.certainty {
            Certainty::Proven => "has ended",
            Certainty::Presumed => "has probably ended",
        };
        write!(f, "{} {has}: {}", self.what, self.why)
    }
}

impl fmt::Display for Monitored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.service)?;
        if let Some(key) = &self.key {
            write!(f, " for {key:?}")?;
        }
        self.node.as_ref().map_or(Ok(()), |node| write!(f, " on {node}"))
    }
}

impl fmt::Display for EndReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Failed(why) => return write!(f, "it failed and lost its state: {why}"),
            Self::PutAway => "it was passivated",
            Self::Left => "its node left the mesh",
            Self::Replaced => "its node has restarted",
            Self::Silent => "its node stopped responding",
            Self::Withdrawn => "its node no longer offers it",
            Self::NotThere => "it did not exist",
            Self::Unwatched => "the node that monitored it has ended",
        })
    }
}
