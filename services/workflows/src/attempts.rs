//! Tries steps and calls until they have an outcome.

use std::{
    fmt,
    future::{pending, poll_fn},
    mem::DropGuard,
    panic::AssertUnwindSafe,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::Poll,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use qmesh::{Backoff, HumanDuration, Reason, server::panic_message};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::{
    heartbeats::{CHECKPOINT_BYTES_MAX, Heartbeats},
    ids,
    journal::Outcome,
    limit::Limit,
    operation::{Operation, Scope},
    permits::{Claimant, Permit},
    process::Isolation,
    stop::{Cause, Stop, shortened},
    value::{self, VALUE_BYTES_MAX},
};

/// The default delay after a failed attempt.
const ATTEMPT_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(1));
/// The default timeout for one attempt of a step without heartbeats.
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
    heartbeats: Arc<Heartbeats>,
}

/// The body of a step. The inner error means that its result cannot be encoded.
pub(crate) type Body<'a> =
    Box<dyn FnMut(Attempt) -> BoxFuture<'a, Result<Result<Bytes, String>, Stop>> + Send + 'a>;

/// How a step or a call is attempted. The methods of [`Step`](crate::Step) describe the fields.
#[derive(Debug)]
#[expect(missing_docs, reason = "those methods have them")]
pub struct Policy {
    pub attempts: u32,
    pub backoff: Backoff,
    pub timeout: Option<Duration>,
    pub heartbeat_timeout: Option<Duration>,
    pub concurrency: Option<usize>,
    pub(crate) limits: Vec<Limit>,
}

/// What an attempt holds while it runs.
struct Admission {
    _permit: Option<Permit>,
    isolation: Option<Isolation>,
}

impl Policy {
    /// Without any limit on attempts.
    pub const DEFAULT: Self = Self {
        attempts: u32::MAX,
        backoff: ATTEMPT_BACKOFF,
        timeout: None,
        heartbeat_timeout: None,
        concurrency: None,
        limits: Vec::new(),
    };

    /// Lets each attempt wait for a limit that holds for the whole mesh.
    pub fn add_limit(&mut self, limit: Limit) {
        limit.add_to(&mut self.limits);
    }

    fn attempt_timeout(&self) -> Duration {
        let default = if self.heartbeat_timeout.is_some() { Duration::MAX } else { STEP_TIMEOUT };
        self.timeout.unwrap_or(default)
    }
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

    /// Reports that the attempt is [alive](crate::Step::heartbeat_timeout), and how far it has got. The checkpoint is
    /// stored at most once a second, so after a crash the next attempt may get an earlier one.
    ///
    /// # Errors
    /// The checkpoint cannot be encoded, or exceeds 16 KiB. The error is [permanent](Stop::permanent).
    pub fn heartbeat(&self, checkpoint: &impl Serialize) -> Result<(), Stop> {
        let encoded = value::encode(checkpoint);
        let encoded = encoded.and_then(|it| value::check_size(it.len(), CHECKPOINT_BYTES_MAX).map(|()| it));
        let invalid = |why| Stop::permanent(format_args!("the checkpoint cannot be stored: {why}"));
        self.heartbeats.beat(encoded.map_err(invalid)?);
        Ok(())
    }

