//! The policy that a node obeys, with the state of its rules, and the decisions that it makes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tokio::time::Instant;

use crate::{
    call::{Caller, Failure, Reason, released::allowed_by},
    config::deadline_after,
    policy::{
        canary::{Progress, Rollout, Verdicts},
        document::{File, Revision},
        entry::Entries,
        hedger::Hedger,
        limiter::Limiter,
        model::{Fault, Limit, Policy, Scope},
        versions::{Exclusion, Versions},
    },
    report::policy::Drained,
    time::{clock_watch::STEP_MIN, duration::HumanDuration},
};

/// The policy that a node obeys. The default is the state before any policy.
#[derive(Debug, Default)]
pub(crate) struct InForce {
    pub(crate) number: u64,
    /// When the policy was applied. Drains do not change this.
    pub(crate) unix_ms: u64,
    pub(crate) undo_steps: usize,
    pub(crate) policy: Policy,
    pub(crate) drained: BTreeSet<Drained>,
    pub(crate) entries: Entries,
    /// The files that were applied without knowledge of `policy`, with their numbers. Their restrictions apply too.
    pub(crate) conflicts: Vec<(u64, Policy)>,
    /// By service.
    pub(crate) versions: BTreeMap<String, Versions>,
    /// The current canaries, by service.
    pub(crate) rollouts: BTreeMap<String, Arc<Rollout>>,
    /// By service and method.
    hedgers: BTreeMap<String, BTreeMap<String, Arc<Hedger>>>,
    /// One for each of the policy's limits.
    limiters: Vec<Arc<Limiter>>,
    /// One for each of the policy's faults.
    fault_ends: Vec<Instant>,
}

/// A caller, and the external client on whose behalf it calls, if any.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Callers<'a> {
    pub(crate) node: &'a Caller,
    pub(crate) guest: Option<&'a Caller>,
}

/// The access rule that denies a call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Denial {
    /// The line of a `[[deny]]`. `None` if no `[[allow]]` matches.
    line: Option<usize>,
    /// The number of the conflicting file that has the rule.
    conflict: Option<u64>,
    /// Whether the call is only reported.
    pub(crate) is_audited: bool,
}

/// A clock that is slightly behind counts from now, so a fault never outlasts its duration. If it was set back
/// further, the faults may have ended already, and must not start again.
const fn age_of_faults(applied_ms: u64, now_ms: u64) -> Duration {
    /// Twice the skew that an operator's clock may have.
    const SKEW_MAX_MS: u64 = 600_000;
    if applied_ms.saturating_sub(now_ms) > SKEW_MAX_MS {
        return Duration::MAX;
    }
    Duration::from_millis(now_ms.saturating_sub(applied_ms))
}

impl InForce {
    /// `now_ms` is the node's wall clock.
    pub(crate) fn new(
        number: u64,
        entries: &Entries,
        verdicts: &Verdicts,
        now_ms: u64,
    ) -> serde_json::Result<Self> {
        let mut files = entries.files();
        let first = files.next().map(|(_, file)| file);
        let Revision { unix_ms, mut policy } = first.map(File::current).transpose()?.unwrap_or_default();
        let conflicts = files.map(|(entry, file)| Ok((entry.number, file.current()?.policy)));
        let mut conflicts: Vec<_> = conflicts.collect::<serde_json::Result<_>>()?;
        conflicts.retain(|(_, other)| other.source != policy.source);
        conflicts.iter().for_each(|(_, other)| policy.tighten(other));
        let files: Vec<_> = [&policy].into_iter().chain(conflicts.iter().map(|(_, other)| other)).collect();
        let versions = Versions::of_all(entries, &files, verdicts, now_ms);
        let age = age_of_faults(unix_ms, now_ms);
        let now = Instant::now();
        let hedgers = policy.services.iter().filter_map(|(name, service)| {
            let methods = service.hedge.as_ref()?.value.iter();
            Some((name.clone(), methods.map(|method| (method.clone(), Arc::new(Hedger::new()))).collect()))
        });
        let rollouts = versions.iter().filter_map(|(service, versions)| {
            let current = versions.current()?;
            Some((service.clone(), Arc::new(Rollout::new(&current.plan.canary, current.verdict.clone()))))
        });
        Ok(Self {
            number,
            unix_ms,
            undo_steps: first.map_or(0, File::undo_steps),
            drained: entries.drained(),
            entries: entries.clone(),
            conflicts,
            rollouts: rollouts.collect(),
            versions,
            hedgers: hedgers.collect(),
            limiters: policy.limits.iter().map(|_| Arc::default()).collect(),
            fault_ends: policy
                .faults
                .iter()
                .map(|it| deadline_after(now, it.lasts.saturating_sub(age)))
                .collect(),
            policy,
        })
    }

