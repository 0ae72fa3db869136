//! Signs the operator's changes, with the root key or with a grant, and controls rollouts.

use std::time::{Duration, SystemTime};

use qmesh::{
    identity::Role,
    policy::{Change, ChangeRequest, Operator, Policy, Right, RolloutAction, Signer},
};
use rand::RngExt as _;

use super::{
    knowledge::Fact,
    world::{CANARIES, SERVICE, STEPS, World},
};

impl World {
    /// Returns whether the change was made.
    pub(super) async fn submit(&mut self, node: usize, change: &Change) -> bool {
        let (node, authority) = (self.mesh.node(node), self.mesh.authority());
        let credentials = authority
            .issue("on-call", Role::Client)
            .and_then(|it| it.credentials())
            .expect("a certificate is issued");
        let expires = SystemTime::UNIX_EPOCH + Duration::from_secs(u32::MAX.into());
        let grant = authority.grant(&credentials.peer_identity(), &[Right::Drain, Right::Policy], expires);
        let operator =
            Operator::new(credentials, grant.expect("the root grants").text()).expect("the grant is valid");
        let signer = if self.rng.random() { Signer::from(authority) } else { Signer::from(&operator) };
        let status = node.policy_status().await;
        let seen: Vec<_> =
            status.conflicts.iter().map(|it| it.number).chain(status.applied.map(|it| it.number)).collect();
        let mut request = ChangeRequest::new(signer, change);
        (request.replaces, request.force) =
            (if self.rng.random() { &seen[..] } else { &[] }, self.rng.random());
        let result = node.submit_change(request).await;
        let what = match change {
            Change::Apply(policy) => format!("Apply({:?})", policy.source()),
            Change::Start(policy) => format!("Start({:?})", policy.source()),
            other => format!("{other:?}"),
        };
        self.mesh.log().note(format!("{} at {}: {what}: {result:?}", signer.name(), node.name()));
        matches!(result, Ok(Some(_)))
    }

    pub(super) async fn control_rollout(&mut self, node: usize) {
        let version = CANARIES[self.rng.random_range(0..CANARIES.len())];
        let control = |action| Change::Rollout {
            service: SERVICE.to_owned(),
            version: Some(version.to_string()),
            action,
        };
        let (change, fact) = match self.rng.random_range(0..9) {
            // A version that was never a canary would be readmitted with a full share.
            0..2 if self.knowledge.knows(node, Fact::Earned(version, STEPS[0])) => {
                (control(RolloutAction::Abort), Some(Fact::Aborted(version)))
            }
            2..4 => (control(RolloutAction::Readmit), Some(Fact::Readmitted(version))),
            4 => (control(RolloutAction::Promote), Some(Fact::Earned(version, 100))),
            5 => (control(RolloutAction::Pause), None),
            6 => (control(RolloutAction::Resume), None),
            _ => {
                let canary = Policy::parse(&Self::canary_line(version)).expect("the line is valid");
                (Change::Start(canary), Some(Fact::Earned(version, STEPS[0])))
            }
        };
        if self.submit(node, &change).await
            && let Some(fact) = fact
        {
            self.knowledge.record(node, fact);
        }
    }
}