    /// The checkpoint of the step's latest [heartbeat](Self::heartbeat), also from an earlier attempt.
    ///
    /// # Errors
    /// The checkpoint is no `T`.
    pub fn checkpoint<T: DeserializeOwned>(&self) -> Result<Option<T>, Stop> {
        let checkpoint = self.heartbeats.checkpoint().map(|it| value::decode(&it)).transpose();
        Ok(checkpoint.map_err(|why| format!("the checkpoint does not fit its type: {why}"))?)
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
            if !self.count_interruption(scope).await {
                return Outcome::cancelled();
            }
        }
        loop {
            let Some(admission) = self.admit(scope, policy).await else { return Outcome::cancelled() };
            let number = self.read(|entry| entry.failures).saturating_add(1);
            match self.attempt(Box::pin(self.run_body(&mut body, admission, scope, policy))).await {
                // The driver ends this execution, and the next one repeats the attempt.
                Outcome::Stopped(stop) if stop.is_interrupted => return pending().await,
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

    async fn run_body(
        self,
        body: &mut Body<'_>,
        mut admission: Admission,
        scope: &Scope,
        policy: &Policy,
    ) -> Outcome {
        let (failures, checkpoint) = self.read(|entry| (entry.failures, entry.checkpoint.clone()));
        let heartbeats = Arc::new(Heartbeats::new(checkpoint));
        let attempt = Attempt {
            id: self.id(),
            number: failures.saturating_add(1),
            cancelled: scope.cancelled.clone(),
            heartbeats: Arc::clone(&heartbeats),
        };
        let running = AssertUnwindSafe(async { body(attempt).await }).catch_unwind();
        let timed_out = |what, time| {
            Outcome::Stopped(Stop::new(Cause::Timeout, format!("{what} {}", HumanDuration(time))))
        };
        let ended = tokio::select! {
            biased;
            () = scope.lost.cancelled() => Ok(Outcome::cancelled()),
            ended = timeout(policy.attempt_timeout(), running) => match ended {
                Ok(Ok(Ok(Ok(value)))) => Ok(Outcome::Value(value)),
                Ok(Ok(Ok(Err(why)))) => Err(format!("its result cannot be stored: {why}")),
                Ok(Ok(Err(stop))) => Ok(Outcome::Stopped(stop)),
                Ok(Err(panic)) => Err(format!("it panicked ({}); repair the cause", panic_message(&*panic))),
                Err(_elapsed) => Ok(timed_out("it timed out after", policy.attempt_timeout())),
            },
            time = heartbeats.missed(policy.heartbeat_timeout) => Ok(timed_out("it sent no heartbeat for", time)),
            never = self.store_checkpoints(&heartbeats) => match never {},
            never = self.end_isolation(admission.isolation.take()) => match never {},
        };
        self.store_checkpoint(&heartbeats);
        if !matches!(&ended, Ok(Outcome::Stopped(stop)) if stop.is_interrupted) {
            self.update(|entry| {
                (entry.unknown_since, entry.process, entry.is_isolated) = Default::default();
                (entry.crashes, entry.isolated_crashes) = (0, 0);
            });
        }
        match ended {
            Ok(outcome) => outcome,
            Err(why) => self.block(why).await,
        }
    }

    /// Makes the entry's call. Once it may still take effect, only a response ends it.
    pub(crate) async fn call(self, scope: &Scope, policy: &Policy) -> Outcome {
        loop {
            let unknown_since = self.read(|entry| entry.unknown_since);
            let Some(_admission) = self.admit(scope, policy).await else { return Outcome::cancelled() };
            if unknown_since.is_some_and(|since| value::later(since, UNKNOWN_MAX) < self.execution.now()) {
                let why = "its outcome has been unknown for 23 hours, so the receiver may no longer recognize a \
                           repeat; check that a repeat is harmless";
                return self.block(why.to_owned()).await;
            }
            let failure = match self.attempt(Box::pin(self.send())).await {
                Outcome::Failure(failure) if !failure.is_key_reused() => failure,
                outcome => return outcome,
            };
            let has_ended =
                failure.outcome() != qmesh::Outcome::Unknown || failure.reason() == Reason::Panicked;
            if unknown_since.is_none() && has_ended {
                self.update(|entry| entry.unknown_since = None);
                if self.read(|entry| entry.failures).saturating_add(1) >= policy.attempts {
                    return Outcome::Failure(failure);
                }
            }
            self.back_off(policy, &failure.to_string());
        }
    }

    async fn send(self) -> Outcome {
        let id = self.read(|entry| ids::of_call(&self.execution.head, self.number, entry));
        let (call, failures, has_key) = self.read(|it| (it.call.clone(), it.failures, !it.key.is_empty()));
        let activation = self.execution.activation.as_ref().expect("a replay test stores nothing");
        let mut call = call.expect("an open call is in the journal");
        if has_key {
            // After a restore, a child with another id may make the same call.
            call.set_unique_key(&id);
        }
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
            return self.block(self.execution.journal_is_full(self.read(|entry| entry.branch))).await;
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

    /// Waits for the backoff and the permits, and stores that an attempt begins. Returns `None` after a cancellation,
    /// unless an earlier attempt has no outcome: that one could take effect after its compensation.
    async fn admit(self, scope: &Scope, policy: &Policy) -> Option<Admission> {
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
        self.acquire_tickets(&policy.limits, scope).await?;
        let permit = match policy.concurrency {
            Some(limit) => Some(self.acquire_permit(limit, scope).await?),
            None => None,
        };
        let isolation = scope.cancelled.run_until_cancelled(self.isolate()).await?;
        self.renew_rates(&policy.limits, scope).await?;
        if uncancelled.is_none() {
            self.update(|entry| entry.unknown_since = Some(self.execution.now()));
            self.execution.inner.lock().unsent.insert(self.number);
        }
        if self.read(|entry| entry.call.is_none()) {
            let process = Some(self.execution.process_id());
            self.update(|entry| (entry.process, entry.is_isolated) = (process, isolation.is_some()));
        }
        self.stored().await;
        (!scope.cancelled.is_cancelled()).then_some(Admission { _permit: permit, isolation })
    }

    /// The run needs no memory while it waits. Returns `None` after a cancellation.
    async fn acquire_permit(self, limit: usize, scope: &Scope) -> Option<Permit> {
        let (permits, pool) = (&self.execution.settings.permits, (self.read(ToString::to_string), limit));
        let claimant = self.claimant();
        // The operation counts as waiting for a permit until this is dropped.
        let _queued = DropGuard::new((), |()| {
            self.execution.inner.lock().queued.remove(&self.number);
            permits.detach(&claimant);
        });
        let acquiring = poll_fn(|cx| {
            let is_stopping = {
                let mut inner = self.execution.inner.lock();
                inner.queued.insert(self.number);
                inner.is_stopping
            };
            if is_stopping { Poll::Pending } else { permits.poll(&pool, &claimant, cx.waker()) }
        });
        let permit = scope.cancelled.run_until_cancelled(acquiring).await;
        if permit.is_none() {
            permits.withdraw(&claimant);
        }
        permit
    }

    pub(crate) fn claimant(self) -> Claimant {
        (self.execution.id.clone(), self.number)
    }

    /// Runs an attempt in a span of the run's trace, unless the execution is ending.
    async fn attempt(self, work: BoxFuture<'_, Outcome>) -> Outcome {
        let execution = self.execution;
        let may_begin = {
            let mut inner = execution.inner.lock();
            let may_begin = !inner.is_stopping && !inner.is_interrupted && inner.blocked.is_none();
            if may_begin {
                inner.running_attempts += 1;
                inner.unsent.remove(&self.number);
            }
            may_begin
        };
        if !may_begin {
            return pending().await;
        }
        // The attempt counts as running until this is dropped.
        let running = DropGuard::new((), |()| {
            // The driver resets the count before it drops the function.
            let mut inner = execution.inner.lock();
            inner.running_attempts = inner.running_attempts.saturating_sub(1);
        });
        let span =
            self.read(|it| execution.node.span(format_args!("{} {}", it.kind, it.name), &execution.trace));
        let outcome = match &span {
            Some(span) => span.within(work).await,
            None => work.await,
        };
        drop(running);
        execution.inner.lock().return_tickets(self.number);
        execution.counters.attempts[usize::from(outcome.error().is_some())].fetch_add(1, Relaxed);
        if let Some(mut span) = span.filter(|_| outcome.error().is_some()) {
            span.fail(if let Outcome::Failure(failure) = &outcome { Some(failure) } else { None });
        }
        outcome
    }
}
