//! Cuts the journal of a failed run back to an operation, so that the run can continue from there. Pure.

mod children;
mod remote;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use self::children::NOT_STARTED;
use crate::{
    head::Head,
    ids,
    journal::{BranchId, Entry, Journal, Kind, Outcome},
};

/// The result of a cut.
#[derive(Default)]
pub(crate) struct Resumption {
    pub(crate) journal: Journal,
    /// The signals that the removed operations had taken.
    pub(crate) signals: Vec<Entry>,
    /// The signals that were put back by a fork that runs again. Their operations keep them.
    pub(crate) reclaimed_signals: Vec<Entry>,
    /// The signals that the remaining operations have taken in branches that lost.
    pub(crate) untaken_signals: Vec<String>,
    /// The keys of the removed steps that have failed permanently. The other system may repeat that error for them.
    pub(crate) rejected_keys: Vec<String>,
    /// Whether a removed compensation has run.
    pub(crate) is_compensated: bool,
    /// The new numbers of the children that have to resume too.
    pub(crate) children: Vec<usize>,
}

/// Where a run continues.
#[derive(Clone, Copy)]
pub(crate) enum Point<'a> {
    /// At the operations that have failed.
    Failure,
    /// At the operation with this name or number.
    Operation(&'a str),
    /// Like `Failure`, or else at its beginning if all its effects are compensated. No operator chooses for a child.
    Harmless,
}

/// All collections hold the numbers of entries.
struct Cut<'a> {
    journal: &'a Journal,
    branches: BTreeMap<BranchId, Vec<usize>>,
    removed: BTreeSet<usize>,
    /// The forks that stay, and run again.
    reopened: BTreeSet<usize>,
    /// The children that stay, and resume.
    resumed: BTreeSet<usize>,
    /// The other operations of a remote function that stay, and run again.
    reset: BTreeSet<usize>,
    is_remote: bool,
}

