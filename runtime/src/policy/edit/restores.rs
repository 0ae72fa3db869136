//! Restores a saved policy. What the mesh has decided since then stays.

use std::{collections::BTreeMap, sync::Arc};

use super::state::Edit;
use crate::policy::{
    change::ChangeError,
    document::File,
    entry::{Control, Plan, Value},
    saved::{SavedPolicy, SavedVersion},
};

impl Edit<'_> {
    pub(super) fn restore(&mut self, saved: &SavedPolicy) -> Result<(), ChangeError> {
        let versions = self.renumbered(saved);
        // This change's number must not be below any saved rollout's, even if the saved mesh had a later clock.
        let rollouts = versions.iter().filter_map(|it| Some(it.plan.as_ref()?.canary.rollout));
        self.number = rollouts.fold(self.number, u64::max);
        if let Some(file) = &saved.file {
            self.restore_file(file)?;
        }
        let before = Arc::clone(&self.before);
        for drained in saved.drained.difference(&before.drained) {
            if !before.entries.iter().any(|it| matches!(&it.value, Value::Undrain(ended) if ended == drained))
            {
                self.add(Value::Drain(drained.clone()));
            }
        }
        versions.iter().for_each(|version| self.restore_version(version));
        Ok(())
    }

    /// Applying the saved file gives its rollouts new numbers. The rollouts that followed them must still do so.
    fn renumbered(&self, saved: &SavedPolicy) -> Vec<SavedVersion> {
        let (mut versions, mut latest) = (saved.versions.clone(), BTreeMap::new());
        if self.before.policy.source != saved.source() {
            return versions;
        }
        versions.sort_unstable_by_key(|it| it.plan.as_ref().map(|plan| plan.canary.rollout));
        for SavedVersion { service, version, plan, .. } in &mut versions {
            let own = self.before.versions.get(service).and_then(|it| it.latest_of(version));
            match (plan, own) {
                (Some(_), Some(own)) if own.plan.is_in_file => {
                    latest.insert(service.clone(), own.plan.canary.rollout);
                }
                (Some(plan), None) => {
                    let latest = latest.entry(service.clone()).or_default();
                    *latest = plan.canary.rollout.max(*latest + 1);
                    plan.canary.rollout = *latest;
                }
                _ => {}
            }
        }
        versions
    }

    /// Takes the place of no file, or of one with the same text, whose faults would have begun again.
    fn restore_file(&mut self, saved: &File) -> Result<(), ChangeError> {
        let revision = saved.current()?;
        let own = self.entries.files().next().map(|(_, file)| file.clone());
        let is_reapplied =
            self.before.policy.source == revision.policy.source && self.before.unix_ms != revision.unix_ms;
        if own.is_none() || is_reapplied {
            self.add_file(own.unwrap_or_default().with_revisions_of(saved))?;
        }
        Ok(())
    }

    fn restore_version(&mut self, SavedVersion { service, version, plan, abort }: &SavedVersion) {
        let before = Arc::clone(&self.before);
        let is_readmission = |value: &Value| {
            matches!(value, Value::Readmit { version: it, .. } if it == version)
                && value.service() == Some(service)
        };
        if before.entries.iter().any(|it| is_readmission(&it.value)) {
            return;
        }
        let own = before.versions.get(service).and_then(|it| it.latest_of(version)).map(|it| &it.plan);
        match (plan, own) {
            (Some(saved), None) => self.add_plan(service, saved.clone()),
            // Applying the saved file has started the rollout again.
            (Some(saved), Some(own))
                if own.canary.rollout != saved.canary.rollout
                    && own.is_in_file
                    && own.control == Control::Automatic
                    && saved.control != Control::Automatic =>
            {
                self.add_plan(service, Plan { canary: own.canary.clone(), ..saved.clone() });
            }
            _ => {}
        }
        let is_recorded = before.versions.get(service).is_some_and(|it| it.recorded_aborts.contains(version));
        if let Some(why) = abort.as_ref().filter(|_| !is_recorded) {
            self.add_abort(service, version, why.clone());
        }
    }
}
