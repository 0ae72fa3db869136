//! The traffic policy of a mesh: access rules, rate limits, timeouts, version splits, canaries and drains.
//!
//! The mesh's root CA, or an [`Operator`] with a [`Grant`] from it, signs each [`Change`].
//! Nodes verify it, store it, and pass it on to their peers. Use
//! [`Node::submit_change`](crate::Node::submit_change), a
//! [`ControlClient`](crate::diagnostics::ControlClient::submit_change) or `qmesh policy apply`.
//! `docs/operate/policy.md` in the repository describes the file.

pub(crate) mod canary;
pub(crate) mod change;
pub(crate) mod document;
pub(crate) mod edit;
pub(crate) mod entry;
pub(crate) mod hedger;
pub(crate) mod in_force;
mod limiter;
pub(crate) mod model;
pub(crate) mod review;
pub(crate) mod saved;
pub(crate) mod signed;
pub(crate) mod state;
pub(crate) mod versions;

pub use qmesh_transport::{Grant, Operator, Right};

pub use self::{
    change::{Change, ChangeError, ChangeRequest, RolloutAction, Signer},
    model::Policy,
    review::Remark,
    saved::SavedPolicy,
};
pub use crate::report::policy::{
    CanaryFigures, CanarySample, CanaryState, CanaryStatus, ChangeRecord, ConflictingFile, Drained,
    DrainedLoad, ExcludedVersion, PolicyStatus,
};

/// The [metadata](crate::Metadata) key with which a tester chooses the version of a service.
pub const VERSION_KEY: &str = "qmesh-version";

/// The [metadata](crate::Metadata) key that marks a forwarded call which its listener has
/// [counted](crate::NodeRef::count_call), so that it takes no second token from a rate limit. It has an effect only in
/// the own calls of a node that runs the called service.
pub const COUNTED_KEY: &str = "qmesh-counted";

/// A mistake in a policy file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {what}")]
#[non_exhaustive]
pub struct PolicyError {
    /// The line of the mistake, counted from 1.
    pub line: usize,
    /// What is wrong, and how to correct it.
    pub what: String,
}
