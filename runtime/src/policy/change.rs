//! What an operator asks for, and why it may be refused.

use qmesh_transport::{Authority, Grant, IdentityError, Operator, Right};

use crate::{
    policy::{entry::ROOT, model::Policy, saved::SavedPolicy},
    report::policy::Drained,
};

/// A change of the mesh's policy.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Change {
    /// Replaces the policy. A canary whose service and version stay the same keeps its progress, and an
    /// unchanged fault keeps its expiry. The version of an unfinished canary that is removed gets no calls.
    Apply(Policy),
    /// Restores the policy before the last [`Apply`](Self::Apply). Its faults keep their original expiry. If that
    /// removes a promoted canary while another version runs, the canary is aborted.
    Undo,
    /// Stops balanced calls to the instances, and moves their keys to other instances.
    Drain(Drained),
    /// Ends a drain. Without a service, ends all drains of the node.
    Undrain(Drained),
    /// Signs everything in force with the root key: after the root CA has been replaced, or for nodes that cannot
    /// verify the changes of operators.
    Renew,
    /// Starts the canaries of this policy, which may have nothing else. The file in force stays as it is.
    Start(Policy),
    /// Adds what the mesh lacks of a saved policy. A different file stays in force, and so does a readmission or the
    /// end of a drain. An unfinished canary returns to its first step.
    Restore(Box<SavedPolicy>),
    /// Controls the rollout of a service.
    Rollout {
        /// The service.
        service: String,
        /// The version. `None` means that of the latest canary.
        version: Option<String>,
        /// What to do.
        action: RolloutAction,
    },
}

/// A command for a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RolloutAction {
    /// Keeps all calls from the version, until it is readmitted. The version need not be a canary.
    Abort,
    /// Gives the canary all calls.
    Promote,
    /// Keeps the canary at its step. Its judge may still abort it, and its deadline still applies.
    Pause,
    /// Ends a pause.
    Resume,
    /// Lets an excluded version get calls again. A former canary starts again at its first step.
    Readmit,
}

/// Who signs a change.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Signer<'a> {
    /// The root CA, which may change everything.
    Root(&'a Authority),
    /// An operator, who may change what the grant names.
    Operator(&'a Operator),
}

/// A change, its signer, and its preconditions.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct ChangeRequest<'a> {
    pub(crate) signer: Signer<'a>,
    pub(crate) change: &'a Change,
    /// The [numbers of the files](super::PolicyStatus::applied) that the author of an `Apply` or `Undo` has
    /// seen. Unless this is empty, the change
    /// is refused if the file has changed since. A [conflicting](super::PolicyStatus::conflicts) file is replaced
    /// only if its number is here.
    pub replaces: &'a [u64],
    /// Skips the checks that return [`ChangeError::Unsafe`].
    pub force: bool,
}

/// The reason why a policy was not changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// There is no earlier policy.
    #[error("there is no earlier policy to restore")]
    NothingToUndo,
    /// One service cannot be undrained while its whole node is drained.
    #[error("all of {0} is drained: undrain the node, and drain single services again")]
    NodeIsDrained(String),
    /// The operator's grant lacks this right.
    #[error("the grant lacks the right `{0}`: ask for it, from `qmesh ca grant`")]
    NotGranted(Right),
    /// The file in force is not the one that the author has seen.
    #[error("the file in force is policy {number} by {by}, which this change does not expect")]
    Unseen {
        /// The number of the file in force.
        number: u64,
        /// Its author.
        by: String,
    },
    /// The change would probably cause an outage, or give a version calls by accident. It can be forced.
    #[error("{0}")]
    Unsafe(String),
    /// The policy and the list of drains exceed the size limit.
    #[error("the policy is too large: shorten it, or undrain nodes that no longer exist")]
    TooLarge,
    /// The current policy was made by a newer version of qmesh.
    #[error("the current policy cannot be read, so use a newer version of qmesh: {0}")]
    Unreadable(#[from] serde_json::Error),
    /// The CA cannot sign.
    #[error(transparent)]
    Authority(#[from] IdentityError),
    /// The change is not possible now, or the node did not accept it or did not respond.
    #[error("{0}")]
    Refused(String),
}

impl<'a> From<&'a Authority> for Signer<'a> {
    fn from(authority: &'a Authority) -> Self {
        Self::Root(authority)
    }
}

impl<'a> From<&'a Operator> for Signer<'a> {
    fn from(operator: &'a Operator) -> Self {
        Self::Operator(operator)
    }
}

impl Signer<'_> {
    /// The name under which its changes are [recorded](super::ChangeRecord::by).
    #[must_use]
    pub fn name(self) -> String {
        match self {
            Self::Root(_) => ROOT.to_owned(),
            Self::Operator(operator) => author(operator.grant()),
        }
    }
}

impl<'a> ChangeRequest<'a> {
    /// A change with all checks.
    pub fn new(signer: impl Into<Signer<'a>>, change: &'a Change) -> Self {
        Self { signer: signer.into(), change, replaces: &[], force: false }
    }
}

/// The name under which an operator's changes are recorded.
pub(crate) fn author(grant: &Grant) -> String {
    format!("{}/{}", grant.holder().role(), grant.holder().name())
}
