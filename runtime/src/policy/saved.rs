//! A policy with its state, as a backup keeps it. It has no signatures, so a mesh with any CA can take it. Pure.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    policy::{
        canary::Progress,
        document::File,
        entry::{Control, Plan},
        in_force::InForce,
        versions::{Exclusion, RolloutState},
    },
    report::policy::Drained,
};

/// The file in force with the ages of its faults and its history, the drains, the rollouts and the aborts.
///
/// [`ControlClient::saved_policy`](crate::diagnostics::ControlClient::saved_policy) returns one, and
/// [`Change::Restore`](super::Change::Restore) applies it. Every later version of qmesh reads its JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedPolicy {
    pub(crate) file: Option<File>,
    pub(crate) drained: BTreeSet<Drained>,
    pub(crate) versions: Vec<SavedVersion>,
}

/// A version of a service that has had a rollout, or was aborted.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SavedVersion {
    pub(crate) service: String,
    pub(crate) version: String,
    /// Its latest rollout. A verdict does not outlast the mesh, so a promotion is part of the plan.
    pub(crate) plan: Option<Plan>,
    /// Why it was aborted, if it was.
    pub(crate) abort: Option<String>,
}

impl SavedPolicy {
    /// Returns `None` if the mesh has no policy.
    pub(crate) fn of(in_force: &InForce) -> Option<Self> {
        let mut saved = Vec::new();
        for (service, versions) in &in_force.versions {
            let mut names = BTreeSet::new();
            names.extend(versions.rollouts.iter().map(RolloutState::version));
            names.extend(versions.excluded.keys().map(String::as_str));
            for version in names {
                let abort = match versions.excluded.get(version) {
                    Some(Exclusion::Aborted(why)) => Some(why.clone()),
                    Some(Exclusion::Withdrawn) | None => None,
                };
                let plan = versions.latest_of(version).map(|rollout| {
                    let mut plan = rollout.plan.clone();
                    // The others were readmitted, or have had a later rollout.
                    let is_promoted = rollout.progress() == Progress::Promoted;
                    let is_running = rollout.is_current && !is_promoted;
                    plan.replaces.retain(|it| is_running || versions.replaced.contains(it));
                    if is_promoted {
                        plan.control = plan.control.max(Control::Completed);
                    }
                    plan
                });
                saved.push(SavedVersion {
                    service: service.clone(),
                    version: version.to_owned(),
                    plan,
                    abort,
                });
            }
        }
        let file = in_force.entries.files().next().map(|(_, file)| file.clone());
        let is_empty = file.is_none() && in_force.drained.is_empty() && saved.is_empty();
        (!is_empty).then(|| Self { file, drained: in_force.drained.clone(), versions: saved })
    }

    /// The text of its file. Empty if it has none, or if this version of qmesh cannot read it.
    #[must_use]
    pub fn source(&self) -> String {
        self.file.as_ref().and_then(|it| it.current().ok()).map(|it| it.policy.source).unwrap_or_default()
    }
}
