//! The limits that a call passes on to the calls made on its behalf: time, nesting depth and
//! retries.
//!
//! A handler's own calls inherit what is left of the call that it serves. No code has to pass it
//! along: while a handler is polled, its [`Inherited`] share is in a thread-local, where
//! [`Terms::begin`] finds it. Work that a handler moves to another task inherits nothing.
//!
//! **The reason arrives.** The calls of a handler end a little before the call that it serves.
//!
//! **Retries do not multiply.** A caller grants each attempt half of the retries that it has left,
//! and takes back those that the reply reports as unused. An attempt without a reply keeps its
//! share. So in a whole tree of calls, the retries together never exceed the number that the root
//! began with.

use std::{cell::Cell, fmt, task::Poll, time::Duration};

use tokio::time::Instant;

use crate::{
    call::{Failure, Method, Reason},
    config::{Config, HOPS, RETRIES, deadline_after},
};

/// The limits that travel with a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Allowance {
    /// How many further levels of nested calls are allowed below this one.
    pub(crate) hops: u32,
    /// How many retries the handler and all calls below it may use.
    pub(crate) retries: u32,
}

impl Allowance {
    /// The default of a first attempt. It is not written on the wire.
    pub(crate) const USUAL: Self = Self { hops: HOPS, retries: RETRIES / 2 };

    /// The allowance of a one-way send. No reply would report unused retries, so the sender grants
    /// none.
    pub(crate) const fn one_way(hops: u32) -> Self {
        Self { hops, ..Self::USUAL }
    }

    /// The start values for calls of this node, and the maximum for calls that arrive.
    pub(crate) const fn of(config: &Config) -> Self {
        Self { hops: config.call_hops, retries: config.call_retries }
    }

    pub(crate) fn at_most(self, limit: Self) -> Self {
        Self { hops: self.hops.min(limit.hops), retries: self.retries.min(limit.retries) }
    }
}

/// The handler that makes a call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Handler {
    /// Returns the name of the contract.
    pub(crate) contract: fn() -> &'static str,
    pub(crate) method: &'static Method,
    /// The address of the service. It tells services of a process apart: several nodes of one
    /// process may serve the same contract.
    pub(crate) service: usize,
    /// The address of the state that the handler runs on: that of the service, or of one of its
    /// entities.
    pub(crate) at: usize,
    /// Tells the waiting handlers of a node apart. 0 until a number is needed.
    pub(crate) number: u64,
}

/// What all calls of one handler share.
#[derive(Clone, Copy, Debug)]
struct Current {
    handler: Option<Handler>,
    deadline: Option<Instant>,
    hops: u32,
    retries: u32,
    spent: u32,
    traced: Traced,
    /// Whether telemetry wants to know how the handler ends.
    told: bool,
    ended: HandlerEnd,
}

/// What is known of the trace that a handler's calls belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Traced {
    /// No decision has been made yet.
    Undecided,
    /// The calls are not traced.
    Unsampled,
    /// The trace is in the current OpenTelemetry context.
    Context,
}

/// How a handler ended, for telemetry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandlerEnd {
    /// The handler was dropped before its end.
    Dropped,
    /// The handler answered with a value.
    Answered,
    /// The handler answered with the service's own error.
    ServiceError,
    Failed(Reason),
    /// The handler ended without an answer.
    Done,
}

/// Nested calls time out early, leaving the handler one part in this many of its remaining time to reply.
const ANSWER_SHARE: u32 = 16;
/// Upper limit of the time that [`ANSWER_SHARE`] reserves. It covers a round trip around the world.
const ANSWER_TIME_MAX: Duration = Duration::from_millis(200);

thread_local! {
    static CURRENT: Cell<Option<Current>> = const { Cell::new(None) };
    /// When the handler that is being polled had its answer. Set only if telemetry asks for it.
    static ANSWERED: Cell<Option<Instant>> = const { Cell::new(None) };
    /// Whether calls belong to the current context of OpenTelemetry, whatever a handler has.
    static ADOPTS_TRACE: Cell<bool> = const { Cell::new(false) };
}

