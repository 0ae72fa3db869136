//! Tracks one attempt from pick to completion, and decides whether its result counts against the instance.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::Instant;

use super::{
    instance::Instance,
    latency::{Latency, MethodSlot, stall_time},
};
use crate::{
    call::{Failure, Outcome, Reason},
    contract::Code,
    events,
    time::duration::HumanDuration,
};

/// Minimum delay before hedging, if the deadline allows it. A hedge doubles the work, so it needs more
/// evidence than avoiding a stalled instance does.
const HEDGE_MIN: Duration = Duration::from_millis(500);

/// The balancer's record of an attempt in flight. A ticket may be dropped before the attempt has a result.
/// The attempt then counts as a failure if the instance has stalled, and is ignored otherwise.
#[derive(Debug)]
pub(crate) struct Ticket {
    instance: Arc<Instance>,
    started_at: Instant,
    slot: MethodSlot,
    /// Why the instance was chosen, if the balancer chose it.
    basis: Option<Basis>,
    is_probe: bool,
    /// Whether the method usually takes less than a millisecond at this instance.
    is_quick: bool,
    /// Whether this attempt's latency is measured.
    is_sampled: bool,
    /// Whether a [`StreamTicket`] counts the attempt if its reply is a value.
    has_stream: bool,
    /// Whether the reply may be waiting for the caller, so that an abandoned attempt shows no stall.
    pub(crate) awaits_caller: bool,
    /// Whether a server fault in the reply would say nothing about the instance.
    pub(crate) excuses_fault: bool,
    has_ended: bool,
}

/// Counts the result of an attempt whose reply is a stream.
#[derive(Debug)]
pub(crate) struct StreamTicket {
    instance: Arc<Instance>,
    is_probe: bool,
}

/// A call whose result the balancer records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CountedCall {
    pub(crate) slot: MethodSlot,
    pub(crate) now: Instant,
}

/// The reason an instance was chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Basis {
    /// The call probes a suspect or ejected instance.
    Probe,
    /// The instance was drawn at random, by weight.
    Weight,
    Local,
    LessBusy,
    Faster,
    /// The preferred instance is slow or has queued calls, so the call goes to a farther instance.
    Spillover,
    /// The call updates the latency of an instance that was avoided.
    Sample,
    /// The call belongs to a sticky session.
    Sticky,
    /// The call goes to the same instance as a simultaneous call, so that both are sent in one write.
    Batch,
}

/// The kind of a handler's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AnswerKind {
    Value,
    /// A value that its service [assesses](crate::raw::Assessment) as an error.
    Declined,
    /// The service's own error, and its code if it has one.
    Error(Option<Code>),
}

impl AnswerKind {
    /// Returns the code, if it indicates a server fault.
    pub(crate) fn server_fault(self) -> Option<Code> {
        match self {
            Self::Value | Self::Declined => None,
            Self::Error(code) => code.filter(|code| code.is_server_fault()),
        }
    }
}

impl Ticket {
    #[inline]
    pub(crate) fn new(instance: &Arc<Instance>, call: CountedCall, basis: Option<Basis>) -> Self {
        let CountedCall { slot, now: started_at } = call;
        let service = &instance.service;
        let is_probe = service.has_failures() && service.with_outliers(|all, _| all.begin(instance.id));
        let mut activity = instance.activity.lock();
        activity.in_flight += 1;
        let method = &mut activity.methods[slot.index()];
        let (is_sampled, is_quick) = (method.begin(started_at), method.is_quick());
        Self {
            instance: Arc::clone(instance),
            started_at,
            slot,
            basis,
            is_probe,
            is_quick,
            is_sampled,
            has_stream: false,
            awaits_caller: false,
            excuses_fault: false,
            has_ended: false,
        }
    }

    /// Skips the latency sample. Used for calls with streams, whose duration depends on the caller.
    pub(crate) const fn skip_sample(&mut self) {
        self.is_sampled = false;
    }

    /// Leaves it to the result to count a successful reply.
    pub(crate) fn expect_stream(&mut self) -> StreamTicket {
        self.has_stream = true;
        StreamTicket { instance: Arc::clone(&self.instance), is_probe: self.is_probe }
    }

    pub(crate) const fn basis(&self) -> Option<Basis> {
        self.basis
    }

    pub(crate) const fn is_probe(&self) -> bool {
        self.is_probe
    }

    /// Whether the method usually takes less than a millisecond, and no instance of the service has failed
    /// recently.
    pub(crate) fn is_quick_and_healthy(&self) -> bool {
        self.is_quick && !self.instance.service.has_failures()
    }

    /// Returns the earliest time at which the call could be hedged: a cheap lower bound on
    /// [`hedge_at`](Self::hedge_at).
    #[inline]
    pub(crate) fn earliest_hedge_at(&self, deadline: Instant) -> Instant {
        self.started_at + self.half_timeout(deadline).min(HEDGE_MIN)
    }

