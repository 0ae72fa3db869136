//! Tries steps and calls until they have an outcome.

use std::{fmt, future::pending, panic::AssertUnwindSafe, sync::atomic::Ordering::Relaxed, time::Duration};

use bytes::Bytes;
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, OptionFuture},
};
use qmesh::{Backoff, HumanDuration, server::panic_message};
use tokio::{sync::OwnedSemaphorePermit, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    journal::Outcome,
    operation::{Operation, Scope},
    stop::{Cause, Stop, shortened},
    value::{self, VALUE_BYTES_MAX},
};

/// The default delay after a failed attempt.
const ATTEMPT_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(1));
/// The default timeout for one attempt of a step.
const STEP_TIMEOUT: Duration = Duration::from_mins(5);
/// How long a call is repeated while its outcome is unknown. A receiver recognizes a repeat for 24 hours.
const UNKNOWN_MAX: Duration = Duration::from_hours(23);
/// A stored time may be this far ahead because another node's clock is.
const SKEW_MAX: Duration = Duration::from_secs(10);

/// One attempt of a [step](crate::Flow::step). It displays as its [`id`](Self::id).
#[derive(Clone, Debug)]
pub struct Attempt {
    /// The same for all attempts of this step, and for no other step. Pass it on as an idempotency key.
    pub id: String,
    /// Counts from 1. An attempt that a crash or a move has interrupted is repeated with the same number.
    pub number: u32,
    cancelled: CancellationToken,
}

/// The body of a step. The inner error means that its result cannot be encoded.
pub(crate) type Body<'a> =
    Box<dyn FnMut(Attempt) -> BoxFuture<'a, Result<Result<Bytes, String>, Stop>> + Send + 'a>;

pub(crate) struct Policy {
    pub(crate) attempts: u32,
    pub(crate) backoff: Backoff,
    pub(crate) timeout: Duration,
    pub(crate) concurrency: Option<usize>,
}

impl Policy {
    pub(crate) const DEFAULT: Self =
        Self { attempts: u32::MAX, backoff: ATTEMPT_BACKOFF, timeout: STEP_TIMEOUT, concurrency: None };
}

impl Attempt {
    /// Resolves when the run or the branch is cancelled. Compensation waits for a running attempt, so a long one
    /// should then return.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn cancelled(&self) {
        self.cancelled.cancelled().await;
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.id)
    }
}

