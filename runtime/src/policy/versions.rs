//! Derives from a service's rollouts, aborts and verdicts which of its versions get calls. Pure.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    policy::{
        canary::{Progress, Verdict, Verdicts},
        entry::{Control, Entries, Entry, Plan, ROOT, Value},
        model::{Canary, Policy},
    },
    report::policy::CanaryFigures,
    time::duration::{HumanDuration, millis},
};

/// The versions of one service. A version that is not named here gets its ordinary share.
#[derive(Clone, Debug, Default)]
pub(crate) struct Versions {
    /// Newest first.
    pub(crate) rollouts: Vec<RolloutState>,
    /// The versions that get no calls.
    pub(crate) excluded: BTreeMap<String, Exclusion>,
    /// Those of them that an entry aborts.
    pub(crate) recorded_aborts: BTreeSet<String>,
    /// The versions that a promotion has replaced. They get only calls that no other version can take.
    pub(crate) replaced: BTreeSet<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct RolloutState {
    pub(crate) plan: Plan,
    /// Who has last changed the plan.
    pub(crate) by: String,
    /// Whether this is the service's canary. At most one is.
    pub(crate) is_current: bool,
    /// The judge's verdict, or the command or deadline that overrides it.
    pub(crate) verdict: Option<Verdict>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Exclusion {
    /// With the reason. Only a readmission ends it.
    Aborted(String),
    /// Its canary was removed before its promotion. A new canary or a split ends it too.
    Withdrawn,
}

/// Everything that decides about the versions of a service.
struct Facts<'a> {
    service: &'a str,
    entries: &'a [&'a Entry],
    split: Option<&'a BTreeMap<String, u32>>,
    /// The service's canary in the file in force, and in each file that conflicts with it.
    lines: Vec<Option<&'a Canary>>,
    verdicts: &'a Verdicts,
    now_ms: u64,
}

impl Versions {
    /// By service. `files` has the file in force, and then those that conflict with it.
    pub(crate) fn of_all(
        entries: &Entries,
        files: &[&Policy],
        verdicts: &Verdicts,
        now_ms: u64,
    ) -> BTreeMap<String, Self> {
        let with_lines = files.iter().flat_map(|file| file.canaries());
        let mut services: BTreeMap<&str, Vec<&Entry>> =
            with_lines.map(|(service, _)| (&**service, Vec::new())).collect();
        for (service, entry) in entries.iter().filter_map(|it| Some((it.value.service()?, it))) {
            services.entry(service).or_default().push(entry);
        }
        let all = services.iter().map(|(service, entries)| {
            let lines = files.iter().map(|file| file.canary(service)).collect();
            let split = files.first().and_then(|file| file.split(service));
            ((*service).to_owned(), Self::of(&Facts { service, entries, split, lines, verdicts, now_ms }))
        });
        all.collect()
    }

    fn of(facts: &Facts<'_>) -> Self {
        let mut versions = Self { rollouts: facts.rollouts(), ..Self::default() };
        let aborted = versions.rollouts.iter().filter_map(|it| {
            let verdict = it.verdict.as_ref().filter(|verdict| verdict.progress == Progress::Aborted)?;
            Some((&it.plan.canary.version, &verdict.why))
        });
        versions.recorded_aborts = facts.aborts().map(|(version, _)| version.clone()).collect();
        let aborted = facts.aborts().chain(aborted);
        versions.excluded =
            aborted.map(|(version, why)| (version.clone(), Exclusion::Aborted(why.clone()))).collect();
        let (split, mut later) = (facts.split, BTreeSet::new());
        for rollout in &mut versions.rollouts {
            let Canary { version, rollout: id, .. } = rollout.plan.canary.clone();
            let is_latest = later.insert(version.clone());
            if let Some(Exclusion::Aborted(why)) = versions.excluded.get(&version) {
                rollout.overrule(facts.service, Progress::Aborted, why);
            } else if rollout.progress() == Progress::Promoted {
                let is_replaced =
                    |it: &&String| split.is_none() && !later.contains(*it) && facts.readmitted(it) < id;
                versions.replaced.extend(rollout.plan.replaces.iter().filter(is_replaced).cloned());
            } else if is_latest && !rollout.is_current && !split.is_some_and(|it| it.contains_key(&version)) {
                versions.excluded.insert(version, Exclusion::Withdrawn);
            }
        }
        versions
    }

    pub(crate) fn current(&self) -> Option<&RolloutState> {
        self.rollouts.iter().find(|it| it.is_current)
    }

    pub(crate) fn latest_of(&self, version: &str) -> Option<&RolloutState> {
        self.rollouts.iter().find(|it| it.version() == version)
    }

    /// The canary, if it is in one of its steps.
    pub(crate) fn running(&self) -> Option<&RolloutState> {
        self.current().filter(|it| it.progress() < Progress::Promoted)
    }
}

impl Exclusion {
    pub(crate) fn why(&self) -> &str {
        match self {
            Self::Aborted(why) => why,
            Self::Withdrawn => "its canary was removed before its promotion",
        }
    }
}

