//! The state of the traffic policy: on one node, and in the whole mesh.

use std::{collections::BTreeMap, fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{report::rates::HumanShare, time::duration::HumanDuration};

/// The policy of a mesh, and which nodes obey it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PolicyStatus {
    /// The number of the newest policy that any node has, or 0 if there is none. It increases with each change.
    pub number: u64,
    /// The file of the policy that the connected node obeys.
    pub source: String,
    /// When that file was applied, as Unix time in milliseconds.
    pub unix_ms: u64,
    /// How many earlier policies can be restored.
    pub undo_steps: usize,
    /// The lines of the injected faults that have not expired, with their remaining milliseconds.
    pub faults: BTreeMap<String, u64>,
    /// What is drained.
    pub drained: Vec<Drained>,
    /// The work that drained instances still have.
    pub busy: Vec<DrainedLoad>,
    /// By drained node, the files in its folder that record a store. They outlast the store's service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub store_records: BTreeMap<String, Vec<String>>,
    /// By service, the nodes that can take its balanced calls. An unfinished canary is not among them.
    pub in_use: BTreeMap<String, Vec<String>>,
    /// The canaries, by service.
    pub canaries: Vec<CanaryStatus>,
    /// The nodes that obey the newest policy.
    pub in_force: Vec<String>,
    /// The nodes whose version of qmesh is too old to read it, with the reason.
    pub too_old: BTreeMap<String, String>,
    /// The other live nodes that do not obey it or cannot store it, with the reason.
    pub lagging: BTreeMap<String, String>,
    /// The dead nodes. They get the policy when they return.
    pub absent: Vec<String>,
    /// The change that has put the file in force.
    pub applied: Option<ChangeRecord>,
    /// The latest changes that still hold, newest first. The event `policy_changed` records all changes.
    #[serde(default)]
    pub changes: Vec<ChangeRecord>,
    /// The files that were applied concurrently with the one in force. Their access rules, limits and splits apply too.
    #[serde(default)]
    pub conflicts: Vec<ConflictingFile>,
    /// The versions that get no calls.
    #[serde(default)]
    pub excluded: Vec<ExcludedVersion>,
}

/// Who has changed what.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChangeRecord {
    /// The time of the change, as Unix time in milliseconds.
    pub number: u64,
    /// The signer: `the root CA`, or an operator such as `client/ci`.
    pub by: String,
    /// What the signer did.
    pub what: String,
}

/// A file whose author had not seen the file in force, nor the other way round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConflictingFile {
    /// The number by which a change [replaces](crate::policy::ChangeRequest::replaces) it.
    pub number: u64,
    /// Its signer.
    pub by: String,
    /// Its text.
    pub source: String,
}

/// A version that was aborted, or whose canary was removed before its promotion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExcludedVersion {
    /// The service.
    pub service: String,
    /// The version.
    pub version: String,
    /// Why it gets no calls.
    pub why: String,
    /// The nodes that still serve it.
    pub instances: Vec<String>,
}

/// A node, or one service on it, that is taken out of use.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Drained {
    /// The node's name.
    pub node: String,
    /// The service, or `None` for all services of the node.
    pub service: Option<String>,
}

/// The work that a drained instance still has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DrainedLoad {
    /// The instance's node.
    pub node: String,
    /// The instance's service.
    pub service: String,
    /// Queued and running calls.
    pub calls: usize,
    /// Open streams from other nodes.
    pub streams: usize,
    /// Active entities.
    pub entities: usize,
    /// What the service has yet to [hand over](crate::Server::hands_over).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hand_over: Option<String>,
}

/// The state of a canary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CanaryState {
    /// The canary is in one of its steps.
    Running,
    /// The step's time is over, but evidence or instances are missing; or the rollout is paused.
    Waiting,
    /// The canary has passed all steps, and gets all calls.
    Promoted,
    /// The canary was worse than the stable version, and gets no calls.
    Aborted,
}

/// A canary, and how it compares with the stable version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CanaryStatus {
    /// The service.
    pub service: String,
    /// The canary's version.
    pub version: String,
    /// The nodes that serve this version.
    pub instances: Vec<String>,
    /// Whether the rollout has ended, and how.
    pub state: CanaryState,
    /// Whether an operator holds the canary at its step.
    #[serde(default)]
    pub is_paused: bool,
    /// When the canary is aborted unless it is promoted, as Unix time in milliseconds.
    pub deadline_unix_ms: Option<u64>,
    /// The canary's share of the calls now.
    pub percent: f64,
    /// Its share in each step.
    pub steps: Vec<f64>,
    /// The node that compares the versions, or did until the end. Without one, the figures are unknown.
    pub judge: Option<String>,
    /// What the rollout is waiting for, or why it has ended.
    pub why: String,
    /// The stable version's figures in the current or last step.
    pub stable: CanaryFigures,
    /// The canary's figures over the same time.
    pub canary: CanaryFigures,
    /// The judge's most recent intervals, oldest first.
    pub samples: Vec<CanarySample>,
}

/// Both versions in one interval of at least a second.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CanarySample {
    /// The end of the interval, as Unix time in milliseconds.
    pub unix_ms: u64,
    /// The stable version.
    pub stable: CanaryFigures,
    /// The canary.
    pub canary: CanaryFigures,
}