impl Operation<'_> {
    pub(crate) async fn step(self, scope: &Scope, policy: &Policy, mut body: Body<'_>) -> Outcome {
        if self.read(|entry| entry.unknown_since.is_some()) {
            self.replayed().await;
            self.update(|entry| entry.resumptions = entry.resumptions.saturating_add(1));
        }
        loop {
            let Some(_permit) = self.admit(scope, policy).await else { return Outcome::cancelled() };
            let number = self.read(|entry| entry.failures).saturating_add(1);
            let attempt = Attempt { id: self.id(), number, cancelled: scope.cancelled.clone() };
            let running = AssertUnwindSafe(async { body(attempt).await }).catch_unwind();
            let running = async {
                let ended = scope.lost.run_until_cancelled(timeout(policy.timeout, running)).await;
                self.update(|entry| entry.unknown_since = None);
                match ended {
                    Some(Ok(Ok(Ok(Ok(value))))) => Outcome::Value(value),
                    Some(Ok(Ok(Ok(Err(why))))) => {
                        self.block(format!("its result cannot be stored: {why}")).await
                    }
                    Some(Ok(Ok(Err(stop)))) => Outcome::Stopped(stop),
                    Some(Ok(Err(panic))) => {
                        self.block(format!("it panicked ({}); repair the cause", panic_message(&*panic)))
                            .await
                    }
                    Some(Err(_elapsed)) => {
                        let why = format!("it timed out after {}", HumanDuration(policy.timeout));
                        Outcome::Stopped(Stop::new(Cause::Timeout, why))
                    }
                    None => Outcome::cancelled(),
                }
            };
            match self.attempt(Box::pin(running)).await {
                Outcome::Stopped(_) if scope.cancelled.is_cancelled() => return Outcome::cancelled(),
                Outcome::Stopped(stop) if stop.cause != Cause::Permanent && number < policy.attempts => {
                    self.back_off(policy, stop.message());
                }
                Outcome::Stopped(stop) => {
                    self.update(|entry| entry.failures = number);
                    return Outcome::Stopped(stop);
                }
                outcome => return outcome,
            }
        }
    }

    /// Makes the entry's call. Once it may have taken effect, only a response ends it.
    pub(crate) async fn call(self, scope: &Scope, policy: &Policy) -> Outcome {
        loop {
            let unknown_since = self.read(|entry| entry.unknown_since);
            let Some(_permit) = self.admit(scope, policy).await else { return Outcome::cancelled() };
            if unknown_since.is_some_and(|since| value::later(since, UNKNOWN_MAX) < self.execution.now()) {
                let why = "its outcome has been unknown for 23 hours, so the receiver may no longer recognize a \
                           repeat; check that a repeat is harmless";
                return self.block(why.to_owned()).await;
            }
            let failure = match self.attempt(Box::pin(self.send())).await {
                Outcome::Failure(failure) if !failure.is_key_reused() => failure,
                outcome => return outcome,
            };
            if unknown_since.is_none() && failure.outcome() != qmesh::Outcome::Unknown {
                self.update(|entry| entry.unknown_since = None);
                if self.read(|entry| entry.failures).saturating_add(1) >= policy.attempts {
                    return Outcome::Failure(failure);
                }
            }
            self.back_off(policy, &failure.to_string());
        }
    }

    async fn send(self) -> Outcome {
        let (call, failures, rejections) = self.read(|it| (it.call.clone(), it.failures, it.rejections));
        let activation = self.execution.activation.as_ref().expect("a replay test stores nothing");
        let (call, id) =
            (call.expect("an open call is in the journal"), format!("{}-{rejections}", self.id()));
        activation.call(&call, &id, failures).await.map_or_else(Outcome::Failure, Outcome::Response)
    }

    /// Blocks the run if the journal has no room for the outcome.
    pub(crate) async fn check_size(self, outcome: Outcome) -> Outcome {
        if let Err(why) = value::check_size(outcome.bytes(), VALUE_BYTES_MAX * self.execution.room()) {
            return self.block(format!("its result cannot be stored: {why}")).await;
        }
        // The result that crosses the limit is kept, so that its step need not run again.
        let bytes = self.execution.inner.lock().history.journal.bytes;
        if outcome.bytes() > 0 && bytes / self.execution.room() > self.execution.settings.bytes_max {
            return self.block(self.execution.journal_is_full()).await;
        }
        outcome
    }

    pub(crate) fn back_off(self, policy: &Policy, error: &str) {
        let (now, random) = (self.execution.now(), self.execution.node.random());
        self.update(|entry| {
            entry.until = Some(value::later(now, policy.backoff.delay(entry.failures, random)));
            (entry.failures, entry.error) = (entry.failures.saturating_add(1), Some(shortened(error)));
        });
        self.execution.inner.lock().failing.insert(self.number);
    }

    /// Waits for the backoff and a permit, and stores that an attempt begins. Returns `None` after a cancellation,
    /// unless an earlier attempt has no outcome: that one could take effect after its compensation.
    async fn admit(self, scope: &Scope, policy: &Policy) -> Option<Option<OwnedSemaphorePermit>> {
        let uncancelled = self.read(|entry| entry.unknown_since.map(|_| Scope::default()));
        let scope = uncancelled.as_ref().unwrap_or(scope);
        if let Some(until) = self.read(|entry| entry.until) {
            // The clock may have been set back since the backoff was stored.
            let now = self.execution.now();
            let longest = policy.backoff.without_jitter(self.read(|entry| entry.failures.saturating_sub(1)));
            if until > value::later(now, longest.saturating_add(SKEW_MAX)) {
                self.update(|entry| entry.until = Some(now));
            }
            self.wait(None, scope).await;
            self.update(|entry| entry.until = None);
        }
        self.replayed().await;
        let permits = |limit| self.execution.settings.permits(self.read(ToString::to_string), limit);
        let acquiring = OptionFuture::from(policy.concurrency.map(|limit| permits(limit).acquire_owned()));
        let permit = scope.cancelled.run_until_cancelled(acquiring).await?;
        if uncancelled.is_none() {
            self.update(|entry| entry.unknown_since = Some(self.execution.now()));
            self.execution.inner.lock().unsent.insert(self.number);
        }
        self.stored().await;
        (!scope.cancelled.is_cancelled()).then(|| permit.map(|it| it.expect("the semaphore is never closed")))
    }

    /// Runs an attempt in a span of the run's trace, unless the execution is ending.
    async fn attempt(self, work: BoxFuture<'_, Outcome>) -> Outcome {
        let execution = self.execution;
        let may_begin = {
            let mut inner = execution.inner.lock();
            let may_begin = !inner.is_stopping && inner.blocked.is_none();
            if may_begin {
                inner.running_attempts += 1;
                inner.unsent.remove(&self.number);
            }
            may_begin
        };
        if !may_begin {
            return pending().await;
        }
        let span =
            self.read(|it| execution.node.span(format_args!("{} {}", it.kind, it.name), &execution.trace));
        let outcome = match &span {
            Some(span) => span.within(work).await,
            None => work.await,
        };
        execution.inner.lock().running_attempts -= 1;
        execution.counters.attempts[usize::from(outcome.error().is_some())].fetch_add(1, Relaxed);
        if let Some(mut span) = span.filter(|_| outcome.error().is_some()) {
            span.fail(if let Outcome::Failure(failure) = &outcome { Some(failure) } else { None });
        }
        outcome
    }
}
