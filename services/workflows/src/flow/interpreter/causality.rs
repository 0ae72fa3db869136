//! Derives the [lineage](crate::ids) of each operation of a remote function from the outcomes that it depends on. Pure.
//!
//! A lineage is the sum of the hashes of those outcomes, each counted once. So it does not depend on their order, nor on
//! the outcomes of other tasks.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use xxhash_rust::xxh3::xxh3_64;

use crate::{fingerprint::mix, journal::Entry};

/// The dependencies between the operations of one execution, by the indexes that the function uses.
pub(super) struct Causality {
    start: u64,
    operations: Vec<Operation>,
    /// What the next operation depends on.
    current: Arc<Past>,
    /// How many operations were alike in past, task, name and arguments, by the hash of those.
    counts: HashMap<u64, u64>,
}

struct Past {
    /// The operations whose outcomes were awaited last. Their own pasts count too.
    latest: Vec<usize>,
    lineage: u64,
    /// Tells apart the tasks that have seen the same outcomes.
    task: u64,
}

struct Operation {
    past: Arc<Past>,
    hash: u64,
    has_outcome: bool,
}

impl Causality {
    pub(super) fn new(start: u64) -> Self {
        let current = Arc::new(Past { latest: Vec::new(), lineage: start, task: 0 });
        Self { start, operations: Vec::new(), current, counts: HashMap::new() }
    }

    /// Adds the operation with the next index, and returns its lineage.
    pub(super) fn begin(&mut self, entry: &Entry) -> u64 {
        let content = mix(xxh3_64(entry.name.as_bytes()), entry.arguments_hash());
        let place = mix(mix(self.current.lineage, self.current.task), content);
        let ordinal = *self.counts.entry(place).and_modify(|count| *count += 1).or_default();
        let lineage = mix(place, ordinal);
        // The past of an operation with arguments may vary, as behind a semaphore, and must not reach a later join.
        let hash = if entry.arguments_hash() == 0 { lineage } else { mix(content, ordinal) };
        self.operations.push(Operation { past: Arc::clone(&self.current), hash, has_outcome: false });
        lineage
    }

    /// Takes the next index for an operation that never gets an outcome.
    pub(super) fn skip(&mut self) {
        self.operations.push(Operation { past: Arc::clone(&self.current), hash: 0, has_outcome: false });
    }

    /// Records the hash of an outcome. The next operations continue its task.
    pub(super) fn end(&mut self, index: usize, outcome: u64) {
        let operation = &mut self.operations[index];
        operation.hash = mix(operation.hash, outcome);
        operation.has_outcome = true;
        let lineage = operation.past.lineage.wrapping_add(operation.hash);
        self.current = Arc::new(Past { latest: vec![index], lineage, task: operation.past.task });
    }

    /// Makes the next operations depend on these outcomes instead.
    ///
    /// # Errors
    /// The index of an operation that has no outcome.
    pub(super) fn follow(&mut self, latest: Vec<usize>, task: u64) -> Result<(), usize> {
        let has_outcome = |index: usize| self.operations.get(index).is_some_and(|it| it.has_outcome);
        if let Some(&open) = latest.iter().find(|&&index| !has_outcome(index)) {
            return Err(open);
        }
        self.current = Arc::new(Past { lineage: self.sum(&latest), latest, task });
        Ok(())
    }

    /// Walks back from the latest outcome, until all paths meet.
    fn sum(&self, latest: &[usize]) -> u64 {
        let mut remaining = BTreeSet::from_iter(latest.iter().copied());
        let mut expanded: Option<&Arc<Past>> = None;
        let mut sum = 0_u64;
        while let Some(index) = remaining.pop_last() {
            let Operation { past, hash, .. } = &self.operations[index];
            sum = sum.wrapping_add(*hash);
            if remaining.is_empty() {
                return sum.wrapping_add(past.lineage);
            }
            if !expanded.replace(past).is_some_and(|previous| Arc::ptr_eq(previous, past)) {
                remaining.extend(&past.latest);
            }
        }
        self.start
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::Kind;

    fn begin(causality: &mut Causality, name: &str) -> u64 {
        causality.begin(&Entry::new(Kind::Step, name))
    }

    /// Runs `first`, then `left` beside `right`, and returns the lineage of a step that depends on `latest`.
    fn lineage_after(order: [usize; 2], latest: &[usize]) -> u64 {
        let mut causality = Causality::new(7);
        begin(&mut causality, "first");
        causality.end(0, 1);
        begin(&mut causality, "left");
        begin(&mut causality, "right");
        for index in order {
            causality.end(index, 1);
        }
        causality.follow(latest.to_vec(), 0).unwrap();
        begin(&mut causality, "last")
    }

    #[test]
    fn a_lineage_counts_each_outcome_of_its_past_once_in_any_order() {
        let joined = lineage_after([1, 2], &[1, 2]);
        assert_eq!(lineage_after([2, 1], &[2, 0, 1]), joined);
        assert_eq!(lineage_after([2, 1], &[1]), lineage_after([1, 2], &[0, 1]));
        assert_ne!(lineage_after([1, 2], &[1]), joined);
        assert_ne!(lineage_after([1, 2], &[1]), lineage_after([1, 2], &[2]));
    }

    #[test]
    fn an_operation_cannot_follow_one_without_an_outcome() {
        let mut causality = Causality::new(0);
        begin(&mut causality, "open");
        assert_eq!(causality.follow(vec![0], 0), Err(0));
        assert_eq!(causality.follow(vec![9], 0), Err(9));
    }
}
