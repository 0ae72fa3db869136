//! The entries that make up a policy, and how they merge. Pure.
//!
//! Each entry is a register of its own, which needs one right. Changes of different entries therefore never
//! overwrite each other, and a node can verify each without its history.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use qmesh_transport::Right;
use serde::{Deserialize, Serialize};

use crate::{
    policy::{
        document::{File, FileId},
        model::Canary,
    },
    report::policy::Drained,
};

/// The author of what the root CA signs.
pub(crate) const ROOT: &str = "the root CA";
/// Number of ended drains that a policy remembers. A node that returns after more may bring an old drain back.
const UNDRAINS_MAX: usize = 128;
/// Number of promoted rollouts, and of others, that a policy remembers for each service.
/// Aborts are remembered without a limit.
pub(crate) const ROLLOUTS_MAX: usize = 8;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Entry {
    /// The time in milliseconds, but above the number of every entry that the author knew.
    pub(crate) number: u64,
    pub(crate) by: String,
    pub(crate) value: Value,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
pub(crate) enum Value {
    File(File),
    Drain(Drained),
    Undrain(Drained),
    Rollout {
        service: String,
        plan: Plan,
    },
    Abort {
        service: String,
        version: String,
        why: String,
    },
    /// Ends the effect of the version's aborts and rollouts up to the number `through`. An abort that the author
    /// did not know remains.
    Readmit {
        service: String,
        version: String,
        through: u64,
    },
}

/// One rollout. It outlives its line in the file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Plan {
    pub(crate) canary: Canary,
    /// Whether the rollout runs only while the file has its line.
    pub(crate) is_in_file: bool,
    /// The other versions that ran at the start. A promotion puts them on standby.
    pub(crate) replaces: BTreeSet<String>,
    /// Whether there was a stable version to protect. If not, the canary takes all calls while it is alone, even
    /// if it forbids a fallback.
    pub(crate) is_capped: bool,
    pub(crate) control: Control,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Control {
    Automatic,
    /// At the step with this index.
    Paused(usize),
    /// Its deadline had passed when it was replaced or changed.
    Expired,
    /// It had all calls when it was replaced.
    Completed,
    Promoted,
}

/// What an entry is about. One entry holds for each.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject<'a> {
    File(FileId),
    Drain(&'a Drained),
    Rollout(&'a str, &'a str, u64),
    Abort(&'a str, &'a str),
    Readmit(&'a str, &'a str),
}

/// The entries that hold, newest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct Entries(Vec<Arc<Entry>>);

impl Entries {
    /// Merges entries. Of two with the same number, the first holds.
    pub(crate) fn merge<'a>(all: impl IntoIterator<Item = &'a Arc<Entry>>) -> Self {
        Self::merge_list(all.into_iter().collect())
    }

    fn merge_list(mut all: Vec<&Arc<Entry>>) -> Self {
        // A pause on one side of a partition does not take back the end of a rollout on the other.
        let end = |it: &Entry| it.plan().map(|plan| plan.control).filter(|it| *it >= Control::Expired);
        all.sort_by_key(|it| Reverse((end(it), it.number)));
        let mut subjects = BTreeSet::new();
        all.retain(|it| subjects.insert(it.value.subject()));
        all.sort_by_key(|it| Reverse((it.number, it.file().map(|file| file.id))));
        let files: Vec<_> = all.iter().filter_map(|it| it.file()).collect();
        let (mut undrains, mut rollouts) = (0..UNDRAINS_MAX, BTreeMap::new());
        all.retain(|it| match &it.value {
            Value::File(file) => !files.iter().any(|other| other.replaces(file)),
            Value::Undrain(_) => undrains.next().is_some(),
            Value::Rollout { service, plan } => rollouts
                .entry((service, plan.control >= Control::Completed))
                .or_insert(0..ROLLOUTS_MAX)
                .next()
                .is_some(),
            _ => true,
        });
        Self(all.into_iter().cloned().collect())
    }

    /// Adds the entries of `others` about which these say nothing. Their files replace none of these, and their
    /// readmissions count only if they `may_widen`.
    pub(crate) fn or(&self, others: &Self, may_widen: bool) -> Self {
        let subjects: BTreeSet<_> = self.iter().map(|it| it.value.subject()).collect();
        let others = others.iter().filter(|it| !subjects.contains(&it.value.subject()));
        let others = others.filter(|it| may_widen || !matches!(it.value, Value::Readmit { .. }));
        Self(self.iter().chain(others).cloned().collect())
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<Entry>> + Clone {
        self.0.iter()
    }

    /// The entries that are not in `earlier`.
    pub(crate) fn since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = &'a Arc<Entry>> {
        let known: BTreeSet<_> = earlier.iter().map(|it| (it.number, it.value.subject())).collect();
        self.iter().filter(move |it| !known.contains(&(it.number, it.value.subject())))
    }

    /// The highest number.
    pub(crate) fn latest(&self) -> u64 {
        self.iter().map(|it| it.number).max().unwrap_or_default()
    }

    /// The file in force, and then those that conflict with it.
    pub(crate) fn files(&self) -> impl Iterator<Item = (&Entry, &File)> {
        self.iter().filter_map(|it| Some((&**it, it.file()?)))
    }

    pub(crate) fn drained(&self) -> BTreeSet<Drained> {
        self.iter()
            .filter_map(|it| if let Value::Drain(it) = &it.value { Some(it.clone()) } else { None })
            .collect()
    }

    /// The rollouts whose verdicts matter, with their services.
    pub(crate) fn rollouts(&self) -> BTreeSet<(String, u64)> {
        let planned =
            self.iter().filter_map(|it| Some((it.value.service()?.to_owned(), it.plan()?.canary.rollout)));
        planned.chain(self.files().flat_map(|(_, file)| file.rollouts())).collect()
    }
}

