//! The query for a node's part of the history, and that part. Steps are encoded as arrays, to keep it small.

use serde::{Deserialize, Serialize};

use super::{BusyKey, HistoryRequest, Mark, SLOT_MS, SLOTS};
use crate::time::duration::millis;

/// The query for a node's history. All times in the response are by the clock of the sender.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HistoryQuery {
    #[serde(default)]
    pub(crate) service: Option<String>,
    pub(crate) now_unix_ms: u64,
    /// The start of step 0.
    pub(crate) from_unix_ms: u64,
    pub(crate) step_ms: u64,
}

/// A node's part of the history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeHistory {
    pub(crate) calls: Vec<CallSeries>,
    pub(crate) backlogs: Vec<BacklogSeries>,
    pub(crate) keys: Vec<BusyKey>,
    pub(crate) marks: Vec<NodeMark>,
    /// The node's `Config::slow_call`.
    pub(crate) slow_us: u64,
}

/// Whether the node made the calls or served them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Side {
    Called,
    Served,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CallSeries {
    pub(crate) side: Side,
    pub(crate) service: String,
    /// Empty for the sum of all methods.
    pub(crate) method: String,
    pub(crate) steps: Vec<CallCounts>,
}

/// The calls of one step. The latencies are 0 without a sample.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "[u64; 6]", into = "[u64; 6]")]
pub(crate) struct CallCounts {
    pub(crate) step: u64,
    pub(crate) calls: u64,
    pub(crate) failed: u64,
    /// The attempts that a service did not start. They count neither as `calls` nor as `failed`.
    pub(crate) refused: u64,
    pub(crate) p50_us: u64,
    pub(crate) p99_us: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BacklogSeries {
    pub(crate) service: String,
    pub(crate) queue: String,
    pub(crate) steps: Vec<BacklogStep>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "[u64; 3]", into = "[u64; 3]")]
pub(crate) struct BacklogStep {
    pub(crate) step: u64,
    pub(crate) depth: u64,
    pub(crate) oldest_ms: u64,
}

/// A mark, with an id that is the same on all nodes that saw it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeMark {
    pub(crate) id: u64,
    pub(crate) mark: Mark,
}

impl HistoryQuery {
    /// Steps start at multiples of their length, so that repeated queries return the same points.
    pub(crate) fn new(request: &HistoryRequest, now_unix_ms: u64) -> Self {
        let hour_ms = u64::from(SLOTS) * SLOT_MS;
        let step_ms = millis(request.step).clamp(SLOT_MS, hour_ms).next_multiple_of(SLOT_MS);
        let from_unix_ms = now_unix_ms.saturating_sub(millis(request.since).min(hour_ms)) / step_ms * step_ms;
        Self { service: request.service.clone(), now_unix_ms, from_unix_ms, step_ms }
    }

    /// The start of a step.
    pub(super) const fn unix_ms(&self, step: u64) -> u64 {
        self.from_unix_ms.saturating_add(step.saturating_mul(self.step_ms))
    }
}

impl CallCounts {
    /// Adds these counts to their step in `steps`, which is sorted.
    pub(crate) fn add_to(self, steps: &mut Vec<Self>) {
        match steps.binary_search_by_key(&self.step, |counts| counts.step) {
            Ok(at) => steps[at] = steps[at].plus(self),
            Err(at) => steps.insert(at, self),
        }
    }

    pub(super) fn plus(self, other: Self) -> Self {
        let weight = |counts: Self| if counts.p50_us == 0 { 0 } else { u128::from(counts.calls.max(1)) };
        let weighted = |counts: Self| weight(counts) * u128::from(counts.p50_us);
        let mean = weighted(self).saturating_add(weighted(other)) / (weight(self) + weight(other)).max(1);
        Self {
            step: self.step,
            calls: self.calls.saturating_add(other.calls),
            failed: self.failed.saturating_add(other.failed),
            refused: self.refused.saturating_add(other.refused),
            p50_us: u64::try_from(mean).unwrap_or(u64::MAX),
            p99_us: self.p99_us.max(other.p99_us),
        }
    }
}

// === impl CallCounts, BacklogStep ===

impl From<[u64; 6]> for CallCounts {
    fn from([step, calls, failed, refused, p50_us, p99_us]: [u64; 6]) -> Self {
        Self { step, calls, failed, refused, p50_us, p99_us }
    }
}

impl From<CallCounts> for [u64; 6] {
    fn from(CallCounts { step, calls, failed, refused, p50_us, p99_us }: CallCounts) -> Self {
        [step, calls, failed, refused, p50_us, p99_us]
    }
}

impl From<[u64; 3]> for BacklogStep {
    fn from([step, depth, oldest_ms]: [u64; 3]) -> Self {
        Self { step, depth, oldest_ms }
    }
}

impl From<BacklogStep> for [u64; 3] {
    fn from(BacklogStep { step, depth, oldest_ms }: BacklogStep) -> Self {
        [step, depth, oldest_ms]
    }
}