/// Observes one handler from its first poll to its end. Telemetry implements it, for calls that are
/// traced or measured.
pub(crate) trait Observer: fmt::Debug + Send + Sync {
    /// Runs one poll of the handler within the trace of the call.
    fn poll_within(&self, poll: &mut dyn FnMut());
    /// Called when the handler has its answer, with the time of that.
    fn answered(&mut self, at: Instant);
    /// Called when the handler has ended.
    fn ended(self: Box<Self>, how: HandlerEnd);
}

/// What a handler inherits from the call that it serves.
#[derive(Debug)]
pub(crate) struct Inherited {
    current: Current,
    observer: Option<Box<dyn Observer>>,
}

/// The terms of one call: its deadline, and the source of its retries.
#[derive(Debug)]
pub(crate) struct Terms {
    pub(crate) deadline: Instant,
    /// When the calls of the handler end that makes this call, if that handler has a deadline.
    pub(crate) inherited: Option<Instant>,
    hops: u32,
    /// The retries of this call itself.
    retries: u32,
    /// Whether retries are also taken from the share of the handler.
    is_nested: bool,
    /// Whether the call fails at once if no node offers the service.
    pub(crate) fails_fast: bool,
    /// The retries that were granted to the attempt under way.
    granted: u32,
}

impl Current {
    #[inline]
    const fn new(deadline: Option<Instant>, Allowance { hops, retries }: Allowance) -> Self {
        let (traced, ended) = (Traced::Undecided, HandlerEnd::Dropped);
        Self { handler: None, deadline, hops, retries, spent: 0, traced, told: false, ended }
    }
}

impl Inherited {
    pub(crate) const fn new(deadline: Option<Instant>, allowance: Allowance) -> Self {
        Self { current: Current::new(deadline, allowance), observer: None }
    }

    /// Becomes what the handler of the next call inherits. Nothing of the last call stays.
    #[inline]
    pub(crate) fn renew(
        &mut self,
        handler: Option<Handler>,
        deadline: Option<Instant>,
        allowance: Allowance,
    ) {
        self.end();
        self.current = Current { handler, ..Current::new(deadline, allowance) };
    }

    /// Adds what is known of the trace, and the observer, if any.
    pub(crate) fn observe(&mut self, traced: Traced, observer: Option<Box<dyn Observer>>) {
        (self.current.traced, self.current.told) = (traced, observer.is_some());
        self.observer = observer;
    }

    #[inline]
    pub(crate) const fn has_observer(&self) -> bool {
        self.observer.is_some()
    }

    /// Tells the observer, if there is one, that the handler has ended.
    #[inline]
    pub(crate) fn end(&mut self) {
        if let Some(observer) = self.observer.take() {
            observer.ended(self.current.ended);
        }
    }

    /// Runs one poll of the handler. The handler has ended if the result is ready, or if the poll
    /// panicked.
    #[inline]
    pub(crate) fn poll<E>(&mut self, poll: impl FnOnce() -> Poll<Result<(), E>>) -> Poll<Result<(), E>> {
        let polled = self.enter(poll);
        if let Some(observer) = &mut self.observer {
            if let Some(answered) = ANSWERED.take() {
                observer.answered(answered);
            }
            self.current.ended = match (&polled, self.current.ended) {
                (Poll::Ready(Err(_)), _) => HandlerEnd::Failed(Reason::Panicked),
                (Poll::Ready(Ok(())), HandlerEnd::Dropped) => HandlerEnd::Done,
                (_, ended) => ended,
            };
        }
        polled
    }

    /// Runs one poll of the handler.
    #[inline]
    pub(crate) fn enter<T>(&mut self, poll: impl FnOnce() -> T) -> T {
        /// Restores the thread-local also if the poll panics.
        struct Leave<'a>(&'a mut Current, Option<Current>);