    /// Returns when to hedge the call. Any reply from the instance for this method postpones that time. The
    /// wait is capped at half of the timeout, which leaves the other half for the hedge, unless the method's
    /// usual latency needs a longer wait.
    pub(crate) fn hedge_at(&self, deadline: Instant) -> Instant {
        let method = self.instance.activity.lock().methods[self.slot.index()];
        let half = self.half_timeout(deadline);
        let wait = match self.usual_us(&method) {
            0 => half,
            usual => stall_time(usual).max(HEDGE_MIN).min(half.max(Duration::from_micros(usual.into()) * 2)),
        };
        self.started_at.max(method.progress) + wait
    }

    #[inline]
    fn half_timeout(&self, deadline: Instant) -> Duration {
        deadline.saturating_duration_since(self.started_at) / 2
    }

    fn usual_us(&self, method: &Latency) -> u32 {
        method.average_us.max(self.instance.service.usual_us[self.slot.index()].load(Relaxed))
    }

    #[inline]
    pub(crate) fn end(&mut self, end: Result<AnswerKind, &Failure>) {
        match end {
            Ok(AnswerKind::Value) => self.end_with_value(),
            Ok(error) => self.end_with_error(error),
            Err(failure) => self.end_with_failure(failure),
        }
    }

    fn end_with_value(&mut self) {
        if self.is_sampled {
            let (now, started_at) = (Instant::now(), self.started_at);
            let average_us = self.release(|method| {
                method.record_success();
                method.sample(now.saturating_duration_since(started_at));
                method.progress = now;
                method.average_us
            });
            self.instance.service.usual_us[self.slot.index()].store(average_us, Relaxed);
        } else {
            self.release(Latency::record_success);
        }
        self.count_success();
    }

    #[cold]
    fn end_with_error(&mut self, error: AnswerKind) {
        self.has_stream = false;
        self.release(|method| method.record_error(Instant::now()));
        match error.server_fault() {
            Some(code) => self.count_failure((!self.excuses_fault).then(|| code.as_reason())),
            None => self.count_success(),
        }
    }

    #[cold]
    fn end_with_failure(&mut self, failure: &Failure) {
        self.release(|_| ());
        self.count_failure(blames_instance(failure).then(|| events::why(failure.detail())));
    }

    #[cold]
    fn abandon(&mut self) {
        let method = self.release(|method| *method);
        let silence = self.started_at.max(method.progress).elapsed();
        let has_stalled = !self.awaits_caller && silence >= stall_time(self.usual_us(&method));
        self.count_failure(has_stalled.then(|| format!("no answer for {}", HumanDuration(silence))));
    }

    #[inline]
    fn release<T>(&mut self, update: impl FnOnce(&mut Latency) -> T) -> T {
        self.has_ended = true;
        let mut activity = self.instance.activity.lock();
        activity.in_flight -= 1;
        let method = &mut activity.methods[self.slot.index()];
        method.in_flight -= 1;
        update(method)
    }

    #[inline]
    fn count_success(&self) {
        if self.instance.service.has_failures() && !self.has_stream {
            self.instance.observe(None, self.is_probe);
        }
    }

    /// Counts a failure against the instance. A `reason` of `None` means that the instance is not at fault.
    fn count_failure(&self, reason: Option<String>) {
        if reason.is_some() {
            self.instance.observe(reason, self.is_probe);
        } else if self.is_probe {
            self.instance.service.with_outliers(|all, _| all.cancel_probe(self.instance.id));
        }
    }
}

impl StreamTicket {
    /// Counts a success, or a failure with its reason. Only the first result counts as a probe.
    pub(crate) fn count(&mut self, failure: Option<String>) {
        let is_probe = std::mem::take(&mut self.is_probe);
        if failure.is_some() || self.instance.service.has_failures() {
            self.instance.observe(failure, is_probe);
        }
    }
}

/// Whether the failure counts against the instance, because another instance might have succeeded. Limits of
/// the caller's own node, and rate limits, do not count.
fn blames_instance(failure: &Failure) -> bool {
    match failure.reason() {
        Reason::Overloaded => failure.outcome() != Outcome::NotSent && failure.retry_after().is_none(),
        Reason::DeadlineExceeded
        | Reason::Unreachable
        | Reason::ConnectionLost
        | Reason::Panicked
        | Reason::Unavailable
        | Reason::Refused
        | Reason::Protocol => true,
        _ => false,
    }
}

// === impl Ticket ===

impl Drop for Ticket {
    #[inline]
    fn drop(&mut self) {
        if !self.has_ended {
            self.abandon();
        }
    }
}
