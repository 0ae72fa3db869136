//! Canaries: a version that gets a growing share of calls, until it is promoted or aborted.
//!
//! Callers draw the version of each call, and count first attempts by version (`counts.rs`). Every second they
//! report to a judge, one of the service's instances, which compares the versions (`trial.rs`,
//! `comparison.rs`). Its [`Verdict`]s spread with the policy. Verdicts are totally ordered, with an abort
//! last, so any number of judges converge. Without a judge, the share stays as it is.

mod comparison;
pub(crate) mod counts;
mod progress;
pub(crate) mod trial;

use std::collections::BTreeMap;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub(crate) use self::progress::Progress;
use self::{counts::Counter, trial::Trial};
use crate::{policy::model::Canary, report::policy::CanaryFigures};

/// The result of one step. Of two verdicts on a rollout, the greater one holds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Verdict {
    pub(crate) service: String,
    pub(crate) rollout: u64,
    pub(crate) progress: Progress,
    /// Empty for a command or a deadline.
    pub(crate) judge: String,
    /// The reason, without the figures.
    pub(crate) why: String,
    pub(crate) stable: CanaryFigures,
    pub(crate) canary: CanaryFigures,
}

/// The verdicts that hold, by service and rollout.
pub(crate) type Verdicts = BTreeMap<(String, u64), Verdict>;

/// A canary of the policy in force.
#[derive(Debug)]
pub(crate) struct Rollout {
    pub(crate) canary: Canary,
    /// The latest verdict.
    pub(crate) verdict: Mutex<Option<Verdict>>,
    /// This node's calls since its last report.
    pub(crate) counter: Counter,
    /// The evidence, if this node is or was a judge.
    pub(crate) trial: Mutex<Option<Trial>>,
}

impl Rollout {
    pub(crate) fn new(canary: &Canary, verdict: Option<Verdict>) -> Self {
        let (counter, trial) = Default::default();
        Self { canary: canary.clone(), verdict: Mutex::new(verdict), counter, trial }
    }

    pub(crate) fn progress(&self) -> Progress {
        self.verdict.lock().as_ref().map_or(Progress::Step(0), |verdict| verdict.progress)
    }
}
