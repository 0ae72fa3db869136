//! Cuts the journal of a failed run back to an operation, so that the run can continue from there. Pure.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    journal::{BranchId, Entry, Journal, Kind, Outcome},
    stop::Cause,
};

/// The result of a cut.
pub(crate) struct Resumption {
    pub(crate) journal: Journal,
    /// The signals that the removed operations had taken.
    pub(crate) signals: Vec<Entry>,
    /// The keys of the removed steps that have failed permanently. The other system may repeat that error for them.
    pub(crate) rejected_keys: Vec<String>,
    /// Whether a removed compensation has run.
    pub(crate) is_compensated: bool,
}

/// All collections hold the numbers of entries.
struct Cut<'a> {
    journal: &'a Journal,
    branches: BTreeMap<BranchId, Vec<usize>>,
    removed: BTreeSet<usize>,
    /// The forks that stay, and run again.
    reopened: BTreeSet<usize>,
}

/// `from` is the name or the number of an operation. Without it, the run continues at the operations that have failed.
pub(crate) fn cut(journal: &Journal, from: Option<&str>) -> Result<Resumption, String> {
    let mut branches = BTreeMap::<_, Vec<_>>::new();
    for number in 0..journal.len() {
        branches.entry(journal[number].branch).or_default().push(number);
    }
    let mut cut = Cut { journal, branches, removed: BTreeSet::new(), reopened: BTreeSet::new() };
    let from = from.map(|from| find(journal, from)).transpose()?;
    match from {
        Some(from) => cut.remove_with_later(from),
        None => cut.remove_failure(None),
    }
    cut.check()?;
    cut.apply(from)
}

fn find(journal: &Journal, from: &str) -> Result<usize, String> {
    let named = Vec::from_iter((0..journal.len()).filter(|number| journal[*number].name == from));
    match named[..] {
        [number] => Ok(number),
        [] => from.parse().ok().filter(|number| *number < journal.len()).ok_or_else(|| {
            format!("the run has no operation {from:?}; `qmesh workflow show` lists their names and numbers")
        }),
        [first, .., last] => Err(format!(
            "{} operations are named {from:?}, from number {first} to {last}; pass the number of one",
            named.len()
        )),
    }
}

impl Cut<'_> {
    fn entries(&self, branch: BranchId) -> Vec<usize> {
        self.branches.get(&branch).cloned().unwrap_or_default()
    }

    fn branches_of(&self, fork: usize) -> Vec<BranchId> {
        self.branches.range(Some((fork, 0))..=Some((fork, usize::MAX))).map(|(branch, _)| *branch).collect()
    }

    /// Removes the entries of a branch from this number on. `apply` removes their own branches.
    fn remove_from(&mut self, branch: BranchId, first: usize) {
        self.removed.extend(self.entries(branch).into_iter().filter(|number| *number >= first));
    }

    /// Removes an operation, and all that its branch and the branches around it have done afterwards.
    fn remove_with_later(&mut self, number: usize) {
        let mut branch = self.journal[number].branch;
        self.remove_from(branch, number);
        while let Some((fork, _)) = branch {
            self.reopen(fork, branch);
            branch = self.journal[fork].branch;
        }
    }

    /// Removes the operation at which a branch has failed or was cancelled, if it has.
    fn remove_failure(&mut self, branch: BranchId) {
        let journal = self.journal;
        let awaited = Vec::from_iter(self.entries(branch).into_iter().filter(|it| journal[*it].is_awaited()));
        let outcome = |number: &&usize| journal[**number].outcome.as_ref();
        let cancelled = awaited.iter().find(|it| outcome(it).is_some_and(Outcome::is_cancelled));
        let failed = awaited.last().filter(|it| outcome(it).is_none_or(|it| it.error().is_some()));
        match cancelled.or(failed) {
            Some(&fork) if matches!(journal[fork].kind, Kind::All | Kind::Race) => self.reopen(fork, None),
            Some(&number) => self.remove_from(branch, number),
            None => {}
        }
    }

    /// Lets a fork's branches continue. The one that is `cut` already stays as it is.
    fn reopen(&mut self, fork: usize, cut: BranchId) {
        self.reopened.insert(fork);
        self.remove_from(self.journal[fork].branch, fork + 1);
        for branch in self.branches_of(fork).into_iter().filter(|branch| *branch != cut) {
            self.remove_failure(branch);
        }
    }

    fn is_removed(&self, number: usize) -> bool {
        self.removed.contains(&number)
            || self.journal.forks_around(number).any(|(it, _)| self.removed.contains(&it))
    }

    /// Fails if the run would rely on an effect that a compensation has undone.
    fn check(&self) -> Result<(), String> {
        let journal = self.journal;
        for number in (0..journal.len()).filter(|number| journal[*number].kind == Kind::Undo) {
            let undo = &journal[number];
            // The function knows that the loser of a race, or a group that has failed, is compensated.
            let is_expected = journal.forks_around(number).any(|(fork, index)| {
                let has_failed = journal[fork].outcome.as_ref().is_some_and(|it| it.error().is_some());
                let has_lost = journal[fork].first.is_some_and(|first| first != index);
                (has_failed || has_lost) && !self.reopened.contains(&fork) && !self.is_removed(fork)
            });
            if is_expected {
                continue;
            }
            let earlier = self.branches[&undo.branch].iter().rev().filter(|earlier| **earlier < number);
            let before = earlier.copied().find(|earlier| journal[*earlier].is_awaited());
            // A compensating call follows the call that it undoes, and a compensating step precedes its step.
            let undone = before
                .filter(|it| undo.fingerprint != 0 && matches!(journal[*it].kind, Kind::Call | Kind::Child));
            let advice = match undone {
                Some(call) if !self.is_removed(call) => {
                    format!("{} (number {call}) or earlier", journal[call])
                }
                _ if self.is_removed(number) => continue,
                _ => format!(
                    "the operation that it undoes, or from number {number} if that operation follows it"
                ),
            };
            return Err(format!("{undo} (number {number}) has run; resume from {advice}"));
        }
        Ok(())
    }

    fn apply(self, from: Option<usize>) -> Result<Resumption, String> {
        let (mut journal, mut numbers) = (Journal::default(), BTreeMap::new());
        let (mut signals, mut rejected_keys, mut is_compensated) = (Vec::new(), Vec::new(), false);
        for number in 0..self.journal.len() {
            let mut entry = self.journal[number].clone();
            if self.is_removed(number) {
                match (entry.kind, &entry.outcome) {
                    (Kind::Undo, _) => is_compensated = true,
                    // To resume from a signal is to wait for another one.
                    (Kind::Signal, _) if from == Some(number) => {}
                    (Kind::Signal, Some(Outcome::Value(_))) if !(entry.puts_back && entry.is_released) => {
                        signals.push(entry)
                    }
                    (Kind::Step, Some(Outcome::Stopped(stop))) if stop.cause == Cause::Permanent => {
                        rejected_keys.extend(Some(entry.key).filter(|key| !key.is_empty()));
                    }
                    _ => {}
                }
                continue;
            }
            if self.reopened.contains(&number) {
                (entry.outcome, entry.ended, entry.first, entry.order) = Default::default();
            }
            if let Some((fork, _)) = &mut entry.branch {
                *fork = *numbers.get(&*fork).ok_or("the journal is damaged")?;
            }
            numbers.insert(number, journal.push(entry));
        }
        Ok(Resumption { journal, signals, rejected_keys, is_compensated })
    }
}
