//! One execution of a run's function, from its replay until the run ends, blocks or is passivated.
//!
//! The function changes the history in memory. Between two polls, the driver *stages* those changes, and a turn of
//! the entity then stores them. So in a stored journal, each unfinished branch ends in an open operation.

mod releases;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{Display, Write as _},
    future::pending,
    sync::Arc,
};

use bytes::Bytes;
use futures_util::{future::BoxFuture, task::AtomicWaker};
use parking_lot::Mutex;
use qmesh::{NodeRef, durable::Activation, trace::TraceParent};
use serde_json::Value;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::{
    contract::RunStatus,
    fingerprint::mix,
    head::{Head, History},
    ids,
    journal::{BranchId, Entry, Journal, Kind},
    metrics::Counters,
    order::Order,
    process::Process,
    settings::Settings,
    stop::{Stop, shortened},
    tickets::{self, Exchanges},
    value::{self, NAME_BYTES_MAX},
    waits::Waits,
};

/// A cancelled run may exceed its limits by this factor, so that its function can register its compensations.
const CANCELLED_ROOM: usize = 7;
/// What a run's detail needs for an operation, beside its name.
const DESCRIPTION_BYTES: usize = 32;

/// Runs a compensation that is not a call.
pub(crate) type UndoStep = Box<dyn for<'a> FnOnce(&'a Execution) -> BoxFuture<'a, Result<(), Stop>> + Send>;

pub(crate) struct Execution {
    pub(crate) settings: Arc<Settings>,
    pub(crate) node: NodeRef,
    /// `None` in a replay test.
    pub(crate) activation: Option<Activation>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) process: Arc<Process>,
    pub(crate) workflow: String,
    pub(crate) id: String,
    /// As of the start of this execution.
    pub(crate) head: Head,
    pub(crate) trace: TraceParent,
    /// Set once the whole journal has matched. Until then, no open operation proceeds.
    pub(crate) replayed: CancellationToken,
    /// Set once the changes after an asynchronous replay are staged.
    pub(crate) caught_up: CancellationToken,
    pub(crate) cancelled: CancellationToken,
    /// Notified when a commit is stored. Unlike a `watch`, it wakes its waiters in a fixed order, as simulations need.
    pub(crate) stored: Notify,
    /// Notified when changes are staged, and when a turn has taken them.
    pub(crate) staged: Notify,
    pub(crate) written: Notify,
    pub(crate) driver: AtomicWaker,
    pub(crate) inner: Mutex<Inner>,
}

#[derive(Default)]
pub(crate) struct Inner {
    pub(crate) history: History,
    pub(crate) waits: Waits,
    pub(crate) undo_steps: BTreeMap<usize, UndoStep>,
    /// The branches without branches of their own. Between two polls, each must be in an open operation.
    pub(crate) branches: usize,
    /// How many branches are in their first poll. No operation ends meanwhile, since none could in a replay.
    pub(crate) starting: usize,
    /// The operations without an outcome, each with the token that skips it.
    pub(crate) open: BTreeMap<usize, CancellationToken>,
    /// The operations with an outcome that a replay has reached.
    pub(crate) order: Order,
    /// The open operations that wait for a [permit](crate::permits).
    pub(crate) queued: BTreeSet<usize>,
    /// The operations that an operator has given up, and who has done so.
    pub(crate) skipped: BTreeSet<usize>,
    pub(crate) skipped_by: String,
    /// The compensation that blocks the run because its code is gone.
    pub(crate) unreachable_undo: Option<usize>,
    /// How many failed forks are undoing their branches.
    pub(crate) compensating_forks: usize,
    /// The open operations whose last attempt has failed.
    pub(crate) failing: BTreeSet<usize>,
    /// The operations whose attempt is recorded, but has not begun.
    pub(crate) unsent: BTreeSet<usize>,
    /// The patches that the run has passed with the old code.
    pub(crate) declined_patches: BTreeSet<String>,
    /// The operation that has last begun or ended.
    pub(crate) last: Option<usize>,
    pub(crate) running_attempts: usize,
    pub(crate) is_stopping: bool,
    /// Whether a remote function is reacting to an event. No operation is polled meanwhile, and nothing is staged.
    pub(crate) is_deciding: bool,
    /// Whether the process of a remote function is gone or leaves.
    pub(crate) is_interrupted: bool,
    /// How many processes have ended while they ran the function for this execution.
    pub(crate) lost_decisions: u32,
    /// Whether another execution takes over the history, so that this one must stage nothing.
    pub(crate) is_replaced: bool,
    /// The process that runs the steps, if that is not the node's.
    pub(crate) remote_process: Option<u64>,
    /// Counts the calls and reminders that the function may have to react to.
    pub(crate) events: u64,
    pub(crate) blocked: Option<String>,
    pub(crate) stop: Option<Stop>,
    pub(crate) progress: Option<Value>,
    pub(crate) attributes: BTreeMap<String, String>,
    pub(crate) cancelled_children: Vec<usize>,
    pub(crate) untaken_signals: Vec<String>,
    pub(crate) exchanges: Exchanges,
    pub(crate) staged: Staged,
    /// The revisions of the journal that a turn has written, and that the store has.
    pub(crate) written_revision: u64,
    pub(crate) stored_revision: u64,
}

