//! What the author of a change knows, and the entries that the change has made so far.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::policy::{
    canary::{Progress, Verdicts},
    change::{ChangeError, ChangeRequest},
    entry::{Control, Entries, Entry, Plan, ROLLOUTS_MAX, Value},
    in_force::InForce,
    model::Canary,
    signed::Texts,
    versions::Exclusion,
};

/// What runs in the mesh, as the connected node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MeshView {
    pub(crate) instances: Vec<Instance>,
    /// The services of the nodes that it misses. `None` if it does not know them.
    pub(crate) missing: Option<BTreeSet<String>>,
    /// Whether it refuses all calls while no file is in force.
    pub(crate) requires_policy: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Instance {
    pub(crate) node: String,
    pub(crate) service: String,
    pub(crate) version: String,
}

pub(crate) struct Edit<'a> {
    pub(super) request: ChangeRequest<'a>,
    pub(super) mesh: &'a MeshView,
    verdicts: &'a Verdicts,
    pub(super) now_ms: u64,
    pub(super) by: String,
    /// The policy before the change. An unreadable one counts as empty, so that it can be replaced.
    pub(crate) before: Arc<InForce>,
    /// The number of the new entries.
    pub(crate) number: u64,
    /// All entries, with the new ones.
    pub(crate) entries: Entries,
}

impl<'a> Edit<'a> {
    pub(crate) fn new(
        request: ChangeRequest<'a>,
        texts: &Texts,
        verdicts: &'a Verdicts,
        mesh: &'a MeshView,
        now_ms: u64,
    ) -> Self {
        let by = request.signer.name();
        let entries = texts.entries.clone();
        let number = texts.number().max(entries.latest()).saturating_add(1).max(now_ms);
        let before = Arc::new(InForce::new(texts.number(), &entries, verdicts, now_ms).unwrap_or_default());
        Self { request, mesh, verdicts, now_ms, by, before, number, entries }
    }

    /// The new entries.
    pub(crate) fn made(&self) -> Vec<&Value> {
        self.entries.iter().filter(|it| it.number == self.number).map(|it| &it.value).collect()
    }

    /// The policy with the new entries.
    pub(crate) fn after(&self) -> InForce {
        InForce::new(self.number, &self.entries, self.verdicts, self.now_ms).unwrap_or_default()
    }

    pub(crate) fn add(&mut self, value: Value) {
        let entry = Arc::new(Entry { number: self.number, by: self.by.clone(), value });
        self.entries = Entries::merge([&entry].into_iter().chain(self.entries.iter()));
    }

    pub(super) fn add_plan(&mut self, service: &str, plan: Plan) {
        self.add(Value::Rollout { service: service.to_owned(), plan });
    }

    /// Starts a rollout at its first step, unless the version already has all calls from an earlier one.
    pub(super) fn add_rollout(&mut self, service: &str, canary: &Canary, is_in_file: bool) {
        let (before, version) = (Arc::clone(&self.before), &canary.version);
        let versions = before.versions.get(service);
        let is_stable = versions
            .and_then(|it| it.latest_of(version))
            .is_some_and(|it| it.progress() == Progress::Promoted)
            && before.policy.split(service).is_none()
            && !before.is_standby(service, version);
        let plan = Plan {
            canary: Canary { rollout: self.number, ..canary.clone() },
            is_in_file,
            replaces: self.other_versions(service, version),
            is_capped: versions.is_some() || !self.is_only_version(service, version),
            control: if is_stable { Control::Completed } else { Control::Automatic },
        };
        self.add_plan(service, plan);
        // An excluded version has to stay out after its rollout is forgotten.
        let plans =
            before.entries.iter().filter(|it| it.value.service() == Some(service)).filter_map(|it| it.plan());
        let recent: Vec<_> =
            plans.take(ROLLOUTS_MAX / 2).map(|it| &it.canary.version).chain([version]).collect();
        let Some(versions) = versions.filter(|_| recent.len() > ROLLOUTS_MAX / 2) else { return };
        for (version, exclusion) in &versions.excluded {
            if !recent.contains(&version) && !versions.recorded_aborts.contains(version) {
                self.add_abort(service, version, exclusion.why().to_owned());
            }
        }
    }

    pub(super) fn add_abort(&mut self, service: &str, version: &str, why: String) {
        self.add(Value::Abort { service: service.to_owned(), version: version.to_owned(), why });
    }

    pub(super) fn add_readmission(&mut self, service: &str, version: &str) {
        let entries = self.before.entries.iter().filter(|it| it.value.service() == Some(service));
        let rollouts = self.before.versions.get(service).into_iter().flat_map(|it| &it.rollouts);
        let known = entries.map(|it| it.number).chain(rollouts.map(|it| it.plan.canary.rollout));
        let through = known.max().unwrap_or_default();
        self.add(Value::Readmit { service: service.to_owned(), version: version.to_owned(), through });
    }

