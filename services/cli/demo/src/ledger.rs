//! Tracks which worker started and answered each batch, and the sum of the responses.

use std::collections::{BTreeMap, BTreeSet};

use crate::words::{Counted, Counts};

/// The state of all calls of a run.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    workers: BTreeMap<String, Worker>,
    /// The numbers of the batches that have a response.
    answered: BTreeSet<u64>,
    /// The reason for each failed call, by batch number.
    failures: BTreeMap<u64, String>,
    sum: Counts,
}

/// The batches of one worker.
#[derive(Debug, Default)]
struct Worker {
    /// Batches that this worker has started and not yet answered.
    in_flight: BTreeSet<u64>,
    answered: BTreeSet<u64>,
}

impl Ledger {
    /// Records that a worker started a batch. This report may arrive after the response.
    pub(crate) fn record_start(&mut self, worker: String, batch: u64) {
        let worker = self.workers.entry(worker).or_default();
        if !worker.answered.contains(&batch) {
            worker.in_flight.insert(batch);
        }
    }

    /// Records a response. Returns `false` for a duplicate, which is ignored.
    pub(crate) fn record_response(&mut self, batch: u64, counted: Counted) -> bool {
        if !self.answered.insert(batch) {
            return false;
        }
        let worker = self.workers.entry(counted.by).or_default();
        worker.answered.insert(batch);
        worker.in_flight.remove(&batch);
        self.sum.add(counted.counts);
        true
    }

    /// Records a failed call.
    pub(crate) fn record_failure(&mut self, batch: u64, why: String) {
        self.failures.insert(batch, why);
    }

    /// How many calls have ended, with or without success.
    pub(crate) fn finished_calls(&self) -> usize {
        self.answered.len() + self.failures.len()
    }

    /// The calls that failed, and why.
    pub(crate) const fn failures(&self) -> &BTreeMap<u64, String> {
        &self.failures
    }

    /// The sum of all responses.
    pub(crate) const fn sum(&self) -> &Counts {
        &self.sum
    }

    /// The batches that a worker answered.
    pub(crate) fn answered_by(&self, worker: &str) -> impl ExactSizeIterator<Item = u64> {
        static NONE: BTreeSet<u64> = BTreeSet::new();
        self.workers.get(worker).map_or(&NONE, |worker| &worker.answered).iter().copied()
    }

    /// How many batches a worker has started and not yet answered, according to the reports so far.
    pub(crate) fn in_flight_at(&self, worker: &str) -> usize {
        self.workers.get(worker).map_or(0, |worker| worker.in_flight.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(by: &str) -> Counted {
        Counted { by: by.to_owned(), counts: Counts { lines: 1, ..Counts::default() } }
    }

    #[test]
    fn unanswered_calls_are_in_flight_regardless_of_event_order() {
        let mut ledger = Ledger::default();
        assert_eq!(ledger.in_flight_at("a"), 0);
        ledger.record_start("a".into(), 1);
        ledger.record_start("a".into(), 2);
        assert!(ledger.record_response(1, counted("a")));
        assert!(ledger.record_response(3, counted("a")));
        ledger.record_start("a".into(), 3);
        assert_eq!(ledger.in_flight_at("a"), 1);
        assert!(ledger.record_response(2, counted("b")));
        assert_eq!(ledger.in_flight_at("a"), 1, "batch 2 was lost at `a`, though `b` answered it");
        assert_eq!(ledger.answered_by("a").collect::<Vec<_>>(), [1, 3]);
        assert_eq!(ledger.answered_by("nobody").len(), 0);
    }

    #[test]
    fn a_response_counts_once() {
        let mut ledger = Ledger::default();
        assert!(ledger.record_response(1, counted("a")));
        assert!(!ledger.record_response(1, counted("b")));
        ledger.record_failure(2, "no".into());
        assert_eq!((ledger.sum().lines, ledger.finished_calls()), (1, 2));
    }
}