/// What the next turn stores.
#[derive(Default)]
pub(crate) struct Staged {
    pub(crate) summary: Summary,
    pub(crate) rows: BTreeMap<String, Bytes>,
    /// In order. `None` deletes the row.
    pub(crate) messages: Vec<(String, Option<Bytes>)>,
    pub(crate) cancelled_children: Vec<usize>,
    pub(crate) untaken_signals: Vec<String>,
    pub(crate) exchanges: Exchanges,
    pub(crate) progress: Option<Value>,
    pub(crate) end: Option<End>,
    pub(crate) running_attempts: usize,
}

/// An execution between two polls.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) status: RunStatus,
    pub(crate) detail: String,
    pub(crate) stop: Option<Stop>,
    pub(crate) revision: u64,
    pub(crate) entries: usize,
    pub(crate) next_at: Option<u64>,
    pub(crate) is_working: bool,
    pub(crate) is_queued: bool,
    pub(crate) attributes: BTreeMap<String, String>,
    /// The events that the function has seen.
    pub(crate) events: u64,
}

pub(crate) enum End {
    Completed(Value),
    Stopped(Stop),
    Restarted(Value),
    /// A remote function has to continue in another process.
    Interrupted,
}

// === impl Execution ===

impl Execution {
    pub(crate) fn new(
        settings: Arc<Settings>,
        node: NodeRef,
        workflow: &str,
        id: &str,
        head: Head,
        history: History,
    ) -> Self {
        let cancelled = CancellationToken::new();
        if head.is_cancelled {
            cancelled.cancel();
        }
        let (skipped, skipped_by) = (head.skipped.clone(), head.skipped_by.clone());
        let inner = Inner {
            history,
            skipped,
            skipped_by,
            attributes: head.info.attributes.clone(),
            ..Inner::default()
        };
        Self {
            settings,
            activation: None,
            counters: Counters::of(&node, workflow),
            process: Process::of(&node),
            node,
            workflow: workflow.to_owned(),
            id: id.to_owned(),
            trace: head.trace(),
            head,
            replayed: CancellationToken::new(),
            caught_up: CancellationToken::new(),
            cancelled,
            stored: Notify::new(),
            staged: Notify::new(),
            written: Notify::new(),
            driver: AtomicWaker::new(),
            inner: Mutex::new(inner),
        }
    }

    pub(crate) fn now(&self) -> u64 {
        value::unix_ms(self.node.now()).saturating_add(self.settings.skipped_ms())
    }

    /// Identifies the process that runs the steps, until it restarts.
    pub(crate) fn process_id(&self) -> u64 {
        self.inner.lock().remote_process.map_or(self.process.id, |remote| mix(self.process.id, remote))
    }

    /// Whether nothing has been staged yet, because a remote function has not reached the end of its journal.
    pub(crate) fn is_replaying(&self) -> bool {
        self.inner.lock().staged.summary.revision == 0
    }

    /// Lets the failing operations try again at once.
    pub(crate) fn end_backoffs(&self) {
        {
            let Inner { history, waits, failing, .. } = &mut *self.inner.lock();
            for &number in &*failing {
                history.journal.update(number, |entry| entry.until = entry.until.min(Some(self.now())));
                waits.wake(number);
            }
        }
        self.notify();
    }