impl Entry {
    pub(crate) const fn file(&self) -> Option<&File> {
        if let Value::File(file) = &self.value { Some(file) } else { None }
    }

    pub(crate) const fn plan(&self) -> Option<&Plan> {
        if let Value::Rollout { plan, .. } = &self.value { Some(plan) } else { None }
    }

    /// Whether the entry refers to no later one, which it could otherwise override in advance.
    pub(crate) const fn is_causal(&self) -> bool {
        match &self.value {
            Value::File(file) => file.id.0 == self.number && file.floor < self.number,
            Value::Rollout { plan, .. } => plan.canary.rollout <= self.number,
            Value::Readmit { through, .. } => *through < self.number,
            _ => true,
        }
    }
}

impl Value {
    /// The service whose versions this is about.
    pub(crate) fn service(&self) -> Option<&str> {
        match self {
            Self::Rollout { service, .. } | Self::Abort { service, .. } | Self::Readmit { service, .. } => {
                Some(service)
            }
            _ => None,
        }
    }

    /// The right that its author needs.
    pub(crate) fn right(&self) -> Right {
        match (self, self.service()) {
            (_, Some(service)) => Right::Rollout(service.to_owned()),
            (Self::File(_), _) => Right::Policy,
            _ => Right::Drain,
        }
    }

    fn subject(&self) -> Subject<'_> {
        match self {
            Self::File(file) => Subject::File(file.id),
            Self::Drain(drained) | Self::Undrain(drained) => Subject::Drain(drained),
            Self::Rollout { service, plan } => {
                Subject::Rollout(service, &plan.canary.version, plan.canary.rollout)
            }
            Self::Abort { service, version, .. } => Subject::Abort(service, version),
            Self::Readmit { service, version, .. } => Subject::Readmit(service, version),
        }
    }
}

/// Says what the author did.
impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.value {
            Value::File(_) => f.write_str("changed the file"),
            Value::Drain(drained) => write!(f, "drained {drained}"),
            Value::Undrain(drained) => write!(f, "undrained {drained}"),
            Value::Rollout { service, plan } => {
                let verb = match plan.control {
                    Control::Automatic if plan.canary.rollout == self.number => "started",
                    Control::Automatic => "resumed or changed",
                    Control::Paused(_) => "paused",
                    Control::Expired | Control::Completed => "recorded the end of",
                    Control::Promoted => "promoted",
                };
                write!(f, "{verb} the canary {} of {service}", plan.canary.version)
            }
            Value::Abort { service, version, .. } => write!(f, "excluded the version {version} of {service}"),
            Value::Readmit { service, version, .. } => {
                write!(f, "readmitted the version {version} of {service}")
            }
        }
    }
}