impl Facts<'_> {
    fn rollouts(&self) -> Vec<RolloutState> {
        let mut plans: Vec<_> =
            self.entries.iter().filter_map(|it| Some((it.plan()?.clone(), &*it.by))).collect();
        // A file that 0.1.2 has stored comes without plans.
        for line in self.lines.iter().flatten() {
            if !plans
                .iter()
                .any(|(it, _)| it.canary.version == line.version && it.canary.rollout >= line.rollout)
            {
                let (canary, replaces, control) = (Canary::clone(line), BTreeSet::new(), Control::Automatic);
                plans.push((Plan { canary, is_in_file: true, replaces, is_capped: false, control }, ROOT));
            }
        }
        plans.sort_by_key(|(plan, _)| std::cmp::Reverse(plan.canary.rollout));
        let current = self.current(&plans);
        let all = plans
            .into_iter()
            .enumerate()
            .map(|(index, (plan, by))| self.state(plan, by, current == Some(index)));
        all.filter(|it| it.is_current || self.readmitted(it.version()) < it.plan.canary.rollout).collect()
    }

    /// The position of the canary: the latest rollout if a command has started it, or else that of the file's line,
    /// unless a command has started a later one. A split ends the former, and a conflict about the line the latter.
    fn current(&self, plans: &[(Plan, &str)]) -> Option<usize> {
        let (latest, _) = plans.first()?;
        if !latest.is_in_file {
            let is_readmitted = self.readmitted(&latest.canary.version) >= latest.canary.rollout;
            return (self.split.is_none() && !is_readmitted).then_some(0);
        }
        let has_line = |plan: &Plan| {
            let is_its =
                |line: &Option<&Canary>| line.is_some_and(|line| line.version == plan.canary.version);
            self.lines.iter().all(is_its)
        };
        plans.iter().take_while(|(plan, _)| plan.is_in_file).position(|(plan, _)| has_line(plan))
    }

    fn state(&self, mut plan: Plan, by: &str, is_current: bool) -> RolloutState {
        let id = plan.canary.rollout;
        if let Some(Some(line)) = self.lines.first().filter(|_| is_current && plan.is_in_file) {
            plan.canary = Canary { rollout: id, ..Canary::clone(line) };
        }
        let verdict = self.verdicts.get(&(self.service.to_owned(), id)).cloned();
        let mut state = RolloutState { plan, by: by.to_owned(), is_current, verdict };
        let Progress::Step(step) = state.progress() else { return state };
        match (state.plan.control, state.plan.canary.deadline) {
            (Control::Promoted, _) => {
                state.overrule(self.service, Progress::Promoted, &format!("{by} has promoted it"))
            }
            (Control::Completed, _) => state.overrule(self.service, Progress::Promoted, "it had all calls"),
            (Control::Expired, _) => {
                state.overrule(self.service, Progress::Aborted, "it was not promoted within its deadline")
            }
            // This is no verdict that spreads, since a node that has missed the promotion would abort the version.
            (_, Some(deadline)) if is_current && state.ends_ms() <= Some(self.now_ms) => {
                let why = format!("it was not promoted within its deadline of {}", HumanDuration(deadline));
                state.overrule(self.service, Progress::Aborted, &why);
            }
            (Control::Paused(at), _) if at < step => {
                state.overrule(self.service, Progress::Step(at), "it is paused")
            }
            _ => {}
        }
        state
    }

    /// The number up to which the version's aborts and rollouts no longer count.
    fn readmitted(&self, wanted: &str) -> u64 {
        let through = self.entries.iter().find_map(|entry| match &entry.value {
            Value::Readmit { version, through, .. } if version == wanted => Some(*through),
            _ => None,
        });
        through.unwrap_or_default()
    }

    /// The versions that an entry aborts, with the reason.
    fn aborts(&self) -> impl Iterator<Item = (&String, &String)> {
        self.entries.iter().filter_map(|entry| match &entry.value {
            Value::Abort { version, why, .. } if self.readmitted(version) < entry.number => {
                Some((version, why))
            }
            _ => None,
        })
    }
}

impl RolloutState {
    pub(crate) fn version(&self) -> &str {
        &self.plan.canary.version
    }

    pub(crate) fn progress(&self) -> Progress {
        self.verdict.as_ref().map_or(Progress::Step(0), |verdict| verdict.progress)
    }

    pub(crate) const fn is_paused(&self) -> bool {
        matches!(self.plan.control, Control::Paused(_))
    }

    /// The time of the deadline. The id of a rollout is the time of its start.
    pub(crate) fn ends_ms(&self) -> Option<u64> {
        Some(self.plan.canary.rollout.saturating_add(millis(self.plan.canary.deadline?)))
    }

    fn overrule(&mut self, service: &str, progress: Progress, why: &str) {
        if self.progress() != progress {
            let (service, rollout, why) = (service.to_owned(), self.plan.canary.rollout, why.to_owned());
            let [stable, canary] = [CanaryFigures::default(); 2];
            self.verdict =
                Some(Verdict { service, rollout, progress, judge: String::new(), why, stable, canary });
        }
    }
}