    /// The version that a program needs for this run, if it is higher than this one's.
    pub(crate) fn missing_version(&self) -> Option<u32> {
        let needed = self.head.info.version.max(self.inner.lock().history.journal.patch_version);
        (needed > self.settings.version).then_some(needed)
    }

    /// Matches an operation with the journal, or adds it. Returns its number, or `None` if the run is blocked.
    pub(crate) fn enter(&self, entry: Entry, lineage: u64) -> Option<usize> {
        let inner = &mut *self.inner.lock();
        inner.blocked.is_none().then_some(())?;
        let entered = self.match_or_add(inner, Entry { started: self.now(), ..entry }, lineage);
        entered.map(|number| *inner.last.insert(number)).map_err(|why| inner.block(why)).ok()
    }

    /// Whether the journal shows that a branch has no further operations.
    pub(crate) fn has_ended(&self, journal: &Journal, branch: BranchId) -> bool {
        match branch {
            Some((fork, index)) => journal[fork].outcome.is_some() || journal[fork].first == Some(index),
            None => matches!(self.head.info.status, RunStatus::Completed | RunStatus::Failed),
        }
    }

    fn match_or_add(&self, inner: &mut Inner, entry: Entry, lineage: u64) -> Result<usize, String> {
        let (journal, Settings { entries_max, bytes_max, .. }) =
            (&mut inner.history.journal, &*self.settings);
        if let Some(number) = journal.ahead(entry.branch) {
            let recorded = &journal[number];
            if (recorded.kind, &recorded.name) != (entry.kind, &entry.name) {
                return Err(mismatch(format_args!("the code has {entry} where the journal has {recorded}")));
            }
            // New code may tell what earlier code has not.
            let has_other_content =
                recorded.content != 0 && entry.content != 0 && recorded.content != entry.content;
            if recorded.fingerprint != entry.fingerprint || has_other_content {
                return Err(mismatch(format_args!("{entry} has other arguments than in the journal")));
            }
            if entry.branch.is_none() && recorded.seen != entry.seen {
                return Err(mismatch(format_args!("{entry} follows another result than in the journal")));
            }
            journal.pass(number);
            return Ok(number);
        }
        if self.has_ended(journal, entry.branch) {
            return Err(mismatch(format_args!("the code has {entry} where the journal ends")));
        }
        if !(1..=NAME_BYTES_MAX).contains(&entry.name.len()) {
            return Err(format!("a name must have 1 to {NAME_BYTES_MAX} bytes: {entry}"));
        }
        let room = self.room();
        let is_full =
            journal.len() / room >= *entries_max || (journal.bytes + entry.bytes()) / room > *bytes_max;
        // A mark precedes the restart that empties the journal.
        if is_full && entry.kind != Kind::Mark {
            return Err(format!("{entry}: {}", self.journal_is_full(entry.branch)));
        }
        let key = ids::new_key(&self.head, journal, &entry, lineage);
        let seen = if entry.branch.is_some() { journal.next_order } else { entry.seen };
        Ok(journal.push(Entry { key, seen, ..entry }))
    }

    /// Whether the journal is half full.
    pub(crate) fn is_long(&self, journal: &Journal) -> bool {
        journal.len() > self.settings.entries_max / 2 || journal.bytes > self.settings.bytes_max / 2
    }

    /// The factor on the limits of the journal.
    pub(crate) fn room(&self) -> usize {
        if self.cancelled.is_cancelled() { CANCELLED_ROOM } else { 1 }
    }

    pub(crate) fn journal_is_full(&self, branch: BranchId) -> String {
        let Settings { entries_max, bytes_max, .. } = &*self.settings;
        let advice = match branch {
            _ if self.settings.is_remote => "raise the workflow's limit of operations, and restart long runs",
            Some(_) => "raise `.journal_max(…)`, and let new runs pass their items to children in batches",
            None => "raise `.journal_max(…)`, and return `flow.restart(…)` when `flow.is_long()`",
        };
        format!("the journal is full ({entries_max} operations or {bytes_max} bytes); {advice}")
    }

    /// Blocks the run until a replay gets past this point.
    pub(crate) async fn block<T>(&self, why: String) -> T {
        self.inner.lock().block(why);
        pending().await
    }