        impl Drop for Leave<'_> {
            #[inline]
            fn drop(&mut self) {
                if let Some(left) = CURRENT.replace(self.1) {
                    *self.0 = left;
                }
            }
        }

        let before = CURRENT.replace(Some(self.current));
        let _leave = Leave(&mut self.current, before);
        match &self.observer {
            None => poll(),
            Some(observer) => poll_observed(&**observer, poll),
        }
    }
}

#[inline(never)]
fn poll_observed<T>(observer: &dyn Observer, poll: impl FnOnce() -> T) -> T {
    let (mut poll, mut polled) = (Some(poll), None);
    observer.poll_within(&mut || polled = poll.take().map(|poll| poll()));
    polled.expect("an observer runs the poll that it is given")
}

/// Gives the handler that is being polled its whole `allowance` again. For the next one-way send of a
/// run, which must not inherit what the send before it has spent.
#[inline]
pub(crate) fn begin_again(allowance: Allowance) {
    if read(|current| current.spent != 0 || current.handler.is_some_and(|it| it.number != 0)) == Some(true) {
        with_current(|current| {
            (current.retries, current.spent) = (allowance.retries, 0);
            current.handler = current.handler.map(|handler| Handler { number: 0, ..handler });
        });
    }
}

/// How many retries the handler that is being polled has used, including all calls below it.
#[inline]
pub(crate) fn spent() -> u32 {
    read(|current| current.spent).unwrap_or(0)
}

/// The handler that is being polled.
#[inline]
pub(crate) fn handler() -> Option<Handler> {
    read(|current| current.handler).flatten()
}

/// The handler that is being polled. If it has no number yet, `new` makes one.
pub(crate) fn numbered(handler: Handler, new: impl FnOnce() -> u64) -> Handler {
    if handler.number != 0 {
        return handler;
    }
    let numbered = Handler { number: new(), ..handler };
    with_current(|current| current.handler = Some(numbered));
    numbered
}

/// What is known of the trace of calls that are made now: that of the handler that is being polled,
/// or one that [was adopted](adopt_trace).
#[inline]
pub(crate) fn traced() -> Traced {
    if ADOPTS_TRACE.try_with(Cell::get) == Ok(true) {
        return Traced::Context;
    }
    read(|current| current.traced).unwrap_or(Traced::Undecided)
}

/// Runs `work`, whose calls belong to the trace of the current context of OpenTelemetry.
pub(crate) fn adopt_trace<T>(work: impl FnOnce() -> T) -> T {
    /// Restores the flag also if `work` panics.
    struct Leave(bool);

    impl Drop for Leave {
        fn drop(&mut self) {
            ADOPTS_TRACE.set(self.0);
        }
    }

    let _leave = Leave(ADOPTS_TRACE.replace(true));
    work()
}

/// Whether a handler is being polled.
#[inline]
pub(crate) fn is_in_handler() -> bool {
    read(|_| ()).is_some()
}

/// Records the answer of the handler that is being polled: a value, or the service's own error.
#[inline]
pub(crate) fn answered(is_value: bool) {
    ended(if is_value { HandlerEnd::Answered } else { HandlerEnd::ServiceError });
}

/// Records that the handler that is being polled cannot send its answer.
#[cold]
pub(crate) fn failed(reason: Reason) {
    ended(HandlerEnd::Failed(reason));
}

#[inline]
fn ended(ended: HandlerEnd) {
    if read(|current| current.told) == Some(true) {
        with_current(|current| current.ended = ended);
        ANSWERED.set(Some(Instant::now()));
    }
}

