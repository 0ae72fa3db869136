//! A policy as nodes receive it. Each rule keeps its line in the file, by which errors and traces name it.
//!
//! Unknown fields are errors, so that a node never obeys a part of a newer policy. A field that is added later
//! must therefore be left out while it is unused.

use std::{collections::BTreeMap, fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    call::{
        Caller,
        pattern::{CallPattern, CallerPattern},
    },
    random::Random,
};

/// By default, an instance becomes a suspect after this many consecutive failures.
const FAILURES_IN_A_ROW: u32 = 5;
/// The default initial backoff between probes of an ejected instance.
const PROBE_BACKOFF_MIN: Duration = Duration::from_secs(1);
/// The default maximum backoff between probes of an ejected instance.
const PROBE_BACKOFF_MAX: Duration = Duration::from_secs(30);

/// A traffic policy. The default is empty, and changes nothing. With the feature `run`, `Policy::parse` reads
/// one from TOML.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    pub(crate) source: String,
    /// Whether all access rules only report the calls that they would deny.
    pub(crate) audit: bool,
    pub(crate) allow: Vec<Scope>,
    pub(crate) deny: Vec<Deny>,
    pub(crate) limits: Vec<Limit>,
    pub(crate) faults: Vec<Fault>,
    pub(crate) services: BTreeMap<String, ServicePolicy>,
}

/// The calls that a rule applies to.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Scope {
    pub(crate) line: usize,
    pub(crate) callers: Vec<CallerPattern>,
    pub(crate) calls: Vec<CallPattern>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Deny {
    pub(crate) scope: Scope,
    pub(crate) audit: bool,
}

/// A rate limit for each caller at each instance.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Limit {
    pub(crate) scope: Scope,
    /// The interval between calls at the permitted rate.
    pub(crate) every: Duration,
    pub(crate) burst: u32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Fault {
    pub(crate) scope: Scope,
    pub(crate) share: Share,
    pub(crate) delay: Duration,
    pub(crate) outcome: Option<FaultOutcome>,
    /// How long the fault lasts after the policy was applied.
    pub(crate) lasts: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FaultOutcome {
    NotExecuted,
    /// The call runs, and its reply is dropped.
    Unknown,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ServicePolicy {
    pub(crate) line: usize,
    pub(crate) defaults: Defaults,
    /// The defaults of single methods, which take precedence.
    pub(crate) methods: BTreeMap<String, Defaults>,
    pub(crate) hedge: Option<Setting<Vec<String>>>,
    /// The weights of instances, by node name.
    pub(crate) weights: Option<Setting<BTreeMap<String, u32>>>,
    /// The relative shares of versions.
    pub(crate) split: Option<Setting<BTreeMap<String, u32>>>,
    pub(crate) canary: Option<Setting<Canary>>,
    pub(crate) testers: Option<Setting<Vec<CallerPattern>>>,
    pub(crate) ejection: Option<Ejection>,
}

/// What applies to a call whose caller has not set it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Defaults {
    pub(crate) timeout: Option<Setting<Duration>>,
    pub(crate) retries: Option<Setting<u32>>,
}

/// A value, and its line in the file.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Setting<T> {
    pub(crate) line: usize,
    pub(crate) value: T,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Canary {
    pub(crate) version: String,
    pub(crate) steps: Vec<Share>,
    /// The minimum duration of a step.
    pub(crate) hold: Duration,
    /// A step passes when the canary is shown to fail fewer than this share of the calls that would succeed
    /// with the stable version.
    pub(crate) tolerance: Share,
    /// The canary is aborted unless it is promoted within this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) deadline: Option<Duration>,
    /// The share of the stable version's instances that the canary needs for all calls.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) capacity: Option<Share>,
    /// Whether the canary gets no calls while the stable version has no instance.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) forbids_fallback: bool,
    /// Identifies the rollout: the number of the change that started it.
    pub(crate) rollout: u64,
}

/// The settings of outlier ejection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Ejection {
    pub(crate) enabled: bool,
    /// An instance becomes a suspect after this many consecutive failures.
    pub(crate) failures_in_a_row: u32,
    /// The first backoff between probes of an ejected instance. It doubles up to `backoff_max`.
    pub(crate) backoff_min: Duration,
    pub(crate) backoff_max: Duration,
}

/// A fraction, in millionths.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Share(pub(crate) u32);

