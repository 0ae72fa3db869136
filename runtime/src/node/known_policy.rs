//! What a node knows of the traffic policy, and how it decides which policy and verdicts are newer.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use qmesh_transport::{PolicySignatureError, SignedPolicy};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    call::Caller,
    events,
    policy::{canary::Verdict, in_force::InForce},
    service::authorize::{Decision, Policy},
    task::Changes,
    wire::messages::PolicyStamp,
};

pub(crate) const ORPHANED: &str =
    "the policy was signed by an authority that is no longer trusted: apply it again";

/// The policy of a node.
#[derive(Debug, Default)]
pub(crate) struct PolicyState {
    pub(super) in_force: Arc<ArcSwap<InForce>>,
    /// Locked for the whole of each change.
    pub(super) known: Mutex<Known>,
    /// Notified when the policy in force or a verdict has changed.
    pub(crate) changed: Arc<Changes>,
    /// Notified when a peer announces something that this node lacks.
    pub(super) announced: Arc<Changes>,
}

#[derive(Debug, Default)]
pub(super) struct Known {
    pub(super) newest: Option<SignedPolicy>,
    /// The policy in force, which is `newest` unless that is unreadable.
    pub(super) obeyed: Option<SignedPolicy>,
    /// What this node announces. The number and digest are 0 once the signer is no longer trusted, so that a
    /// retired root cannot block its successor with a high number.
    pub(super) stamp: PolicyStamp,
    pub(super) unreadable: Option<String>,
    pub(super) unstored: Option<String>,
    /// The rollouts of the obeyed policy and its history. Verdicts on any other are ignored.
    pub(super) rollouts: BTreeSet<(String, u64)>,
    pub(super) verdicts: BTreeMap<(String, u64), Verdict>,
}

/// What a node passes on.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Transfer {
    pub(crate) number: u64,
    pub(crate) digest: u64,
    /// The signed text, unless there is none or the recipient has it.
    pub(crate) policy: Option<String>,
    pub(crate) verdicts: Vec<Verdict>,
    /// Whether the node obeys a policy that it does not pass on, because its signer is no longer trusted.
    pub(crate) is_orphaned: bool,
}

/// The reason why a node does not accept a policy.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Rejection {
    #[error(transparent)]
    Signature(#[from] PolicySignatureError),
    #[error("policy {offered} is not newer than policy {known}, which the node has")]
    NotNewer { offered: u64, known: u64 },
    #[error("the policy was changed by somebody else in the meantime")]
    Conflict,
}

impl PolicyState {
    /// Returns an authorization policy that follows the access rules in force.
    pub(crate) fn access(&self) -> Policy {
        let in_force = Arc::clone(&self.in_force);
        Arc::new(move |caller: &Caller, service: &str, method: &str| {
            match in_force.load().denial(caller, service, method) {
                Some(denial) if !denial.is_audited => Decision::Deny,
                _ => Decision::Allow,
            }
        })
    }
}

impl Known {
    pub(super) const fn is_orphaned(&self) -> bool {
        self.obeyed.is_some() && self.newest.is_none()
    }

    pub(super) fn check_newer(&self, signed: &SignedPolicy) -> Result<(), Rejection> {
        let is_newer = (signed.number(), digest(signed)) > (self.stamp.number, self.stamp.digest);
        is_newer
            .then_some(())
            .ok_or_else(|| Rejection::NotNewer { offered: signed.number(), known: self.stamp.number })
    }

    pub(super) fn merge(&mut self, verdicts: impl IntoIterator<Item = Verdict>) {
        for verdict in verdicts {
            let verdict =
                Verdict { judge: events::why(&verdict.judge), why: events::why(&verdict.why), ..verdict };
            let rollout = (verdict.service.clone(), verdict.rollout);
            if self.rollouts.contains(&rollout)
                && self.verdicts.get(&rollout).is_none_or(|own| *own < verdict)
            {
                self.verdicts.insert(rollout, verdict);
            }
        }
    }
}

/// Identifies a policy among those with the same number. It does not cover the signature, which ECDSA lets
/// anybody alter.
pub(super) fn digest(signed: &SignedPolicy) -> u64 {
    xxh3_64(format!("{} {} {}", signed.authority(), signed.number(), signed.content()).as_bytes())
}
