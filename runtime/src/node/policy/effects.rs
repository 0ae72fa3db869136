//! What a node tells others about its policy: events, and the weights by which keys are placed.

use std::convert::Infallible;

use crate::{
    events::{self, MeshEvent},
    node::NodeInner,
    policy::{canary::Progress, in_force::InForce},
};

/// Maximum `policy_changed` events for one update of the policy. A node that was away reports only the latest changes.
const CHANGE_EVENTS_MAX: usize = 16;

/// Updates the weights of this node's services when the policy or the other instances change.
pub(super) async fn announce_weights(node: &NodeInner) -> Infallible {
    let mut changes = node.follow_changes();
    loop {
        changes.changed().await;
        if node.policy().number > 0 && !node.is_draining() {
            node.update_weights();
        }
    }
}

impl NodeInner {
    pub(super) fn update_weights(&self) {
        if let Err(error) = self.announce_services() {
            tracing::warn!(target: "qmesh::runtime", %error, "cannot update the weights in the directory");
        }
    }

    /// Whether this node's instance should own no keys because of its version. All nodes have to agree on the
    /// owner of a key, so the instance announces weight 0, and callers do not decide this.
    pub(in crate::node) fn version_yields_keys(
        &self,
        policy: &InForce,
        service: &str,
        version: &str,
    ) -> bool {
        let is_second =
            |version: &str| policy.is_standby(service, version) || policy.is_on_trial(service, version);
        if policy.has_no_share(service, version) || policy.is_capped(service, version) {
            return true;
        }
        is_second(version)
            && self
                .snapshot()
                .endpoints(service)
                .iter()
                .filter_map(|record| record.service(service))
                .any(|other| other.weight > 0 && !is_second(&other.version))
    }

    /// Reports who has changed what, and the rollouts that have moved on.
    pub(super) fn report_changes(&self, before: &InForce, in_force: &InForce) {
        let changes: Vec<_> = in_force.entries.since(&before.entries).take(CHANGE_EVENTS_MAX).collect();
        for entry in changes.into_iter().rev() {
            let (number, by, what) = (entry.number, entry.by.clone(), events::why(entry));
            self.events().emit(MeshEvent::PolicyChanged { number, by, what });
        }
        for (service, rollout) in &in_force.rollouts {
            let Some(verdict) = rollout.verdict.lock().clone() else { continue };
            let has_moved = before.rollouts.get(service).is_some_and(|earlier| {
                earlier.canary.rollout == verdict.rollout && earlier.progress() < verdict.progress
            });
            if !has_moved {
                continue;
            }
            let (service, version) = (service.clone(), rollout.canary.version.clone());
            let (stable, canary) = (verdict.stable.to_string(), verdict.canary.to_string());
            self.events().emit(match verdict.progress {
                Progress::Step(_) => {
                    let share = verdict.progress.share(&rollout.canary).to_string();
                    MeshEvent::CanaryAdvanced { service, version, share, canary, stable }
                }
                Progress::Promoted => MeshEvent::CanaryPromoted { service, version, canary, stable },
                Progress::Aborted => {
                    MeshEvent::CanaryAborted { service, version, why: verdict.why, canary, stable }
                }
            });
        }
    }
}
