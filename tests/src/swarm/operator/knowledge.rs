//! What has been commanded or decided, and which nodes can know of it. This model shares no code with the policy.

use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fact {
    /// A file was put in force, with or without the `[[deny]]`.
    File {
        denies: bool,
    },
    Revoked,
    /// A version may have this percentage of the calls: its canary was started, has passed a step, or was promoted.
    Earned(usize, u8),
    Aborted(usize),
    Readmitted(usize),
}

#[derive(Debug)]
pub(super) struct Knowledge {
    /// Each fact, with the earlier ones that were known where it happened.
    facts: Vec<(Fact, BTreeSet<usize>)>,
    /// For each node, the positions of the facts that it knows.
    pub(super) known: Vec<BTreeSet<usize>>,
}

impl Knowledge {
    pub(super) fn new(nodes: usize) -> Self {
        Self { facts: Vec::new(), known: vec![BTreeSet::new(); nodes] }
    }

    pub(super) fn record(&mut self, node: usize, fact: Fact) {
        self.facts.push((fact, self.known[node].clone()));
        self.known[node].insert(self.facts.len() - 1);
    }

    /// Lets the nodes on each side of a partition tell each other what they know.
    pub(super) fn spread(&mut self, sides: &[bool]) {
        let of_side = |side: &bool| {
            self.known
                .iter()
                .zip(sides)
                .filter(|(_, it)| *it == side)
                .flat_map(|(it, _)| it)
                .copied()
                .collect()
        };
        self.known = sides.iter().map(of_side).collect();
    }

    fn positions(&self, node: usize, fact: Fact) -> impl Iterator<Item = usize> {
        self.known[node].iter().copied().filter(move |at| self.facts[*at].0 == fact)
    }

    pub(super) fn knows(&self, node: usize, fact: Fact) -> bool {
        self.positions(node, fact).next().is_some()
    }

    /// A `[[deny]]` holds until a file without it is applied at a node that has it.
    pub(super) fn is_denied(&self, node: usize) -> bool {
        let open = || self.positions(node, Fact::File { denies: false });
        let mut denials = self.positions(node, Fact::File { denies: true });
        denials.any(|denial| open().all(|at| !self.facts[at].1.contains(&denial)))
    }

    /// The highest percentage of the calls that a version may get.
    pub(super) fn share(&self, node: usize, version: usize) -> u8 {
        let holds = |abort: usize| {
            self.positions(node, Fact::Readmitted(version)).all(|at| self.facts[abort].1.contains(&at))
        };
        if self.positions(node, Fact::Aborted(version)).any(holds) {
            return 0;
        }
        let earned = self.known[node].iter().filter_map(|at| match self.facts[*at].0 {
            Fact::Earned(its, percent) if its == version => Some(percent),
            _ => None,
        });
        earned.max().unwrap_or(0)
    }
}