/// The first attempts at one version, as their callers saw them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CanaryFigures {
    /// All attempts.
    pub calls: u64,
    /// Failures, server faults, and calls that avoided an ejected canary.
    pub failures: u64,
    /// The service's other errors, and calls that their caller abandoned.
    pub service_errors: u64,
    /// The median latency, without the network's round trip.
    pub p50_us: Option<u64>,
    /// The p99 of that latency.
    pub p99_us: Option<u64>,
}

/// Which policy a node has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodePolicy {
    /// The number of the root CA's newest text. Only 0.1.4 needs it; remove it with 0.1.6.
    #[serde(default)]
    pub(crate) number: u64,
    /// The digest of that text.
    pub(crate) digest: u64,
    /// The number and the id of the node's set of texts.
    pub(crate) texts: (u64, u64),
    /// The authors of the conflicting files, by number.
    #[serde(default)]
    pub(crate) conflicts: Vec<(u64, String)>,
    /// The services without an instance in use, with the reason.
    #[serde(default)]
    pub(crate) unused: BTreeMap<String, String>,
    /// The services whose split names no version that runs.
    #[serde(default)]
    pub(crate) unmatched_splits: Vec<String>,
    /// Why the node obeys an older policy instead.
    pub(crate) unreadable: Option<String>,
    /// Why the node will not have the policy after a restart, or has lost it in one.
    pub(crate) unstored: Option<String>,
    /// The lines of the faults that the node injects.
    pub(crate) faults: Vec<usize>,
    /// The canaries that are aborted, withdrawn or waiting: their state and a description, by service.
    pub(crate) canaries: BTreeMap<String, (CanaryState, String)>,
}

/// One node's part of a [`PolicyStatus`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct NodeStatus {
    pub(crate) policy: NodePolicy,
    pub(crate) busy: Vec<DrainedLoad>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) store_records: Vec<String>,
    /// The canaries for which this node has evidence.
    pub(crate) judged: Vec<CanaryStatus>,
}

impl PolicyStatus {
    /// Whether fewer than half of the nodes, with the dead ones, could be reached. The others may be on the other side
    /// of a partition.
    #[must_use]
    pub fn is_minority(&self) -> bool {
        self.in_force.len() + self.too_old.len() < self.lagging.len() + self.absent.len()
    }
}

impl fmt::Display for ExcludedVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the version {} of {} gets no calls, since {}", self.version, self.service, self.why)
    }
}

impl Drained {
    /// All services of a node.
    #[must_use]
    pub fn node(node: &str) -> Self {
        Self { node: node.to_owned(), service: None }
    }

    /// One service on a node.
    #[must_use]
    pub fn service(node: &str, service: &str) -> Self {
        Self { node: node.to_owned(), service: Some(service.to_owned()) }
    }

    /// Whether this includes the instance of `service` on `node`.
    #[must_use]
    pub fn covers(&self, node: &str, service: &str) -> bool {
        self.node == node && self.service.as_ref().is_none_or(|drained| drained == service)
    }
}

impl NodePolicy {
    /// The policy's number.
    pub(crate) const fn latest(&self) -> u64 {
        self.texts.0
    }

    /// The newest of the nodes' policies.
    pub(crate) fn newest<'a>(all: impl Iterator<Item = &'a Self>) -> Self {
        all.max_by_key(|it| (it.latest(), it.digest, it.texts)).cloned().unwrap_or_default()
    }

    /// Says why the node does not follow the `newest` policy of the mesh, if it does not.
    pub(crate) fn problem(&self, newest: &Self) -> Option<String> {
        match self {
            _ if self.latest() == 0 && newest.latest() > 0 => Some("it has no policy".to_owned()),
            _ if self.latest() < newest.latest() => {
                Some(format!("it has the older policy {}", self.latest()))
            }
            _ if self.digest != newest.digest || self.texts != newest.texts => {
                Some("it has another policy with the same number".to_owned())
            }
            Self { unreadable: Some(why), .. } => {
                Some(format!("it cannot read this policy, and keeps the last one that it could: {why}"))
            }
            _ => self.unstored.clone(),
        }
    }
}

impl fmt::Display for Drained {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.service {
            Some(service) => write!(f, "{service} on {}", self.node),
            None => f.write_str(&self.node),
        }
    }
}

impl fmt::Display for CanaryState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Running => "running",
            Self::Waiting => "waiting",
            Self::Promoted => "promoted",
            Self::Aborted => "aborted",
        })
    }
}

/// Formats the figures as `200 calls, 5.0% failed (1.0% by a mesh or server fault), p50 2ms, p99 9ms`.
impl fmt::Display for CanaryFigures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let share = |count| HumanShare(count as f64 / self.calls.max(1) as f64);
        let failed = self.failures.saturating_add(self.service_errors);
        write!(f, "{} calls, {} failed", self.calls, share(failed))?;
        if failed > 0 {
            write!(f, " ({} by a mesh or server fault)", share(self.failures))?;
        }
        let Some((p50, p99)) = self.p50_us.zip(self.p99_us) else { return Ok(()) };
        let [p50, p99] = [p50, p99].map(|us| HumanDuration(Duration::from_micros(us)));
        write!(f, ", p50 {p50}, p99 {p99}")
    }
}
