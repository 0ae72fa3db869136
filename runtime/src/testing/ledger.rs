//! A history of calls for consistency checks: when each call started, whether its handler ran, and how the
//! call finished.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    call::{Failure, Outcome},
    testing::Log,
};

/// How long after its deadline a call may finish. A channel checks deadlines up to 5 ms late.
const LATE_MAX: Duration = Duration::from_millis(50);
/// Maximum violations to list.
const VIOLATIONS_MAX: usize = 20;

/// A history of calls, for checking delivery guarantees. Callers record the start and result of each call,
/// and handlers record that they started. Both identify the call by an id that is passed as an argument.
/// [`violations`](Self::violations) returns any inconsistencies. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Ledger(Arc<Mutex<LedgerState>>);

#[derive(Debug, Default)]
struct LedgerState {
    entries: BTreeMap<u64, LedgerEntry>,
    violations: Vec<String>,
    /// The last sequence number handled for each sender.
    last: BTreeMap<String, u64>,
    /// The log that also gets every entry.
    log: Option<Log>,
    /// Extra time allowed in real-time tests, in addition to [`LATE_MAX`].
    slack: Duration,
}

/// The kind of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    /// The call may run at most once.
    Once,
    /// The call may be retried.
    Idempotent,
    /// The call has no reply.
    OneWay,
}

#[derive(Debug)]
struct LedgerEntry {
    kind: CallKind,
    started: Instant,
    /// The time within which the call must finish.
    limit: Duration,
    /// How many times a handler started this call.
    began: u32,
    /// How the call finished. `None` while it is in flight.
    end: Option<CallEnd>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CallEnd {
    Answered,
    Failed(Outcome),
    Cancelled,
}

/// A handle for recording the result of a call in flight. If the ticket is dropped without a result, the call
/// counts as cancelled.
#[derive(Debug)]
pub struct Ticket {
    ledger: Ledger,
    id: u64,
}

/// The totals of a [`Ledger`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sums {
    /// Calls that were started, without one-way sends.
    pub calls: u64,
    /// Calls that received a reply.
    pub answered: u64,
    /// Calls that failed: *not sent*, *not executed*, *unknown*.
    pub failed: [u64; 3],
    /// Calls that their callers cancelled.
    pub cancelled: u64,
    /// One-way sends that were accepted.
    pub one_way: u64,
    /// One-way sends whose handlers started.
    pub one_way_handled: u64,
    /// Calls and sends that have not finished. Must be zero once all callers have stopped.
    pub unaccounted: u64,
}

impl Ledger {
    /// Also writes every entry to a log.
    pub(super) fn attach_log(&self, log: &Log) {
        self.0.lock().log = Some(log.clone());
    }

    /// Records a call that starts now and must finish within `limit`. Its id is unique in this ledger.
    #[must_use]
    pub fn start(&self, kind: CallKind, limit: Duration) -> Ticket {
        let mut state = self.0.lock();
        let id = state.entries.len() as u64;
        let entry = LedgerEntry { kind, started: Instant::now(), limit, began: 0, end: None };
        state.entries.insert(id, entry);
        state.log_entry(|| format!("call {id} {kind:?}"));
        Ticket { ledger: self.clone(), id }
    }

