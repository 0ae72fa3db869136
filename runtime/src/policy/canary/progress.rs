//! The progress of a rollout, and the share that follows from it.

use serde::{Deserialize, Serialize};

use crate::{
    policy::model::{Canary, Share},
    report::policy::CanaryState,
};

/// How far a rollout has come. A later state supersedes an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Progress {
    /// The index of the current step.
    Step(usize),
    Promoted,
    Aborted,
}

impl Progress {
    /// The canary's share of the calls. A rollout whose steps were shortened stays at the last one.
    pub(crate) fn share(self, canary: &Canary) -> Share {
        match self {
            Self::Step(step) => canary.steps.get(step).or_else(|| canary.steps.last()).copied(),
            Self::Promoted => Some(Share::ALL),
            Self::Aborted => None,
        }
        .unwrap_or(Share(0))
    }

    pub(crate) const fn state(self) -> CanaryState {
        match self {
            Self::Step(_) => CanaryState::Running,
            Self::Promoted => CanaryState::Promoted,
            Self::Aborted => CanaryState::Aborted,
        }
    }
}