pub(crate) fn cut(
    id: &str,
    head: &Head,
    journal: &Journal,
    point: Point<'_>,
    is_remote: bool,
) -> Result<Resumption, String> {
    let mut cut = Cut::new(journal, is_remote);
    let from = if let Point::Operation(name) = point { Some(find(journal, name)?) } else { None };
    match from {
        _ if is_remote => cut.remove_remote(from),
        Some(from) => {
            cut.remove_with_later(from);
            cut.remove_dependents(from)?;
        }
        None => cut.remove_failure(None, 0),
    }
    let repeats = if is_remote && from.is_none() { cut.check_repeats() } else { Ok(()) };
    match (cut.check_compensations().and(repeats), point) {
        (Err(_), Point::Harmless) => {
            if let Some(number) = children::first_uncompensated(journal) {
                return Err(format!(
                    "it would have to begin again, and {} is not compensated",
                    journal[number]
                ));
            }
            cut.remove_from(None, 0);
        }
        (checked, _) => checked?,
    }
    cut.check_children(id)?;
    cut.apply(id, head, from)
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

impl<'a> Cut<'a> {
    fn new(journal: &'a Journal, is_remote: bool) -> Self {
        let mut branches = BTreeMap::<_, Vec<_>>::new();
        for number in 0..journal.len() {
            branches.entry(journal[number].branch).or_default().push(number);
        }
        let (removed, reopened, resumed, reset) = Default::default();
        Self { journal, branches, removed, reopened, resumed, reset, is_remote }
    }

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

    /// The order of the first outcome of an operation, or within a fork.
    fn first_order(&self, number: usize) -> Option<u32> {
        let inner = self.branches_of(number).into_iter().flat_map(|branch| self.entries(branch));
        inner.filter_map(|it| self.first_order(it)).chain(self.journal[number].order).min()
    }

    /// Removes the operations that have begun after a removed outcome, since branches may share state.
    fn remove_dependents(&mut self, from: usize) -> Result<(), String> {
        let journal = self.journal;
        let Some((outermost, _)) = journal.forks_around(from).last() else { return Ok(()) };
        if journal.lacks_order() {
            return Err(format!(
                "it has not recorded the order of its branches; resume from {} (number {outermost}) or earlier",
                journal[outermost]
            ));
        }
        let mut later = self.entries(journal[from].branch).into_iter().filter(|it| *it >= from);
        let Some(order) = later.find_map(|it| self.first_order(it)) else { return Ok(()) };
        for number in (0..journal.len()).filter(|number| journal[*number].seen > order) {
            if !self.is_removed(number) {
                self.remove_with_later(number);
            }
        }
        Ok(())
    }

    /// Removes the operation at which a branch was cancelled or has failed. The branch has tolerated a failure whose
    /// order is below `since`.
    fn remove_failure(&mut self, branch: BranchId, since: u32) {
        let journal = self.journal;
        let awaited = Vec::from_iter(self.entries(branch).into_iter().filter(|it| journal[*it].is_awaited()));
        let outcome = |number: &&usize| journal[**number].outcome.as_ref();
        let cancelled = awaited.iter().find(|it| outcome(it).is_some_and(Outcome::is_cancelled));
        let failed = awaited.last().filter(|it| {
            outcome(it).is_none_or(|it| it.error().is_some())
                && journal[**it].order.is_none_or(|order| order >= since)
        });
        match cancelled.or(failed) {
            Some(&fork) if matches!(journal[fork].kind, Kind::All | Kind::Race) => self.reopen(fork, None),
            Some(&child) if children::may_have_started(&journal[child]) => {
                self.resumed.insert(child);
                self.remove_from(branch, child + 1);
            }
            Some(&number) => self.remove_from(branch, number),
            None => {}
        }
    }

    /// Lets a fork's branches continue. The one that is `cut` already stays as it is.
    fn reopen(&mut self, fork: usize, cut: BranchId) {
        if !self.reopened.insert(fork) {
            return;
        }
        let journal = self.journal;
        self.remove_from(journal[fork].branch, fork + 1);
        let failed_branch = journal[fork].first.filter(|_| self.has_failed(fork)).map(|index| (fork, index));
        let failed_at = failed_branch
            .and_then(|branch| self.entries(Some(branch)).into_iter().rev().find_map(|it| journal[it].order));
        for branch in self.branches_of(fork).into_iter().filter(|branch| *branch != cut) {
            self.remove_failure(branch, failed_at.unwrap_or(u32::MAX));
        }
    }

    fn has_failed(&self, fork: usize) -> bool {
        self.journal[fork].outcome.as_ref().is_some_and(|it| it.error().is_some())
    }

    /// Whether an entry is in the loser of a race, or in a fork that has failed, and the function goes on knowing that.
    fn stays_abandoned(&self, number: usize) -> bool {
        self.journal.forks_around(number).any(|(fork, index)| {
            let has_lost = self.journal[fork].first.is_some_and(|first| first != index);
            (self.has_failed(fork) || has_lost) && !self.reopened.contains(&fork) && !self.is_removed(fork)
        })
    }

    fn is_removed(&self, number: usize) -> bool {
        self.removed.contains(&number)
            || self.journal.forks_around(number).any(|(it, _)| self.removed.contains(&it))
    }

    /// Fails if the run would rely on an effect that a compensation has undone.
    fn check_compensations(&self) -> Result<(), String> {
        let journal = self.journal;
        for number in (0..journal.len()).filter(|number| journal[*number].kind == Kind::Undo) {
            let undo = &journal[number];
            if self.stays_abandoned(number) {
                continue;
            }
            let earlier = self.branches[&undo.branch].iter().rev().filter(|earlier| **earlier < number);
            let before = if self.is_remote {
                remote::first_call_before(journal, number)
            } else {
                earlier.copied().find(|earlier| journal[*earlier].is_awaited())
            };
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

    /// Fails if a child would have to complete again under an id that the code has chosen.
    fn check_children(&self, run: &str) -> Result<(), String> {
        for number in (0..self.journal.len()).filter(|number| self.is_removed(*number)) {
            let entry = &self.journal[number];
            if let (Some(child), Some(Outcome::Value(_))) = (&entry.child, &entry.outcome)
                && children::has_own_id(run, entry)
            {
                return Err(format!(
                    "{entry} (number {number}) has completed with the id {:?}, which cannot run again; resume from a \
                     later operation, or start a new run",
                    child.id
                ));
            }
        }
        Ok(())
    }

    /// A removed step of format 1 that may have had its effect, as an open entry that keeps its id.
    fn numbered_step(&self, head: &Head, number: usize) -> Result<Option<Entry>, String> {
        let entry = &self.journal[number];
        if entry.kind != Kind::Step || !ids::is_numbered(entry) || entry.is_rejected() {
            return Ok(None);
        }
        let earlier = self.branches[&entry.branch].iter().take_while(|it| **it < number).last();
        let fork = entry.branch.map(|(fork, _)| fork);
        if earlier.copied().or(fork).is_none_or(|before| !self.is_removed(before)) {
            let Entry { branch, started, content, .. } = *entry;
            let key = ids::of_operation(head, number, entry);
            return Ok(Some(Entry { key, branch, started, content, ..Entry::new(Kind::Step, &entry.name) }));
        }
        if entry.outcome.as_ref().is_some_and(Outcome::is_cancelled) {
            return Ok(None);
        }
        Err(format!(
            "it has begun in format 1, so {entry} (number {number}) would get another id; resume from that step or later"
        ))
    }

    fn apply(self, id: &str, head: &Head, from: Option<usize>) -> Result<Resumption, String> {
        let (old, mut numbers) = (self.journal, BTreeMap::new());
        let is_compensated = (0..old.len()).any(|it| old[it].kind == Kind::Undo && self.is_removed(it));
        let mut resumption = Resumption { is_compensated, ..Resumption::default() };
        for number in 0..old.len() {
            let mut entry = old[number].clone();
            if self.is_removed(number) {
                resumption.release(entry, from == Some(number));
                let open = if is_compensated { None } else { self.numbered_step(head, number)? };
                let Some(open) = open else { continue };
                entry = open;
            } else if self.resumed.contains(&number) {
                children::reopen(id, head, number, &mut entry);
                resumption.children.push(resumption.journal.len());
            } else if self.reset.contains(&number) {
                resumption.rejected_keys.extend(entry.is_rejected().then(|| entry.key.clone()));
                entry = remote::reset(entry);
            }
            if entry.kind == Kind::Step && entry.key.is_empty() {
                // Its number may change.
                entry.key = ids::of_operation(head, number, &entry);
            }
            if self.reopened.contains(&number) {
                (entry.outcome, entry.ended, entry.first, entry.order) = Default::default();
            }
            if entry.is_released && !self.stays_abandoned(number) {
                entry.is_released = false;
                resumption.reclaimed_signals.extend(entry.puts_back.then(|| entry.clone()));
            } else if entry.is_released && !entry.puts_back {
                resumption.untaken_signals.push(entry.name.clone());
            }
            if let Some((fork, _)) = &mut entry.branch {
                *fork = *numbers.get(&*fork).ok_or("the journal is damaged")?;
            }
            numbers.insert(number, resumption.journal.push(entry));
        }
        Ok(resumption)
    }
}

impl Resumption {
    /// Notes what a removed entry leaves behind.
    fn release(&mut self, entry: Entry, is_named: bool) {
        match (entry.kind, &entry.outcome) {
            // To resume from a signal is to wait for another one.
            (Kind::Signal, _) if is_named => {}
            (Kind::Signal, Some(Outcome::Value(_))) if !(entry.puts_back && entry.is_released) => {
                self.signals.push(entry);
            }
            (Kind::Step, _) if entry.is_rejected() && !ids::is_numbered(&entry) => {
                self.rejected_keys.push(entry.key);
            }
            _ => {}
        }
    }
}