impl Terms {
    /// The terms of a call that begins now.
    ///
    /// # Errors
    /// Within a handler: its time has passed, or calls are nested too deeply. The call is *not
    /// sent*.
    #[inline]
    pub(crate) fn begin(
        config: &Config,
        timeout: Option<Duration>,
        retries: Option<u32>,
        now: Instant,
    ) -> Result<Self, Failure> {
        let deadline = deadline_after(now, timeout.unwrap_or(config.call_timeout));
        let Some((hops, handler_deadline)) = read(|current| (current.hops, current.deadline)) else {
            let retries = retries.unwrap_or(config.call_retries);
            let (inherited, hops) = (None, config.call_hops);
            return Ok(Self {
                deadline,
                inherited,
                hops,
                retries,
                is_nested: false,
                fails_fast: false,
                granted: 0,
            });
        };
        let hops = hop(hops)?;
        let inherited = handler_deadline.map(|deadline| end_of_calls(deadline, now));
        let deadline = inherited.map_or(deadline, |inherited| inherited.min(deadline));
        if deadline <= now {
            let detail = "the deadline of the call that the handler serves has passed";
            return Err(Failure::not_sent(Reason::DeadlineExceeded, detail));
        }
        let retries = retries.unwrap_or(u32::MAX);
        Ok(Self { deadline, inherited, hops, retries, is_nested: true, fails_fast: false, granted: 0 })
    }

    /// Grants half of the remaining retries to the next attempt.
    #[inline]
    pub(crate) fn grant(&mut self) -> Allowance {
        self.granted = self.left() / 2;
        self.take(self.granted);
        Allowance { hops: self.hops, retries: self.granted }
    }

    /// Ends the attempt under way. Its reply, if any, says how many retries were used.
    #[inline]
    pub(crate) fn settle(&mut self, spent: Option<u32>) {
        let granted = std::mem::take(&mut self.granted);
        let back = spent.map_or(0, |spent| granted.saturating_sub(spent));
        self.retries = self.retries.saturating_add(back);
        if self.is_nested {
            with_current(|current| {
                current.retries += back;
                current.spent = current.spent.saturating_sub(back);
            });
        }
    }

    /// Takes one retry, if any is left.
    pub(crate) fn withdraw(&mut self) -> bool {
        let has = self.left() > 0;
        if has {
            self.take(1);
        }
        has
    }

    /// How many further levels of nested calls are allowed below this call.
    pub(crate) const fn hops(&self) -> u32 {
        self.hops
    }

    /// How many retries are left, without those granted to the attempt under way.
    pub(crate) fn retries_left(&self) -> u32 {
        self.left()
    }

    #[inline]
    fn left(&self) -> u32 {
        let inherited = if self.is_nested { read(|current| current.retries).unwrap_or(0) } else { u32::MAX };
        self.retries.min(inherited)
    }

    #[inline]
    fn take(&mut self, count: u32) {
        self.retries -= count;
        if self.is_nested {
            with_current(|current| {
                current.retries -= count;
                current.spent += count;
            });
        }
    }
}

/// When the calls of a handler end whose own call ends at `deadline`: a little before that, so that
/// the handler can still answer, and its caller learns why a call behind it has failed.
pub(crate) fn end_of_calls(deadline: Instant, now: Instant) -> Instant {
    let left = deadline.saturating_duration_since(now);
    deadline - (left / ANSWER_SHARE).min(ANSWER_TIME_MAX)
}

/// The nesting levels that are left for a call that begins now.
///
/// # Errors
/// The handler that makes the call is nested too deeply. The call is *not sent*.
#[inline]
pub(crate) fn hops(config: &Config) -> Result<u32, Failure> {
    read(|current| current.hops).map_or(Ok(config.call_hops), hop)
}

fn hop(hops: u32) -> Result<u32, Failure> {
    hops.checked_sub(1).ok_or_else(|| {
        let detail = "calls are nested too deeply; do services call each other in a circle?";
        Failure::not_sent(Reason::TooManyHops, detail)
    })
}

/// Reads a part of what the handler has that is being polled. Unlike `CURRENT.get()`, this is inlined, and
/// copies nothing else.
#[inline]
fn read<T>(part: impl FnOnce(&Current) -> T) -> Option<T> {
    CURRENT.try_with(|current| current.get().as_ref().map(part)).ok().flatten()
}

#[inline(never)]
fn with_current(change: impl FnOnce(&mut Current)) {
    if let Some(mut current) = CURRENT.get() {
        change(&mut current);
        CURRENT.set(Some(current));
    }
}

// === impl Inherited ===

impl Drop for Inherited {
    #[inline]
    fn drop(&mut self) {
        self.end();
    }
}

#[cfg(test)]
mod tests;
