//! What a resumption does with children. One that has started continues in place, since it may have had effects. Pure.

use crate::{
    head::Head,
    ids,
    journal::{Entry, Journal, Kind, Outcome},
};

/// Follows the name of a child in the error of its start. 0.1.3 has stored it too.
pub(crate) const NOT_STARTED: &str = "did not start";

/// Whether an entry is a child whose run may exist.
pub(super) fn may_have_started(entry: &Entry) -> bool {
    let Some(child) = &entry.child else { return false };
    match &entry.outcome {
        _ if child.is_resumed => true,
        Some(outcome) if outcome.is_cancelled() => child.is_cancelled,
        Some(Outcome::Stopped(stop)) => !stop.message().starts_with(&format!("{entry} {NOT_STARTED}")),
        _ => true,
    }
}

/// Lets the entry of a child wait for another report. The caller adds the call that resumes the child.
pub(super) fn reopen(run: &str, head: &Head, number: usize, entry: &mut Entry) {
    let has_own_id = has_own_id(run, entry);
    if entry.key.is_empty() {
        entry.key = ids::key_for_numbered(head, number, entry);
    }
    (entry.outcome, entry.ended, entry.order, entry.is_withdrawn) = Default::default();
    (entry.failures, entry.error, entry.until, entry.is_blocked) = Default::default();
    entry.rejections = entry.rejections.saturating_add(1);
    if let Some(child) = &mut entry.child {
        (child.is_cancelled, child.is_resumed, child.has_own_id) = (false, true, has_own_id);
    }
}

/// Whether the code has chosen the id of a child. 0.1.3 has not recorded that.
pub(super) fn has_own_id(run: &str, entry: &Entry) -> bool {
    let looks_derived = |child: &str| {
        let after_run = child.strip_prefix(run).and_then(|rest| rest.split_once('/'));
        after_run.is_some_and(|(_restarts, rest)| rest.starts_with(&entry.name))
    };
    entry.child.as_ref().is_some_and(|it| it.has_own_id || (entry.key.is_empty() && !looks_derived(&it.id)))
}

/// An operation that may have had an effect, and has no compensation that has run.
pub(super) fn first_uncompensated(journal: &Journal) -> Option<usize> {
    let mut entries = Vec::from_iter((0..journal.len()).filter(|it| journal[*it].kind != Kind::Clock));
    entries.sort_by_key(|number| journal[*number].branch);
    let has_run = |undo: &Entry| undo.kind == Kind::Undo && matches!(undo.outcome, Some(Outcome::Done));
    let mut rest = entries.as_slice();
    while let [number, later @ ..] = rest {
        let entry = &journal[*number];
        let next = later.first().map(|it| &journal[*it]).filter(|next| next.branch == entry.branch);
        // A compensating call follows the call that it undoes, and a compensating step precedes its step.
        let is_pair = next.is_some_and(|next| match entry.kind {
            Kind::Call | Kind::Child => has_run(next) && next.fingerprint != 0,
            _ => has_run(entry) && next.kind == Kind::Step,
        });
        if !is_pair && may_have_effect(entry) {
            return Some(*number);
        }
        rest = &later[usize::from(is_pair)..];
    }
    None
}

pub(super) fn may_have_effect(entry: &Entry) -> bool {
    let is_cancelled = entry.outcome.as_ref().is_some_and(Outcome::is_cancelled);
    match entry.kind {
        Kind::Step => !entry.is_rejected() && (!is_cancelled || entry.failures > 0),
        Kind::Call => entry.outcome.as_ref().is_none_or(|outcome| outcome.error().is_none()),
        _ => may_have_started(entry),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::ChildRun;

    #[test]
    fn the_id_of_a_child_of_format_1_tells_whether_the_code_has_chosen_it() {
        let is_own = |id: &str| {
            let child = ChildRun { id: id.to_owned(), ..ChildRun::default() };
            has_own_id("a", &Entry { child: Some(child), ..Entry::new(Kind::Child, "ship") })
        };
        assert_eq!(["a/ship", "a/ship/2", "a~1/ship"].map(is_own), [false; 3]);
        assert_eq!(["parcel-7", "a-ship", "a/parcel"].map(is_own), [true; 3]);
    }
}