    /// Makes the driver poll the function. The run counts as working until it has.
    pub(crate) fn notify(&self) {
        self.inner.lock().events += 1;
        self.driver.wake();
    }
}

/// The message for code that does not fit a journal.
pub(crate) fn mismatch(what: impl Display) -> String {
    format!("{what}; restore the earlier code for this run, behind `flow.version` or `flow.patched`")
}

// === impl Inner ===

impl Inner {
    pub(crate) fn block(&mut self, why: impl Display) {
        self.blocked.get_or_insert_with(|| shortened(why));
    }

    /// Where the function is, for a message.
    pub(crate) fn place(&self) -> String {
        let last = self.last.filter(|number| *number < self.history.journal.len());
        last.map_or_else(|| "at its start".to_owned(), |it| format!("after {}", self.history.journal[it]))
    }

    /// Whether the run has to be resumed after a crash, without waiting for anything.
    pub(crate) const fn is_working(&self) -> bool {
        self.is_deciding || self.staged.summary.is_working || self.staged.summary.events != self.events
    }

    /// Ends these operations as failed, now or when the function reaches them.
    pub(crate) fn skip(&mut self, numbers: &[usize], by: &str) {
        self.skipped.extend(numbers);
        by.clone_into(&mut self.skipped_by);
        numbers.iter().filter_map(|number| self.open.get(number)).for_each(CancellationToken::cancel);
    }

    /// Stages the changes of the last polls, and returns whether a turn is needed.
    pub(crate) fn stage(&mut self, events: u64, is_woken: bool, end: Option<End>) -> bool {
        if self.blocked.is_some() {
            self.return_all_tickets();
        }
        let is_working = is_woken
            || end.is_some()
            || self.is_deciding
            || self.open.len() > self.waits.len() + self.queued.len();
        let (status, detail) = self.status(is_working);
        let Self { history: History { journal, inbox, .. }, staged, .. } = self;
        let summary = Summary {
            status,
            detail,
            stop: self.stop.clone(),
            revision: journal.revision,
            entries: journal.len(),
            next_at: self.waits.next_at(),
            is_working,
            is_queued: !self.queued.is_empty(),
            attributes: self.attributes.clone(),
            events,
        };
        let is_changed = summary != staged.summary || end.is_some();
        staged.rows.extend(journal.take_changed_rows());
        staged.messages.append(&mut inbox.changes);
        staged.cancelled_children.append(&mut self.cancelled_children);
        staged.untaken_signals.append(&mut self.untaken_signals);
        tickets::merge(&mut staged.exchanges, std::mem::take(&mut self.exchanges));
        staged.progress = self.progress.take().or_else(|| staged.progress.take());
        (staged.summary, staged.end, staged.running_attempts) = (summary, end, self.running_attempts);
        is_changed
    }

    /// The status of the run, and its detail.
    fn status(&self, is_working: bool) -> (RunStatus, String) {
        let journal = &self.history.journal;
        // This runs after every poll, so it allocates once.
        let describe = |mut text: String, number: &usize| {
            let entry = &journal[*number];
            let is_queued =
                self.queued.contains(number) || entry.tickets.iter().any(|it| it.granted_ms.is_none());
            let separator = if text.is_empty() { "" } else { ", " };
            let permit = if is_queued { "a permit for " } else { "" };
            text.reserve(entry.name.len() + DESCRIPTION_BYTES);
            write!(text, "{separator}{permit}{entry}").expect("a string accepts any text");
            text
        };
        let current = || self.open.keys().take(3).fold(String::new(), describe);
        match (&self.blocked, self.failing.first().map(|it| &journal[*it])) {
            (Some(why), _) => (RunStatus::Blocked, why.clone()),
            (_, Some(entry @ Entry { failures, error, .. })) => {
                let error = error.as_deref().unwrap_or_default();
                (RunStatus::Retrying, format!("attempt {} of {entry} failed: {error}", 1.max(*failures)))
            }
            _ if self.stop.is_some() || self.compensating_forks > 0 => (RunStatus::Compensating, current()),
            _ => (if is_working { RunStatus::Running } else { RunStatus::Waiting }, current()),
        }
    }
}