impl Policy {
    /// Whether each enforced `[[deny]]` of `earlier` is still here, and enforced.
    #[must_use]
    pub fn keeps_denials_of(&self, earlier: &Self) -> bool {
        let own = Vec::from_iter(self.enforced_denials());
        earlier.enforced_denials().all(|Scope { callers, calls, .. }| {
            own.iter().any(|it| {
                callers.iter().all(|caller| it.callers.contains(caller))
                    && calls.iter().all(|call| it.calls.contains(call))
            })
        })
    }

    fn enforced_denials(&self) -> impl Iterator<Item = &Scope> {
        self.deny.iter().filter(|rule| !self.audit && !rule.audit).map(|rule| &rule.scope)
    }

    /// The text of the file.
    #[must_use]
    pub fn source(&self) -> &str {
        &self.source
    }

    /// Whether a canary or a split sets the share of this version.
    pub(crate) fn sets_share(&self, service: &str, version: &str) -> bool {
        self.canary(service).is_some_and(|it| it.version == version)
            || self.split(service).is_some_and(|it| it.contains_key(version))
    }

    /// Adds the limits and splits of a conflicting file. Of two limits for the same calls, the stricter one holds. A
    /// version that one of two splits leaves out stays out, unless they have no version in common.
    pub(crate) fn tighten(&mut self, other: &Self) {
        for limit in &other.limits {
            match self
                .limits
                .iter_mut()
                .find(|it| Scope { line: it.scope.line, ..limit.scope.clone() } == it.scope)
            {
                Some(own) => {
                    (own.every, own.burst) = (own.every.max(limit.every), own.burst.min(limit.burst))
                }
                None => self.limits.push(limit.clone()),
            }
        }
        for (service, theirs) in
            other.services.iter().filter_map(|(name, it)| Some((name, it.split.as_ref()?)))
        {
            let own = &mut self
                .services
                .entry(service.clone())
                .or_default()
                .split
                .get_or_insert_with(|| theirs.clone())
                .value;
            let is_shared = |version: &String| theirs.value.get(version).is_some_and(|share| *share > 0);
            if own.iter().any(|(version, share)| *share > 0 && is_shared(version)) {
                own.iter_mut().filter(|(version, _)| !is_shared(version)).for_each(|(_, share)| *share = 0);
            }
        }
    }

    pub(crate) fn canary(&self, service: &str) -> Option<&Canary> {
        Some(&self.services.get(service)?.canary.as_ref()?.value)
    }

    pub(crate) fn split(&self, service: &str) -> Option<&BTreeMap<String, u32>> {
        Some(&self.services.get(service)?.split.as_ref()?.value)
    }

    /// The canaries, with the names of their services.
    pub(crate) fn canaries(&self) -> impl Iterator<Item = (&String, &Canary)> {
        self.services.iter().filter_map(|(name, service)| Some((name, &service.canary.as_ref()?.value)))
    }
}

impl Canary {
    /// Says why the canary's `instances` are too few for this share of the calls, if they are.
    pub(crate) fn shortage(&self, share: Share, instances: usize, stable: usize) -> Option<String> {
        let part = u128::from(share.0) * u128::from(self.capacity.map_or(0, |it| it.0));
        let needed = (stable as u128 * part).div_ceil(u128::from(Share::ALL.0).pow(2)).max(1);
        (needed > instances as u128).then(|| {
            format!(
                "the canary has too few instances for {share} of the calls: it has {instances} and needs {needed}, beside \
                 {stable} of the stable version; start more, or lower `capacity`"
            )
        })
    }
}

impl Scope {
    pub(crate) fn has_call(&self, service: &str, method: &str) -> bool {
        self.calls.iter().any(|calls| calls.matches(service, method))
    }

    pub(crate) fn matches(&self, caller: &Caller, service: &str, method: &str) -> bool {
        self.has_call(service, method) && self.callers.iter().any(|callers| callers.matches(caller))
    }
}

impl Ejection {
    pub(crate) const DEFAULT: Self = Self {
        enabled: true,
        failures_in_a_row: FAILURES_IN_A_ROW,
        backoff_min: PROBE_BACKOFF_MIN,
        backoff_max: PROBE_BACKOFF_MAX,
    };
}

impl Share {
    pub(crate) const ALL: Self = Self(1_000_000);

    /// Returns `true` with this probability.
    pub(crate) fn draw(self, random: &Random) -> bool {
        random.below(Self::ALL.0 as usize) < self.0 as usize
    }

    pub(crate) fn fraction(self) -> f64 {
        f64::from(self.0) / f64::from(Self::ALL.0)
    }

    pub(crate) fn percent(self) -> f64 {
        f64::from(self.0) / f64::from(Self::ALL.0 / 100)
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}%", self.percent())
    }
}
