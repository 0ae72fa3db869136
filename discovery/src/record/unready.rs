//! The services that a node has, but does not offer.

use std::fmt;

use super::NodeRecord;

/// A service that accepts no calls on its node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct UnreadyService {
    /// The name of the service.
    pub name: String,
    /// Why it is not offered.
    pub state: UnreadyState,
    /// Its last failure, if it has failed and every member may read that. A full record omits it.
    pub why: Option<String>,
}

/// Why a service is not offered, from the least to the most serious. It displays as a predicate, such as
/// `cannot start`, and suits any reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum UnreadyState {
    /// It has been ready before, and has not failed since it left the directory.
    NotReady,
    /// Its first start has not finished.
    Starting,
    /// It has failed while it was not ready, and is restarted.
    Failing,
    /// It has failed more often than its restart policy allows.
    GivenUp,
}

/// An [`UnreadyService`] with its node. It displays as a sentence for members of the mesh.
#[derive(Clone, Copy, Debug)]
pub struct UnreadyInstance<'a> {
    /// The record of the node.
    pub node: &'a NodeRecord,
    /// The entry in that record.
    pub service: &'a UnreadyService,
}

impl UnreadyState {
    /// Whether the service has a failure.
    #[must_use]
    pub const fn has_failed(self) -> bool {
        matches!(self, Self::Failing | Self::GivenUp)
    }
}

impl fmt::Display for UnreadyState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotReady => "is not ready",
            Self::Starting => "is still starting",
            Self::Failing => "cannot start",
            Self::GivenUp => "failed too often and is no longer restarted",
        })
    }
}

impl fmt::Display for UnreadyInstance<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (node, UnreadyService { name, state, why }) = (&self.node.name, self.service);
        write!(f, "{name} on {node} {state}")?;
        match why {
            Some(why) => write!(f, ": {}", why.replace(char::is_control, " ")),
            None if state.has_failed() => write!(f, "; the log of {node} says why"),
            None => Ok(()),
        }
    }
}
