//! Applies and undoes files, so that no version gets more calls as a side effect.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::state::Edit;
use crate::policy::{
    canary::Progress,
    change::ChangeError,
    document::File,
    entry::{Plan, Value},
    in_force::InForce,
    model::Policy,
    versions::Exclusion,
};

impl Edit<'_> {
    pub(super) fn apply(&mut self, mut policy: Policy) -> Result<(), ChangeError> {
        let (before, mut file) = (Arc::clone(&self.before), self.expected_file()?);
        if file.current().is_ok_and(|it| it.policy.source == policy.source) {
            let resolves = before.conflicts.iter().any(|(number, _)| self.request.replaces.contains(number));
            return if resolves { self.replace_file(file) } else { Ok(()) };
        }
        for (service, rules) in &mut policy.services {
            let split = rules.split.iter().flat_map(|it| &it.value).filter(|(_, share)| **share > 0);
            let named =
                split.map(|(version, _)| version).chain(rules.canary.iter().map(|it| &it.value.version));
            let line = before.policy.canary(service);
            let was_named = |version: &str| match &rules.canary {
                Some(canary) if canary.value.version == version => {
                    line.is_some_and(|it| it.version == version)
                }
                _ => before
                    .policy
                    .split(service)
                    .and_then(|it| it.get(version))
                    .is_some_and(|share| *share > 0),
            };
            let repeated = rules.canary.as_ref().map(|it| it.value.version.clone());
            let repeated = repeated.filter(|it| !was_named(it) && self.may_repeat(service, it));
            named
                .filter(|it| !was_named(it) && repeated.as_ref() != Some(*it))
                .try_for_each(|version| self.check_not_aborted(service, version))?;
            let Some(canary) = rules.canary.as_mut().map(|it| &mut it.value) else { continue };
            // A line may also take over the rollout that a command has started.
            let current = before
                .versions
                .get(service)
                .and_then(|it| it.current())
                .filter(|it| it.version() == canary.version);
            if let Some(line) = line.filter(|it| it.version == canary.version) {
                canary.rollout = line.rollout;
            } else if let Some(mut plan) = current.map(|it| it.plan.clone()) {
                (canary.rollout, plan.is_in_file) = (plan.canary.rollout, true);
                self.add_plan(service, plan);
            } else {
                canary.rollout = self.number;
                self.add_rollout(service, canary, true);
                if let Some(version) = repeated {
                    self.add_readmission(service, &version);
                }
            }
        }
        file.push(policy, self.now_ms)?;
        self.replace_file(file)
    }

    pub(super) fn undo(&mut self) -> Result<(), ChangeError> {
        let mut file = self.expected_file()?;
        if file.undo_steps() == 0 {
            return Err(ChangeError::NothingToUndo);
        }
        file.pop();
        if self.mesh.requires_policy && file.current().is_ok_and(|it| it.unix_ms == 0) {
            self.refuse_unless_forced(
                "this is the first file, and nodes that require a policy would refuse all calls without it"
                    .to_owned(),
            )?;
        }
        self.replace_file(file)?;
        // Undoing a promoted canary is a rollback, as long as there is a version to roll back to.
        let (before, after) = (Arc::clone(&self.before), self.after());
        for (service, versions) in &before.versions {
            if let Some(promoted) =
                versions.current().filter(|it| it.plan.is_in_file && it.progress() == Progress::Promoted)
                && !after.policy.sets_share(service, promoted.version())
                && self.usable(&after, service).any(|it| it != promoted.version())
            {
                self.add_abort(service, promoted.version(), format!("{} has undone its rollout", self.by));
            }
        }
        Ok(())
    }

    /// The file in force, provided that the author has seen it.
    fn expected_file(&self) -> Result<File, ChangeError> {
        let (seen, first) = (self.request.replaces, self.entries.files().next());
        if let Some((entry, _)) = first.filter(|(it, _)| !seen.is_empty() && !seen.contains(&it.number)) {
            return Err(ChangeError::Unseen { number: entry.number, by: entry.by.clone() });
        }
        Ok(first.map(|(_, file)| file.clone()).unwrap_or_default())
    }

    fn replace_file(&mut self, file: File) -> Result<(), ChangeError> {
        self.add_file(file)?;
        self.record_canaries();
        self.keep_versions_in_full_use();
        self.keep_fallback_canaries();
        self.check_splits(&self.after())
    }

    pub(super) fn add_file(&mut self, mut file: File) -> Result<(), ChangeError> {
        let source = |file: &File| file.current().ok().map(|it| it.policy.source);
        let known = [source(&file), self.entries.files().next().and_then(|(_, first)| source(first))];
        for (entry, parent) in self.entries.files() {
            if self.request.replaces.contains(&entry.number) || known.contains(&source(parent)) {
                file.descend_from(parent);
            }
        }
        file.id = (self.number, xxh3_64(serde_json::to_string(&file)?.as_bytes()));
        self.add(Value::File(file));
        Ok(())
    }

    /// Readmits a withdrawn version that had all calls anyway, or whose split has given way to weights.
    fn keep_versions_in_full_use(&mut self) {
        let (before, after) = (Arc::clone(&self.before), self.after());
        for (service, versions) in &after.versions {
            let has_weights = after.policy.services.get(service).is_some_and(|it| it.weights.is_some());
            for (version, _) in versions.excluded.iter().filter(|(_, it)| **it == Exclusion::Withdrawn) {
                let is_alone = self.is_only_version(service, version)
                    && self.running_versions(service).contains(version);
                let is_kept = before.policy.split(service).is_some_and(|split| {
                    let had_all = split.iter().all(|(other, share)| other == version || *share == 0);
                    split.contains_key(version) && (has_weights || had_all)
                });
                if (is_alone || is_kept)
                    && !before.has_no_share(service, version)
                    && !before.is_capped(service, version)
                {
                    self.add_readmission(service, version);
                }
            }
        }
    }

    /// Lets a canary run on without its line while it takes the calls of a missing stable version. Withdrawing it would
    /// fail all calls, and a full share would outlast the return of that version.
    fn keep_fallback_canaries(&mut self) {
        let (before, after) = (Arc::clone(&self.before), self.after());
        for (service, versions) in &before.versions {
            if let Some(running) = versions.running()
                && self.fallback_canary(service).is_some()
                && after.exclusion(service, running.version()) == Some(&Exclusion::Withdrawn)
                && after.policy.canary(service).is_none()
                && self.usable(&before, service).chain(self.usable(&after, service)).next().is_none()
            {
                self.add_plan(service, Plan { is_in_file: false, ..running.plan.clone() });
            }
        }
    }

    /// Refuses a split that matches no running version, and the removal of one that still divides calls.
    fn check_splits(&self, after: &InForce) -> Result<(), ChangeError> {
        for service in self.before.policy.services.keys().chain(after.policy.services.keys()) {
            let (old, new) = (self.before.policy.split(service), after.policy.split(service));
            if old == new {
                continue;
            }
            let mut usable: Vec<_> = self
                .usable(after, service)
                .filter(|it| new.is_some() || !after.is_standby(service, it))
                .collect();
            usable.sort_unstable();
            usable.dedup();
            let had_no_calls =
                |it: &&str| self.before.has_no_share(service, it) || self.before.is_standby(service, it);
            let returns = usable.iter().any(had_no_calls)
                && !self.usable(&self.before, service).all(|it| had_no_calls(&it));
            if (usable.len() < 2 && !returns)
                || new.is_some_and(|new| usable.iter().any(|it| new.contains_key(*it)))
            {
                continue;
            }
            let cause =
                if new.is_some() { "its split names no version that runs" } else { "its split is removed" };
            self.refuse_unless_forced(format!(
                "the calls of {service} would go to all instances of the versions {}, since {cause}",
                usable.join(" and ")
            ))?;
        }
        Ok(())
    }
}
