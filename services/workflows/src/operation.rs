//! What all kinds of operations share: their journal entry, waits, and the commit before an effect.

use std::{
    fmt::Display,
    future::{pending, poll_fn},
    pin::pin,
    task::{Context, Poll},
    thread,
};

use bytes::Bytes;
use qmesh::{Failure, Reason};
use tokio_util::sync::CancellationToken;

use crate::{
    execution::{Execution, Inner, mismatch},
    ids,
    journal::{Entry, Kind, Outcome},
    loss::Loss,
    order::Rank,
    reading::Reading,
    stop::{Stop, shortened},
    waits::Expected,
};

/// An entry of a running function's journal.
#[derive(Clone, Copy)]
pub(crate) struct Operation<'a> {
    pub(crate) execution: &'a Execution,
    pub(crate) number: usize,
}

/// How a branch can be stopped.
#[derive(Clone, Default)]
pub(crate) struct Scope {
    /// No further attempt begins.
    pub(crate) cancelled: CancellationToken,
    /// The branch has lost a race, so running steps are dropped too.
    pub(crate) lost: CancellationToken,
}

/// Decodes a stored result, and tells what its type drops.
pub(crate) type Decode<T> = fn(&[u8]) -> Result<(T, Reading), String>;

/// Why a wait has ended.
pub(crate) enum Resumed {
    Due,
    Message(Bytes),
    Cancelled,
}

/// Blocks the run if the function drops an open operation, because a replay could not do the same.
struct Open<'a>(Operation<'a>);

