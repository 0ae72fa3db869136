//! What the CA signs: the current policy, the earlier ones that `undo` restores, and the drained instances.
//! Pure.

use std::collections::BTreeSet;

use qmesh_transport::IdentityError;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use crate::{policy::model::Policy, report::policy::Drained};

/// Maximum number of earlier policies that `qmesh policy undo` can restore.
const HISTORY_MAX: usize = 8;
/// Maximum size of a policy with its history, as JSON. The oldest policies are dropped to stay below it.
const DOCUMENT_BYTES_MAX: usize = 700 * 1024;

/// A change of the mesh's policy.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Change {
    /// Replaces the policy. A canary whose service and version stay the same keeps its progress. Injected
    /// faults restart, unless the file is unchanged.
    Apply(Policy),
    /// Restores the policy before the last [`Apply`](Self::Apply). Its faults keep their original expiry. If that
    /// removes an aborted canary, its instances are drained.
    Undo,
    /// Stops balanced calls to the instances, and moves their keys to other instances.
    Drain(Drained),
    /// Ends a drain. Without a service, ends all drains of the node.
    Undrain(Drained),
    /// Signs the policy again, after the root CA has been replaced.
    Renew,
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
    /// The new policy would give the instances of an aborted canary a full share of the calls.
    #[error("{0} has the version of an aborted canary, and would get calls again: stop or drain it first")]
    ReleasesAbortedCanary(Drained),
    /// The policy and the list of drains exceed the size limit.
    #[error("the policy is too large: shorten it, or undrain nodes that no longer exist")]
    TooLarge,
    /// The current policy was made by a newer version of qmesh.
    #[error("the current policy cannot be read, so use a newer version of qmesh: {0}")]
    Unreadable(#[from] serde_json::Error),
    /// The CA cannot sign.
    #[error(transparent)]
    Authority(#[from] IdentityError),
    /// The node did not accept the change, or did not respond.
    #[error("{0}")]
    Refused(String),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Document {
    /// Each is a [`Revision`], newest first. They stay encoded, so that an unreadable one can be undone.
    revisions: Vec<Box<RawValue>>,
    pub(crate) drained: BTreeSet<Drained>,
}

/// A policy, and when it was applied.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Revision {
    pub(crate) unix_ms: u64,
    pub(crate) policy: Policy,
}

impl Document {
    pub(crate) fn current(&self) -> serde_json::Result<Revision> {
        self.revisions.first().map_or_else(|| Ok(Revision::default()), |it| serde_json::from_str(it.get()))
    }

    /// The number of times that the policy can be undone.
    pub(crate) const fn undo_steps(&self) -> usize {
        self.revisions.len().saturating_sub(1)
    }

    /// The rollouts of all policies that are or may again be in force, with their services.
    pub(crate) fn rollouts(&self) -> BTreeSet<(String, u64)> {
        let revisions =
            self.revisions.iter().filter_map(|it| serde_json::from_str::<Revision>(it.get()).ok());
        let of = |Revision { policy, .. }| -> Vec<_> {
            policy.canaries().map(|(service, canary)| (service.clone(), canary.rollout)).collect()
        };
        revisions.flat_map(of).collect()
    }

    /// Makes a change that will be signed under `number`. Returns whether anything has changed.
    pub(crate) fn change(&mut self, change: &Change, number: u64, unix_ms: u64) -> Result<bool, ChangeError> {
        Ok(match change {
            Change::Apply(policy) => self.apply(policy.clone(), number, unix_ms)?,
            Change::Undo if self.undo_steps() == 0 => return Err(ChangeError::NothingToUndo),
            Change::Undo => {
                self.revisions.remove(0);
                true
            }
            Change::Drain(drained) => self.drained.insert(drained.clone()),
            Change::Undrain(Drained { node, service: None }) => {
                self.drained.extract_if(.., |drained| drained.node == *node).count() > 0
            }
            Change::Undrain(Drained { node, .. }) if self.drained.contains(&Drained::node(node)) => {
                return Err(ChangeError::NodeIsDrained(node.clone()));
            }
            Change::Undrain(drained) => self.drained.remove(drained),
            Change::Renew => false,
        })
    }

    fn apply(&mut self, mut policy: Policy, number: u64, unix_ms: u64) -> serde_json::Result<bool> {
        // An unreadable policy can be replaced. Its canaries start over.
        let before = self.current().ok().map(|revision| revision.policy);
        for (name, service) in &mut policy.services {
            let Some(canary) = service.canary.as_mut().map(|setting| &mut setting.value) else { continue };
            let mut earlier = before.iter().flat_map(Policy::canaries);
            let same = earlier.find(|(other, earlier)| *other == name && earlier.version == canary.version);
            canary.rollout = same.map_or(number, |(_, earlier)| earlier.rollout);
        }
        if before.as_ref() == Some(&policy) {
            return Ok(false);
        }
        if self.revisions.is_empty() {
            self.revisions.push(to_raw_value(&Revision::default())?);
        }
        self.revisions.insert(0, to_raw_value(&Revision { unix_ms, policy })?);
        self.revisions.truncate(HISTORY_MAX + 1);
        Ok(true)
    }

    /// Encodes the document as one line. The previous policy is always kept.
    pub(crate) fn encode(mut self) -> Result<String, ChangeError> {
        loop {
            let json = serde_json::to_string(&self)?;
            if json.len() <= DOCUMENT_BYTES_MAX {
                return Ok(json);
            }
            if self.undo_steps() <= 1 {
                return Err(ChangeError::TooLarge);
            }
            self.revisions.pop();
        }
    }
}