    /// Takes over the state of unchanged rules: the evidence on canaries, the tokens, the latencies and the
    /// ends of faults.
    pub(crate) fn continuing(mut self, before: &Self) -> Self {
        for (service, rollout) in &mut self.rollouts {
            if let Some(earlier) = before.rollouts.get(service).filter(|it| it.canary == rollout.canary) {
                *earlier.verdict.lock() = rollout.verdict.lock().take();
                *rollout = Arc::clone(earlier);
            }
        }
        if (self.unix_ms, &self.policy.faults) == (before.unix_ms, &before.policy.faults) {
            for (end, earlier) in self.fault_ends.iter_mut().zip(&before.fault_ends) {
                *end = (*end).min(*earlier);
            }
        }
        for (limit, limiter) in self.policy.limits.iter().zip(&mut self.limiters) {
            let moved =
                |it: &Limit| Limit { scope: Scope { line: limit.scope.line, ..it.scope.clone() }, ..*it };
            if let Some(index) = before.policy.limits.iter().position(|earlier| moved(earlier) == *limit) {
                *limiter = Arc::clone(&before.limiters[index]);
            }
        }
        for (service, hedgers) in &mut self.hedgers {
            for (method, hedger) in hedgers {
                before.hedger(service, method).into_iter().for_each(|earlier| *hedger = Arc::clone(earlier));
            }
        }
        self
    }

    pub(crate) fn is_drained(&self, node: &str, service: &str) -> bool {
        self.drained.iter().any(|drained| drained.covers(node, service))
    }

    pub(crate) fn has_access_rules(&self) -> bool {
        !(self.policy.allow.is_empty() && self.policy.deny.is_empty() && self.conflicts.is_empty())
    }

    pub(crate) fn is_node_drained(&self, node: &str) -> bool {
        self.drained.contains(&Drained::node(node))
    }

    pub(crate) fn exclusion(&self, service: &str, version: &str) -> Option<&Exclusion> {
        self.versions.get(service)?.excluded.get(version)
    }

    /// Whether the version gets no calls, even if no other version runs.
    pub(crate) fn has_no_share(&self, service: &str, version: &str) -> bool {
        self.exclusion(service, version).is_some()
            || self.policy.split(service).and_then(|it| it.get(version)) == Some(&0)
    }

    /// Whether the version is a canary in one of its steps.
    pub(crate) fn is_on_trial(&self, service: &str, version: &str) -> bool {
        self.versions.get(service).and_then(Versions::running).is_some_and(|it| it.version() == version)
    }

    /// Whether the version is a canary that may not take over the calls of a stable version that is missing.
    pub(crate) fn is_capped(&self, service: &str, version: &str) -> bool {
        self.versions
            .get(service)
            .and_then(Versions::running)
            .is_some_and(|it| it.version() == version && it.plan.is_capped && it.plan.canary.forbids_fallback)
    }

    /// Whether the policy has to be derived again, because of the time.
    pub(crate) fn is_outdated(&self, now_ms: u64) -> bool {
        // A forward step of the clock brings the end of a fault closer.
        let age = Duration::from_millis(now_ms.saturating_sub(self.unix_ms));
        let ends_late = |(fault, end): (&Fault, Instant)| {
            (end - Instant::now()).saturating_sub(STEP_MIN) > fault.lasts.saturating_sub(age)
        };
        self.has_overdue_canary(now_ms) || self.faults().any(ends_late)
    }

    /// Whether the deadline of a running canary has passed.
    fn has_overdue_canary(&self, now_ms: u64) -> bool {
        self.versions.values().filter_map(|it| it.running()?.ends_ms()).any(|end| end <= now_ms)
    }

    /// The canary that has a share of its own. One that a command has started is an ordinary version once it is
    /// promoted, since there is no line whose removal would make it one.
    pub(crate) fn routed_canary(&self, service: &str) -> Option<&Arc<Rollout>> {
        let current = self.versions.get(service)?.current()?;
        let end = if current.plan.is_in_file { Progress::Aborted } else { Progress::Promoted };
        self.rollouts.get(service).filter(|_| current.progress() < end)
    }

    /// Whether the version gets only calls that no other version can take.
    pub(crate) fn is_standby(&self, service: &str, version: &str) -> bool {
        match (self.routed_canary(service), self.policy.split(service)) {
            (Some(rollout), _) if rollout.canary.version == version => false,
            (Some(rollout), _) if rollout.progress() == Progress::Promoted => true,
            (_, Some(split)) => !split.contains_key(version),
            _ => self.versions.get(service).is_some_and(|it| it.replaced.contains(version)),
        }
    }

    /// Whether the version owns keys only while no other version runs.
    pub(crate) fn is_second_choice(&self, service: &str, version: &str) -> bool {
        self.is_standby(service, version) || self.is_on_trial(service, version)
    }

