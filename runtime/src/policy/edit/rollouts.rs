//! The commands that start and control rollouts.

use std::sync::Arc;

use super::state::Edit;
use crate::policy::{
    canary::Progress,
    change::{ChangeError, RolloutAction},
    entry::{Control, Plan},
    model::{Canary, Policy, ServicePolicy, Share},
    versions::{RolloutState, Versions},
};

impl Edit<'_> {
    pub(super) fn start(&mut self, policy: &Policy) -> Result<(), ChangeError> {
        let only_canary = |it: &ServicePolicy| ServicePolicy {
            line: it.line,
            canary: it.canary.clone(),
            ..ServicePolicy::default()
        };
        let services = policy.services.iter().map(|(name, it)| (name.clone(), only_canary(it))).collect();
        if *policy != (Policy { source: policy.source.clone(), services, ..Policy::default() }) {
            return refuse("only canaries can be started: apply the other rules".to_owned());
        }
        let before = Arc::clone(&self.before);
        for (service, canary) in policy.canaries() {
            self.check_not_aborted(service, &canary.version)?;
            let latest = before.versions.get(service).and_then(Versions::current);
            if let Some(same) = latest.filter(|it| it.version() == canary.version) {
                let canary = Canary { rollout: same.plan.canary.rollout, ..canary.clone() };
                if canary == same.plan.canary || same.progress() == Progress::Promoted {
                    continue;
                }
                if same.plan.is_in_file {
                    return refuse(format!("the policy file has this canary of {service}: change it there"));
                }
                self.add_plan(service, Plan { canary, ..same.plan.clone() });
            } else if before.policy.split(service).is_some() {
                return refuse(format!(
                    "the policy file splits the calls of {service}: add the canary there, or remove the split"
                ));
            } else {
                self.add_rollout(service, canary, false);
            }
        }
        self.record_canaries();
        Ok(())
    }

    pub(super) fn control(
        &mut self,
        service: &str,
        version: Option<&str>,
        action: RolloutAction,
    ) -> Result<(), ChangeError> {
        let versions = self.before.versions.get(service).cloned().unwrap_or_default();
        let mut rollouts = versions.running().into_iter().chain(&versions.rollouts);
        let rollout = rollouts.find(|it| version.is_none_or(|version| it.version() == version));
        let Some(version) = version.or_else(|| rollout.map(RolloutState::version)) else {
            return refuse(format!("{service} has no canary: see `qmesh canary status`"));
        };
        match (action, rollout) {
            (RolloutAction::Abort, _) => self.abort(service, version, rollout.is_some()),
            (RolloutAction::Readmit, _) => self.readmit(service, version, &versions, rollout),
            (_, Some(rollout)) => self.steer(service, rollout, action),
            (_, None) => refuse(format!("{version} is no canary of {service}: see `qmesh canary status`")),
        }
    }

    fn abort(&mut self, service: &str, version: &str, is_canary: bool) -> Result<(), ChangeError> {
        if self.before.versions.get(service).is_some_and(|it| it.recorded_aborts.contains(version)) {
            return Ok(());
        }
        if !is_canary && !self.running_versions(service).contains(version) {
            self.refuse_unless_forced(format!("no instance of {service} has the version {version}"))?;
        }
        self.add_abort(service, version, format!("{} has aborted it", self.by));
        Ok(())
    }

    fn readmit(
        &mut self,
        service: &str,
        version: &str,
        versions: &Versions,
        rollout: Option<&RolloutState>,
    ) -> Result<(), ChangeError> {
        let is_excluded = versions.excluded.contains_key(version);
        if !is_excluded && !versions.replaced.contains(version) {
            return refuse(format!(
                "the version {version} of {service} is not excluded: see `qmesh canary status`"
            ));
        }
        let line = self.before.policy.canary(service).filter(|it| it.version == version).cloned();
        // Under a split, the split decides.
        let restarts = is_excluded && (line.is_some() || self.before.policy.split(service).is_none());
        if let Some(rollout) = rollout.filter(|_| restarts) {
            if let Some(other) = versions.running() {
                return refuse(format!(
                    "the canary {} of {service} is running: abort or promote it first",
                    other.version()
                ));
            }
            self.add_rollout(service, line.as_ref().unwrap_or(&rollout.plan.canary), line.is_some());
            self.record_canaries();
        }
        self.add_readmission(service, version);
        Ok(())
    }

    fn steer(
        &mut self,
        service: &str,
        rollout: &RolloutState,
        action: RolloutAction,
    ) -> Result<(), ChangeError> {
        let version = rollout.version();
        self.check_not_aborted(service, version)?;
        let control = match (rollout.progress(), action) {
            (Progress::Step(_), _) if !rollout.is_current => {
                return refuse(format!("the canary {version} of {service} was withdrawn: start it again"));
            }
            (Progress::Step(step), RolloutAction::Pause) => Control::Paused(step),
            (Progress::Step(_), RolloutAction::Resume) => Control::Automatic,
            (Progress::Step(_), _) => {
                let instances = self.undrained_instances(service, version);
                let stable =
                    self.usable(&self.before, service).filter(|it| !self.before.is_standby(service, it));
                if let Some(why) = rollout.plan.canary.shortage(Share::ALL, instances, stable.count()) {
                    self.refuse_unless_forced(why)?;
                }
                Control::Promoted
            }
            (_, RolloutAction::Promote) => return Ok(()),
            _ => return refuse(format!("the canary {version} of {service} is already promoted")),
        };
        if control != rollout.plan.control {
            self.add_plan(service, Plan { control, ..rollout.plan.clone() });
        }
        Ok(())
    }
}

const fn refuse(why: String) -> Result<(), ChangeError> {
    Err(ChangeError::Refused(why))
}
