//! Cuts the journal of a remote function. Its operations overlap, so only its beginning can stay. Pure.

use super::{Cut, children};
use crate::{
    ids,
    journal::{ChildRun, Entry, FAILURE_MARK, Journal, Kind, Outcome},
};

impl Cut<'_> {
    /// Removes the operations from `from` on, or else those that began after the function got its failure. The earlier
    /// ones run again if they have caused that failure, or were cancelled because of it.
    pub(super) fn remove_remote(&mut self, from: Option<usize>) {
        let journal = self.journal;
        let numbers = || 0..journal.len();
        let mark = numbers().find(|it| journal[*it].kind == Kind::Mark && journal[*it].name == FAILURE_MARK);
        let cause = mark.and_then(|mark| journal[mark].first).filter(|number| *number < journal.len());
        let is_cancelled =
            |number: usize| journal[number].outcome.as_ref().is_some_and(Outcome::is_cancelled);
        // The function keeps the outcomes below this order.
        let kept = match from {
            Some(from) => journal[from].seen,
            None => {
                let cancelled = numbers().filter(|it| is_cancelled(*it) && !journal[*it].is_withdrawn);
                let orders = cancelled.chain(cause).filter_map(|number| journal[number].order);
                orders.chain(mark.map(|mark| journal[mark].seen)).min().unwrap_or(u32::MAX)
            }
        };
        let later = numbers().find(|number| journal[*number].seen > kept);
        let first_removed = [from, later, mark].into_iter().flatten().min().unwrap_or(journal.len());
        self.remove_from(None, first_removed);
        for number in (0..first_removed).filter(|it| is_cancelled(*it) || Some(*it) == cause) {
            match &journal[number] {
                Entry { order: Some(order), .. } if *order < kept => false,
                child if children::may_have_started(child) => self.resumed.insert(number),
                _ => self.reset.insert(number),
            };
        }
    }

    /// Fails if an operation would take effect again, although the operator has not asked for that.
    pub(super) fn check_repeats(&self) -> Result<(), String> {
        let journal = self.journal;
        let is_compensated = self.removed.iter().any(|number| journal[*number].kind == Kind::Undo);
        let is_repeated = |number: &&usize| {
            let entry = &journal[**number];
            let keeps_key = entry.kind == Kind::Step && entry.content != 0 && !is_compensated;
            !keeps_key && children::may_have_effect(entry)
        };
        self.removed.iter().find(is_repeated).map_or(Ok(()), |&number| {
            Err(format!(
                "{} (number {number}) has run after the failure; to repeat it, resume from the operation that has failed",
                journal[number]
            ))
        })
    }
}

/// The earliest call or child that has succeeded between the previous commands and those of this compensation.
pub(super) fn first_call_before(journal: &Journal, undo: usize) -> Option<usize> {
    let seen = journal[undo].seen;
    let previous = (0..undo).rev().map(|number| journal[number].seen).find(|earlier| *earlier < seen)?;
    (0..undo).find(|number| {
        let entry = &journal[*number];
        matches!(entry.kind, Kind::Call | Kind::Child)
            && entry.order.is_some_and(|order| (previous..seen).contains(&order))
            && children::may_have_effect(entry)
    })
}

/// The entry as if it had just begun. A step keeps its key, unless it has failed permanently.
pub(super) fn reset(entry: Entry) -> Entry {
    let keeps_key = entry.key.is_empty() || (entry.kind == Kind::Step && !entry.is_rejected());
    let Entry { kind, name, started, fingerprint, content, seen, key, child, .. } = entry;
    let key = if keeps_key { key } else { ids::key_after(&key) };
    let child = child.map(|child| ChildRun { is_cancelled: false, ..child });
    Entry { kind, name, started, fingerprint, content, seen, key, child, is_reset: true, ..Entry::default() }
}
