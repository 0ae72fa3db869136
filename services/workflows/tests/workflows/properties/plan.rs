//! Generates workflows from a seed.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The input of the interpreter.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Plan {
    /// Identifies the run, also after a restore.
    pub(super) origin: String,
    pub(super) operations: Vec<Operation>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Operation {
    /// A step whose effect follows from the history of its branch.
    Step,
    /// A step that mails the next customer of a shared queue.
    Take {
        declares: bool,
    },
    /// Adds to a shared list, and sends all of it in a step.
    Share {
        declares: bool,
    },
    Sleep(Duration),
    Signal(u8),
    Call,
    Child(Vec<Self>),
    Each {
        count: u8,
        limit: Option<usize>,
        body: Vec<Self>,
    },
    Join(Vec<Self>, Vec<Self>),
    Race(Vec<Self>, Vec<Self>),
}

pub(super) struct Random {
    seed: u64,
    draws: AtomicU64,
}

#[derive(Clone, Copy)]
pub(super) struct Generator<'a> {
    pub(super) random: &'a Random,
    /// Without the limit of `each`, and the arguments of steps.
    pub(super) has_only_basic_api: bool,
    pub(super) has_shared_state: bool,
    pub(super) has_signals: bool,
}

impl Random {
    pub(super) const fn new(seed: u64) -> Self {
        Self { seed, draws: AtomicU64::new(0) }
    }

    pub(super) fn below(&self, end: u8) -> u8 {
        let hash = xxh3_64_with_seed(&self.draws.fetch_add(1, Relaxed).to_le_bytes(), self.seed);
        (hash % u64::from(end)).try_into().unwrap()
    }

    /// Up to 0.4 s, in few sizes, so that some outcomes arrive together.
    pub(super) fn duration(&self) -> Duration {
        u32::from(self.below(9)) * Duration::from_millis(50)
    }
}

impl Generator<'_> {
    /// A fork, and operations that follow it.
    pub(super) fn plan(self, origin: String, depth: u32) -> Plan {
        let mut operations = vec![self.fork(depth)];
        operations.extend(self.sequence(0));
        Plan { origin, operations }
    }

    fn sequence(self, depth: u32) -> Vec<Operation> {
        (0..=self.random.below(3)).map(|_| self.operation(depth)).collect()
    }

    fn operation(self, depth: u32) -> Operation {
        let declares = !self.has_only_basic_api;
        match self.random.below(if depth == 0 { 8 } else { 13 }) {
            0 if self.has_shared_state => Operation::Take { declares },
            1 if self.has_shared_state => Operation::Share { declares },
            2 | 3 if self.has_signals => Operation::Signal(self.random.below(2)),
            4 => Operation::Sleep(self.random.duration()),
            5 => Operation::Call,
            8 => Operation::Child(Self { has_signals: false, ..self }.sequence(depth - 1)),
            9.. => self.fork(depth),
            _ => Operation::Step,
        }
    }

    fn fork(self, depth: u32) -> Operation {
        let branch = || self.sequence(depth - 1);
        match self.random.below(4) {
            0 => Operation::Join(branch(), branch()),
            1 => Operation::Race(branch(), branch()),
            kind => {
                let has_limit = kind == 2 && !self.has_only_basic_api;
                let limit = has_limit.then(|| 1 + usize::from(self.random.below(2)));
                Operation::Each { count: 2 + self.random.below(2), limit, body: branch() }
            }
        }
    }
}