    /// Records the state of each canary that the change replaces, removes or alters. That state would otherwise
    /// depend on a line of the file, a deadline or a split.
    pub(super) fn record_canaries(&mut self) {
        let (before, after) = (Arc::clone(&self.before), self.after());
        for (service, current) in
            before.versions.iter().filter_map(|(service, it)| Some((service, it.current()?)))
        {
            let (mut plan, next) = (current.plan.clone(), after.rollouts.get(service).map(|it| &it.canary));
            let (id, version) = (plan.canary.rollout, current.version());
            let has_ended = next.is_none_or(|it| it.rollout != id);
            let is_overdue =
                current.ends_ms().is_some_and(|end| end <= self.now_ms) && plan.control < Control::Expired;
            let had_all_calls = || self.usable(&before, service).any(|it| it == version);
            match current.progress() {
                Progress::Aborted if is_overdue && next != Some(&plan.canary) => {
                    plan.control = Control::Expired
                }
                _ if !has_ended => continue,
                Progress::Promoted => plan.control = plan.control.max(Control::Completed),
                Progress::Step(_) if had_all_calls() => plan.control = Control::Completed,
                // A split has ended it. From now on it needs a line, so it does not resume without the split.
                Progress::Step(_) if next.is_none() => plan.is_in_file = true,
                _ => {}
            }
            let mut own = before.entries.iter().filter(|it| it.value.service() == Some(service));
            let is_recorded = own.any(|it| it.plan().is_some_and(|plan| plan.canary.rollout == id));
            if !is_recorded {
                plan.replaces = self.other_versions(service, version);
            }
            if !is_recorded || plan != current.plan {
                self.add_plan(service, plan);
            }
        }
    }

    fn other_versions(&self, service: &str, version: &str) -> BTreeSet<String> {
        self.running_versions(service).into_iter().filter(|it| it != version).collect()
    }

    pub(super) fn running_versions(&self, service: &str) -> BTreeSet<String> {
        self.mesh.instances.iter().filter(|it| it.service == service).map(|it| it.version.clone()).collect()
    }

    /// Whether it is certain that no other version of the service runs.
    pub(super) fn is_only_version(&self, service: &str, version: &str) -> bool {
        self.mesh.missing.as_ref().is_some_and(|it| !it.contains(service))
            && self.other_versions(service, version).is_empty()
    }

    /// The version of each instance that is not drained and could take all calls.
    pub(super) fn usable<'b>(
        &'b self,
        policy: &'b InForce,
        service: &'b str,
    ) -> impl Iterator<Item = &'b str> {
        let all = self
            .mesh
            .instances
            .iter()
            .filter(move |it| it.service == service && !policy.is_drained(&it.node, service));
        all.map(|it| &*it.version)
            .filter(|it| !policy.has_no_share(service, it) && !policy.is_capped(service, it))
            .filter(|it| !policy.is_on_trial(service, it) || self.is_only_version(service, it))
    }

    /// Refuses a change that takes the last version of a service out of use.
    pub(super) fn check_versions_remain(&self) -> Result<(), ChangeError> {
        let after = self.after();
        for service in after.versions.keys() {
            let in_use: BTreeSet<_> = self.usable(&self.before, service).collect();
            let is_out = |it: &str| after.exclusion(service, it).is_some() || after.is_capped(service, it);
            let is_withdrawn = |it: &str| after.exclusion(service, it) == Some(&Exclusion::Withdrawn);
            let loses_all = if in_use.is_empty() {
                self.fallback_canary(service).is_some_and(is_withdrawn)
            } else {
                in_use.into_iter().all(is_out)
            };
            if loses_all && self.usable(&after, service).next().is_none() {
                self.refuse_unless_forced(format!(
                    "{service} has no other version in use, so all its calls would fail"
                ))?;
            }
        }
        Ok(())
    }

    /// The version of the canary, if it runs and takes the calls of a stable version that has no instance.
    pub(super) fn fallback_canary(&self, service: &str) -> Option<&str> {
        let version = self.before.versions.get(service)?.running()?.version();
        (!self.before.is_capped(service, version) && self.undrained_instances(service, version) > 0)
            .then_some(version)
    }

    /// Whether a line for this version deliberately repeats its rollout. That is so if no command has aborted the
    /// version, the service has a drain, and all instances of the version are drained or stopped.
    pub(super) fn may_repeat(&self, service: &str, version: &str) -> bool {
        let Some(versions) = self.before.versions.get(service) else { return false };
        versions.latest_of(version).is_some_and(|it| !it.is_current && it.progress() == Progress::Aborted)
            && !versions.recorded_aborts.contains(version)
            && self.before.drained.iter().any(|it| it.covers(&it.node, service))
            && self.mesh.missing.as_ref().is_some_and(|it| !it.contains(service))
            && self.undrained_instances(service, version) == 0
    }

    pub(super) fn undrained_instances(&self, service: &str, version: &str) -> usize {
        let instances =
            self.mesh.instances.iter().filter(|it| it.service == service && it.version == version);
        instances.filter(|it| !self.before.is_drained(&it.node, service)).count()
    }

    pub(super) fn check_not_aborted(&self, service: &str, version: &str) -> Result<(), ChangeError> {
        let Some(Exclusion::Aborted(why)) = self.before.exclusion(service, version) else { return Ok(()) };
        Err(ChangeError::Refused(format!(
            "the version {version} of {service} was aborted, since {why}: use a new version, or run `qmesh canary \
             readmit {service} {version}`"
        )))
    }

    pub(super) fn refuse_unless_forced(&self, why: String) -> Result<(), ChangeError> {
        if self.request.force { Ok(()) } else { Err(ChangeError::Unsafe(why)) }
    }
}
