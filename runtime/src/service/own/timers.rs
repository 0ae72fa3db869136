//! An actor's timers: single ones, ticks at a fixed rate, and the periodic jobs of a server.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{Myself, turn::OwnTurn, turn_of};
use crate::{
    call::Method,
    service::{
        incarnation::{Incarnation, TimerKey},
        job::{self, Job, NamedJob, method_of},
    },
};

/// A longer delay would overflow the clock, and is as good as never.
const DELAY_MAX: Duration = Duration::from_hours(30 * 365 * 24);

/// A timer of an actor. Dropping it cancels the timer, which then never fires, even if it was already due.
///
/// The default is a timer that is not set.
#[derive(Debug, Default)]
#[must_use = "dropping a timer cancels it: keep it in the state, or call `detach`"]
pub struct Timer(Option<(Arc<Incarnation>, TimerKey)>);

/// A repeating timer, between two of its turns.
struct Repeating {
    incarnation: Arc<Incarnation>,
    key: TimerKey,
    method: &'static Method,
    job: NamedJob,
    period: Duration,
    pace: Pace,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pace {
    /// Turns are due at multiples of the period.
    FixedRate,
    /// A turn is due one period after the end of the last. Watchers are not notified of such a turn.
    FixedDelay,
}

impl<S: 'static> Myself<S> {
    /// Runs `job` once, after `delay`, and after the calls that are queued by then. An entity stays active until it has run.
    pub fn after<Form, J: for<'a> Job<'a, S, Form>>(&self, delay: Duration, job: J) -> Timer {
        self.set_timer(delay, |incarnation| turn_of(incarnation, job, ()))
    }

    /// Like [`after`](Self::after), for a handler with a message.
    pub fn tell_after<T, Form, J>(&self, delay: Duration, handler: J, message: T) -> Timer
    where
        T: Send + 'static,
        J: for<'a> Job<'a, S, Form, (T,)>,
    {
        self.set_timer(delay, |incarnation| turn_of(incarnation, handler, (message,)))
    }

    /// Runs `job` at a fixed rate, first after one `period`. Ticks never overlap, and those that the actor has missed are
    /// skipped. They do not keep an entity active.
    ///
    /// # Panics
    /// The period is zero.
    #[track_caller]
    pub fn interval<Form, J: for<'a> Job<'a, S, Form>>(&self, period: Duration, job: J) -> Timer {
        assert!(!period.is_zero(), "the job would run continuously: give `interval` a period above zero");
        let Some(incarnation) = &self.incarnation else { return Timer::default() };
        repeat(incarnation, period, NamedJob::new(job), Pace::FixedRate)
    }

    fn set_timer(&self, delay: Duration, turn: impl FnOnce(&Incarnation) -> OwnTurn) -> Timer {
        let Some(incarnation) = &self.incarnation else { return Timer::default() };
        let key = incarnation.set_timer(from_now(delay), turn(incarnation));
        Timer(key.map(|key| (Arc::clone(incarnation), key)))
    }
}

/// Starts a job of [`Server::every`](crate::Server::every).
pub(in crate::service) fn start_periodic(incarnation: &Arc<Incarnation>, period: Duration, job: NamedJob) {
    repeat(incarnation, period, job, Pace::FixedDelay).detach();
}

fn repeat(incarnation: &Arc<Incarnation>, period: Duration, job: NamedJob, pace: Pace) -> Timer {
    let Some(key) = incarnation.add_repeating(from_now(period)) else { return Timer::default() };
    let method = method_of(job.name(), job.method.exclusive || !incarnation.shares_state);
    Repeating { incarnation: Arc::clone(incarnation), key, method, job, period, pace }.schedule();
    Timer(Some((Arc::clone(incarnation), key)))
}

fn from_now(delay: Duration) -> Instant {
    Instant::now() + delay.min(DELAY_MAX)
}

impl Repeating {
    fn schedule(mut self) {
        let incarnation = Arc::clone(&self.incarnation);
        let (key, method, pace) = (self.key, self.method, self.pace);
        let turn = OwnTurn::bare(
            method,
            Box::new(move |state, cx| {
                job::running(async move {
                    let result = self.job.start(state, cx).await;
                    self.key.due = self.next_due();
                    self.schedule();
                    result
                })
            }),
        );
        incarnation.repeat(key, OwnTurn { signals_change: pace == Pace::FixedRate, ..turn });
    }

    fn next_due(&self) -> Instant {
        match self.pace {
            Pace::FixedDelay => from_now(self.period),
            Pace::FixedRate => {
                let now = Instant::now();
                let since_tick = (now - self.key.due).as_nanos() % self.period.as_nanos();
                now + (self.period - Duration::from_nanos_u128(since_tick)).min(DELAY_MAX)
            }
        }
    }
}

// === impl Timer ===

impl Timer {
    /// Cancels the timer, as dropping it does.
    pub fn cancel(&mut self) {
        if let Some((incarnation, key)) = self.0.take() {
            incarnation.cancel_timer(key);
        }
    }

    /// Lets the timer run without its handle, for as long as the state lives.
    pub fn detach(mut self) {
        self.0 = None;
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        self.cancel();
    }
}
