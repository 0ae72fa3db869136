//! Counts calls by their outcome.

use std::{collections::BTreeMap, fmt};

use parking_lot::Mutex;
use qmesh::{Failure, Outcome};

/// Counts calls by their outcome: succeeded (*answered*), or one of the ways to fail.
#[derive(Debug, Default)]
pub struct Tally(Mutex<Counts>);

#[derive(Clone, Debug, Default)]
struct Counts {
    answered: u64,
    failed: BTreeMap<Outcome, u64>,
    /// The number of failures with each message and reason.
    reasons: BTreeMap<String, u64>,
}

impl Tally {
    /// Counts one call and returns its result.
    ///
    /// # Errors
    /// Returns the failure after counting it.
    pub fn count<T>(&self, result: Result<T, Failure>) -> Result<T, Failure> {
        let mut counts = self.0.lock();
        match &result {
            Ok(_) => counts.answered += 1,
            Err(failure) => {
                *counts.failed.entry(failure.outcome()).or_default() += 1;
                let reason = format!("{failure} ({:?})", failure.reason());
                *counts.reasons.entry(reason).or_default() += 1;
            }
        }
        result
    }

    /// The number of calls that were answered.
    #[must_use]
    pub fn answered(&self) -> u64 {
        self.0.lock().answered
    }

    /// The number of calls that failed with this outcome.
    #[must_use]
    pub fn failed(&self, outcome: Outcome) -> u64 {
        self.0.lock().failed.get(&outcome).copied().unwrap_or(0)
    }

    /// The number of all calls, answered and failed.
    #[must_use]
    pub fn total(&self) -> u64 {
        let counts = self.0.lock();
        counts.answered + counts.failed.values().sum::<u64>()
    }

    /// Checks that no call failed.
    ///
    /// # Panics
    /// If any call failed. The message lists all failures.
    pub fn assert_no_failure(&self) {
        let counts = self.0.lock();
        assert!(
            counts.failed.is_empty(),
            "{} calls succeeded, but these failed: {:#?}",
            counts.answered,
            counts.reasons
        );
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self.0.lock();
        write!(f, "{} answered, {:?}, {:#?}", counts.answered, counts.failed, counts.reasons)
    }
}