    /// Runs a call with a new id, and records its start and result.
    ///
    /// # Errors
    /// Returns the call's failure.
    ///
    /// # Cancel safety
    /// If the future is dropped before it resolves, the call counts as cancelled.
    pub async fn call<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        kind: CallKind,
        limit: Duration,
        make: impl FnOnce(u64) -> F,
    ) -> Result<T, Failure> {
        let ticket = self.start(kind, limit);
        let result = make(ticket.id).await;
        ticket.end(result.as_ref().map(drop));
        result
    }

    /// Records that a handler started the call with this id.
    pub fn began(&self, id: u64) {
        let mut state = self.0.lock();
        state.log_entry(|| format!("call {id} is handled"));
        match state.entries.get_mut(&id) {
            Some(entry) => entry.began += 1,
            None => state.violations.push(format!("call {id} was handled, but no caller started it")),
        }
    }

    /// Records that a handler is processing item `number` from `sender`. Use it for items that must arrive in
    /// order: on one channel, or from a client pinned to one endpoint. A number that does not increase is a
    /// violation.
    pub fn in_order(&self, sender: &str, number: u64) {
        let mut state = self.0.lock();
        let last = state.last.insert(sender.to_owned(), number);
        if let Some(last) = last.filter(|last| *last >= number) {
            state.violations.push(format!("{sender}: {number} was handled after {last}"));
        }
    }

    /// Allows calls to finish later, since the machine may be busy.
    pub(super) fn allow_slack(&self, slack: Duration) {
        self.0.lock().slack = slack;
    }

    /// Records a violation of your own invariant.
    pub fn violate(&self, what: impl Into<String>) {
        self.0.lock().violations.push(what.into());
    }

    /// Returns the totals of all calls.
    #[must_use]
    pub fn sums(&self) -> Sums {
        let mut sums = Sums::default();
        for entry in self.0.lock().entries.values() {
            let one_way = entry.kind == CallKind::OneWay;
            sums.calls += u64::from(!one_way);
            sums.one_way_handled += u64::from(one_way && entry.began > 0);
            match entry.end {
                None => sums.unaccounted += 1,
                Some(CallEnd::Answered) if one_way => sums.one_way += 1,
                Some(CallEnd::Answered) => sums.answered += 1,
                Some(_) if one_way => {}
                Some(CallEnd::Failed(outcome)) => sums.failed[outcome as usize] += 1,
                Some(CallEnd::Cancelled) => sums.cancelled += 1,
            }
        }
        sums
    }

    /// Returns the first 20 violations. Call it after all callers have stopped.
    ///
    /// Every call must have finished exactly once and on time. A call with a reply must have been handled. A
    /// call that was *not sent* or *not executed* must not have been handled. A non-idempotent call must have
    /// been handled at most once.
    #[must_use]
    pub fn violations(&self) -> Vec<String> {
        let state = self.0.lock();
        let violated = state.entries.iter().filter_map(|(id, entry)| {
            let rule = entry.violated_rule()?;
            Some(format!(
                "call {id} ({:?}, {:?}, handled {} times): {rule}",
                entry.kind, entry.end, entry.began
            ))
        });
        state.violations.iter().cloned().chain(violated).take(VIOLATIONS_MAX).collect()
    }

    fn end(&self, id: u64, end: CallEnd) {
        let now = Instant::now();
        let mut state = self.0.lock();
        let slack = state.slack;
        state.log_entry(|| format!("call {id} ends: {end:?}"));
        let Some(entry) = state.entries.get_mut(&id) else { return };
        entry.end = Some(end);
        let took = now - entry.started;
        if took > entry.limit + LATE_MAX + slack {
            let violation =
                format!("call {id} ended {end:?} after {took:?}, but its limit was {:?}", entry.limit);
            state.violations.push(violation);
        }
    }
}

impl LedgerState {
    fn log_entry(&self, what: impl FnOnce() -> String) {
        if let Some(log) = &self.log {
            log.note(what());
        }
    }
}

impl LedgerEntry {
    fn violated_rule(&self) -> Option<&'static str> {
        let not_handled_ends = [Outcome::NotSent, Outcome::NotExecuted].map(CallEnd::Failed);
        match self.end {
            None => Some("it never finished"),
            Some(CallEnd::Answered) if self.began == 0 && self.kind != CallKind::OneWay => {
                Some("it got a reply, but was never handled")
            }
            Some(end) if self.began > 0 && not_handled_ends.contains(&end) => {
                Some("it was handled, but its caller saw it as not executed")
            }
            Some(_) if self.began > 1 && self.kind != CallKind::Idempotent => Some("it was handled twice"),
            Some(_) => None,
        }
    }
}

impl Ticket {
    /// Returns the call's id, to pass as an argument.
    #[must_use]
    pub const fn id(&self) -> u64 {
        self.id
    }

    /// Records the call's result.
    pub fn end(self, result: Result<(), &Failure>) {
        let end = result.map_or_else(|failure| CallEnd::Failed(failure.outcome()), |()| CallEnd::Answered);
        self.ledger.end(self.id, end);
    }
}

// === impl Ticket ===

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut state = self.ledger.0.lock();
        let open = state.entries.get_mut(&self.id).filter(|entry| entry.end.is_none());
        if let Some(entry) = open {
            entry.end = Some(CallEnd::Cancelled);
            state.log_entry(|| format!("call {} is abandoned", self.id));
        }
    }
}

#[cfg(test)]
mod tests;