impl Operation<'_> {
    pub(crate) fn read<T>(self, read: impl FnOnce(&Entry) -> T) -> T {
        read(&self.execution.inner.lock().history.journal[self.number])
    }

    pub(crate) fn update<T>(self, change: impl FnOnce(&mut Entry) -> T) -> T {
        self.execution.inner.lock().history.journal.update(self.number, change)
    }

    pub(crate) fn id(self) -> String {
        self.read(|entry| ids::of_operation(&self.execution.head, self.number, entry))
    }

    /// Returns the recorded outcome. If there is none, runs `work` and records its outcome.
    pub(crate) async fn run(self, work: impl Future<Output = Outcome>) -> Outcome {
        if let Some(outcome) = self.read(|entry| entry.outcome.clone()) {
            self.turn().await;
            return outcome;
        }
        let skipped = CancellationToken::new();
        if self.execution.inner.lock().skipped.contains(&self.number) {
            skipped.cancel();
        }
        // In a cancelled run, the operation only has to end.
        let is_blocked =
            |it: &Entry| it.is_blocked && (it.kind == Kind::Undo || !self.execution.cancelled.is_cancelled());
        let why = self.read(|entry| is_blocked(entry).then(|| needs_operator(entry)));
        if let Some(why) = why.filter(|_| !skipped.is_cancelled()) {
            return self.execution.block(why).await;
        }
        let _open = Open::new(self, skipped.clone());
        self.branches_started().await;
        let outcome = match skipped.run_until_cancelled(work).await {
            Some(outcome) => outcome,
            None => {
                self.replayed().await;
                self.give_up()
            }
        };
        self.end(outcome.clone());
        outcome
    }

    /// In a replay, waits until the branches have received all outcomes that came before this one.
    pub(crate) async fn turn(self) {
        if self.execution.replayed.is_cancelled() || self.read(|entry| entry.branch.is_none()) {
            return;
        }
        poll_fn(|cx| {
            let Inner { history, order, .. } = &mut *self.execution.inner.lock();
            let (journal, entry) = (&history.journal, &history.journal[self.number]);
            let inferred = || Rank::Inferred {
                ended: entry.ended.unwrap_or(0),
                next: journal.ahead(entry.branch).unwrap_or(usize::MAX),
            };
            order.poll_turn(self.number, entry.order.map_or_else(inferred, Rank::Recorded), cx.waker())
        })
        .await;
    }

    /// Waits until no branch is in its first poll. That needs no waker, because a fork polls each new branch again.
    pub(crate) async fn branches_started(self) {
        poll_fn(|_| if self.execution.inner.lock().starting == 0 { Poll::Ready(()) } else { Poll::Pending })
            .await;
    }

    /// The outcome of an operation that an operator has skipped.
    fn give_up(self) -> Outcome {
        self.execution.settings.permits.withdraw(&self.claimant());
        let mut inner = self.execution.inner.lock();
        let why = format!("skipped by {}", inner.skipped_by);
        inner.waits.remove(self.number);
        match inner.history.journal[self.number].kind {
            Kind::Call => {
                return Outcome::Failure(Failure::new(qmesh::Outcome::Unknown, Reason::Cancelled, why));
            }
            Kind::Child => inner.cancelled_children.push(self.number),
            _ => {}
        }
        Outcome::Stopped(why.into())
    }

    pub(crate) fn end(self, outcome: Outcome) {
        let inner = &mut *self.execution.inner.lock();
        inner.return_tickets(self.number);
        inner.history.journal.end(self.number, outcome, self.execution.now());
        inner.open.remove(&self.number);
        inner.failing.remove(&self.number);
        inner.unsent.remove(&self.number);
        inner.last = Some(self.number);
    }

    /// Decodes the outcome of a step, signal or child, and returns the value with its hash.
    pub(crate) async fn result<T>(self, outcome: Outcome, decode: Decode<T>) -> Result<(T, u64), Stop> {
        let why = match outcome {
            Outcome::Stopped(stop) => return Err(stop),
            Outcome::Value(bytes) => {
                match decode(&bytes)
                    .and_then(|(value, it)| self.check_loss(&it.loss).map(|()| (value, it.hash)))
                {
                    Ok(value) => return Ok(value),
                    Err(why) => why,
                }
            }
            Outcome::Done | Outcome::Response(_) | Outcome::Failure(_) => "it has no value".to_owned(),
        };
        self.unreadable(why).await
    }

    /// Records how much of a new result its type ignores, and fails if a replay ignores more.
    pub(crate) fn check_loss(self, loss: &Loss) -> Result<(), String> {
        match self.read(|entry| (entry.ignored, entry.kind)) {
            (Some(at_first), _) => loss.check(at_first),
            _ if self.execution.replayed.is_cancelled() => {
                self.update(|entry| entry.ignored = Some(loss.count));
                Ok(())
            }
            // 0.1.3 has recorded nothing. Only a step is known to have written its own type.
            (None, Kind::Step) => loss.check(0),
            (None, _) => Ok(()),
        }
    }

    pub(crate) async fn unreadable<T>(self, why: String) -> T {
        let what = self.read(|entry| format!("the recorded result of {entry} does not fit its type ({why})"));
        self.execution.block(mismatch(what)).await
    }

    /// Blocks the run until an operator retries it.
    pub(crate) async fn block<T>(self, why: String) -> T {
        self.mark_blocked(why);
        pending().await
    }

    fn mark_blocked(self, why: impl Display) {
        self.update(|entry| (entry.is_blocked, entry.error) = (true, Some(shortened(why))));
        let why = self.read(needs_operator);
        self.execution.inner.lock().block(why);
    }

    pub(crate) async fn replayed(self) {
        self.execution.replayed.cancelled().await;
    }

    /// Waits until the journal so far is stored.
    pub(crate) async fn stored(self) {
        let revision = self.execution.inner.lock().history.journal.revision;
        loop {
            let stored = self.execution.stored.notified();
            if self.execution.inner.lock().stored_revision >= revision {
                return;
            }
            stored.await;
        }
    }

    /// Waits for the entry's `until`, or for a message. The run needs no memory meanwhile.
    pub(crate) async fn wait(self, expected: Option<&Expected>, scope: &Scope) -> Resumed {
        let mut cancelled = pin!(scope.cancelled.cancelled());
        let resumed = poll_fn(|cx| {
            let is_cancelled = cancelled.as_mut().poll(cx).is_ready();
            self.poll_wait(cx, expected, is_cancelled)
        });
        let resumed = resumed.await;
        self.replayed().await;
        resumed
    }

    fn poll_wait(self, cx: &Context<'_>, expected: Option<&Expected>, is_cancelled: bool) -> Poll<Resumed> {
        let (Inner { history, waits, .. }, now) = (&mut *self.execution.inner.lock(), self.execution.now());
        let (is_chosen, until) = (waits.remove(self.number), history.journal[self.number].until);
        if is_cancelled {
            return Poll::Ready(Resumed::Cancelled);
        }
        let message = expected.and_then(|it| history.inbox.first(&it.source, &it.fits));
        let message = message.map(|(number, message)| (number, message.at.min(now)));
        let message = message.filter(|(_, at)| until.is_none_or(|until| *at <= until));
        let ready_at = message.map(|(_, at)| at).or(until);
        if is_chosen && ready_at.is_some_and(|at| at <= waits.next_at().unwrap_or(now).min(now)) {
            let taken =
                expected.zip(message).and_then(|(it, (number, _))| history.inbox.take(&it.source, number));
            if history.journal[self.number].kind == Kind::Signal {
                history
                    .journal
                    .update(self.number, |entry| entry.message = message.map(|(number, _)| number));
            }
            return Poll::Ready(taken.map_or(Resumed::Due, Resumed::Message));
        }
        waits.insert(self.number, ready_at, expected, cx.waker());
        Poll::Pending
    }
}

fn needs_operator(entry: &Entry) -> String {
    format!("{entry}: {}; then run `qmesh workflow retry`", entry.error.as_deref().unwrap_or_default())
}

impl<'a> Open<'a> {
    fn new(operation: Operation<'a>, skipped: CancellationToken) -> Self {
        let Inner { history, open, failing, .. } = &mut *operation.execution.inner.lock();
        open.insert(operation.number, skipped);
        failing.extend((history.journal[operation.number].failures > 0).then_some(operation.number));
        Self(operation)
    }
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        let is_open = self.0.execution.inner.lock().open.remove(&self.0.number).is_some();
        if is_open && !thread::panicking() {
            self.0.mark_blocked("the function dropped it; replace `select!` and `timeout` with `flow.race`");
        }
    }
}