    pub(crate) fn hedger(&self, service: &str, method: &str) -> Option<&Arc<Hedger>> {
        self.hedgers.get(service)?.get(method)
    }

    /// The faults that have not expired, with their ends.
    pub(crate) fn faults(&self) -> impl Iterator<Item = (&Fault, Instant)> {
        let all = self.policy.faults.iter().zip(self.fault_ends.iter().copied());
        all.filter(|(_, end)| Instant::now() < *end)
    }

    /// Returns the rule that denies a call to one caller. An enforced rule takes precedence.
    pub(crate) fn denial(&self, caller: &Caller, service: &str, method: &str) -> Option<Denial> {
        let conflicts = self.conflicts.iter().map(|(number, other)| (Some(*number), other));
        let denials = [(None, &self.policy)].into_iter().chain(conflicts).flat_map(|(conflict, policy)| {
            let Policy { audit, allow, deny, .. } = policy;
            let denied = deny.iter().filter(|rule| rule.scope.matches(caller, service, method));
            let denied = denied.map(move |rule| Denial {
                line: Some(rule.scope.line),
                conflict,
                is_audited: *audit || rule.audit,
            });
            let find =
                |service: &str, method: &str| allow.iter().find(|it| it.matches(caller, service, method));
            let is_allowed = allow.is_empty() || allowed_by(service, method, find).is_some();
            denied.chain((!is_allowed).then_some(Denial { line: None, conflict, is_audited: *audit }))
        });
        denials.min_by_key(|denial| denial.is_audited)
    }

    /// Like [`denial`](Self::denial), for both callers.
    pub(crate) fn any_denial(&self, callers: Callers<'_>, service: &str, method: &str) -> Option<Denial> {
        let denials = callers.each().filter_map(|caller| self.denial(caller, service, method));
        denials.min_by_key(|denial| denial.is_audited)
    }

    /// Whether each of these calls has to be audited or counted against a rate limit.
    pub(crate) fn checks_each_call(&self, callers: Callers<'_>, service: &str, method: &str) -> bool {
        self.any_denial(callers, service, method).is_some() || self.limit(callers, service, method).is_some()
    }

    pub(crate) fn limit_line(&self, callers: Callers<'_>, service: &str, method: &str) -> Option<usize> {
        self.limit(callers, service, method).map(|(limit, ..)| limit.scope.line)
    }

    /// Counts a call against its rate limit, if it has one. `instance` names the called node, if it is another.
    ///
    /// # Errors
    /// The limit is reached: *not executed*.
    pub(crate) fn take_token(
        &self,
        callers: Callers<'_>,
        service: &str,
        method: &str,
        instance: Option<&str>,
    ) -> Result<(), Failure> {
        let Some((limit, limiter, caller)) = self.limit(callers, service, method) else { return Ok(()) };
        limiter.take(limit, service, caller, instance).map_err(|wait| {
            let (line, human_wait) = (limit.scope.line, HumanDuration(wait));
            let detail =
                format!("{caller} exceeds the rate limit in line {line} of the policy; wait {human_wait}");
            Failure::not_executed(Reason::Overloaded, detail).with_retry_after(wait)
        })
    }

    /// Undoes [`take_token`](Self::take_token) for a call to another node.
    pub(crate) fn refund_token(&self, callers: Callers<'_>, service: &str, method: &str, instance: &str) {
        if let Some((_, limiter, caller)) = self.limit(callers, service, method) {
            limiter.refund(service, caller, Some(instance));
        }
    }

    /// The first limit that matches the external client, or else the first that matches the node. A gateway's
    /// clients therefore do not use up each other's tokens.
    fn limit<'a>(
        &self,
        callers: Callers<'a>,
        service: &str,
        method: &str,
    ) -> Option<(&Limit, &Limiter, &'a Caller)> {
        callers.each().find_map(|caller| {
            let mut limits = self.policy.limits.iter().zip(&self.limiters);
            let (limit, limiter) = limits.find(|(limit, _)| limit.scope.matches(caller, service, method))?;
            Some((limit, &**limiter, caller))
        })
    }
}

impl<'a> Callers<'a> {
    /// The external client first.
    pub(crate) fn each(self) -> impl Iterator<Item = &'a Caller> {
        self.guest.into_iter().chain([self.node])
    }
}

impl Denial {
    /// Whether a `[[deny]]` matches.
    pub(crate) const fn is_explicit(self) -> bool {
        self.line.is_some()
    }

    /// Names the rule.
    pub(crate) fn rule(self) -> String {
        let policy = self
            .conflict
            .map_or_else(|| "the policy".to_owned(), |it| format!("the conflicting policy {it}"));
        match self.line {
            Some(line) => format!("line {line} of {policy} denies it"),
            None => format!("no [[allow]] of {policy} matches"),
        }
    }
}
