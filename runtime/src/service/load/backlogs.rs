//! The [`Backlog`] of each method of a service, and of each route within a method.
//!
//! One more covers the whole service, because methods that share a queue may each have too few calls to show it.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::backlog::{Backlog, Started};

/// Maximum routes of a service that have their own estimate. Further ones share one per method.
const ROUTES_MAX: usize = 64;
/// With fewer classes than this, an overloaded service admits a call of an idle class that may be fast.
const PROBED_CLASSES_MAX: usize = 8;

#[derive(Debug, Default)]
pub(in crate::service) struct Backlogs {
    /// `None` until a handler has to wait.
    estimates: Mutex<Option<Box<Estimates>>>,
    may_shed: AtomicBool,
}

#[derive(Debug)]
struct Estimates {
    /// The zero of the backlogs' times.
    epoch: Instant,
    whole: Backlog,
    /// An entry keeps its index while it has running calls.
    classes: Vec<(Class, Backlog)>,
}

/// A running call's entries in both of its backlogs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ticket {
    index: usize,
    in_class: Started,
    in_whole: Started,
    pub(super) at: Instant,
}

/// Calls that are expected to wait in the same queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::service) struct Class {
    pub(in crate::service) method: usize,
    /// See [`RawService::route`](crate::raw::RawService::route).
    pub(in crate::service) route: u64,
}

impl Backlogs {
    /// Whether any call could be rejected now.
    #[inline]
    pub(in crate::service) fn may_shed(&self) -> bool {
        self.may_shed.load(Relaxed)
    }

    /// The longest queue time of any class.
    pub(in crate::service) fn queue_time(&self, now: Instant) -> Duration {
        let estimates = self.estimates.lock();
        let Some(estimates) = estimates.as_deref() else { return Duration::ZERO };
        let now = estimates.seconds(now);
        let longest = estimates.all().filter_map(|backlog| backlog.queue_time(now)).fold(0.0, f64::max);
        Duration::from_secs_f64(longest)
    }

    /// As [`Backlog::refusal`].
    pub(super) fn refusal(
        &self,
        class: Class,
        key_bit: u64,
        is_nested: bool,
        remaining: Duration,
        now: Instant,
    ) -> Option<Duration> {
        let mut estimates = self.estimates.lock();
        let estimates = estimates.as_deref_mut()?;
        let now = estimates.seconds(now);
        let remaining = remaining.as_secs_f64();
        self.may_shed.store(estimates.all().any(|backlog| backlog.is_shedding(now)), Relaxed);
        let Estimates { whole, classes, .. } = estimates;
        let index = index_of(classes, class, now);
        let has_few_classes = classes.len() < PROBED_CLASSES_MAX;
        let (_, own) = &mut classes[index];
        let may_be_exempt = own.bypasses_service || (has_few_classes && own.is_idle());
        let shared = whole.refusal(key_bit, is_nested, remaining, now);
        let shared =
            shared.filter(|latency| !(may_be_exempt && own.is_faster_than(remaining.min(*latency), now)));
        let latency = own.refusal(key_bit, is_nested, remaining, now).or(shared)?;
        Duration::try_from_secs_f64(latency).ok()
    }

    pub(super) fn start(&self, class: Class, key_bit: u64, remaining: Duration, at: Instant) -> Ticket {
        let mut estimates = self.estimates.lock();
        let estimates = estimates.get_or_insert_with(|| {
            Box::new(Estimates { epoch: at, whole: Backlog::new(0.0), classes: Vec::new() })
        });
        let now = estimates.seconds(at);
        let remaining = remaining.as_secs_f64();
        let Estimates { whole, classes, .. } = &mut **estimates;
        let index = index_of(classes, class, now);
        let (_, own) = &mut classes[index];
        let ticket = Ticket {
            index,
            at,
            in_class: own.start(key_bit, remaining, now),
            in_whole: whole.start(key_bit, remaining, now),
        };
        if own.is_shedding(now) || whole.is_shedding(now) {
            self.may_shed.store(true, Relaxed);
        }
        ticket
    }

    /// Ends a call that failed or was cancelled before it was late.
    pub(super) fn withdraw(&self, ticket: Ticket) {
        let mut estimates = self.estimates.lock();
        let Estimates { whole, classes, .. } = estimates.as_deref_mut().expect("the call has started");
        let (_, own) = &mut classes[ticket.index];
        own.withdraw();
        whole.withdraw();
    }

    /// `finished_at` is `None` for a late call.
    pub(super) fn end(&self, ticket: Ticket, finished_at: Option<Instant>) {
        let mut estimates = self.estimates.lock();
        let estimates = estimates.as_deref_mut().expect("the call has started");
        let finished_at = finished_at.map(|now| estimates.seconds(now));
        let Estimates { whole, classes, .. } = estimates;
        let (_, own) = &mut classes[ticket.index];
        if let Some(now) = finished_at {
            own.finish(ticket.in_class, now);
            own.bypasses_service = whole.finish(ticket.in_whole, now);
        } else {
            own.abandon(ticket.in_class);
            whole.abandon(ticket.in_whole);
        }
    }
}

impl Estimates {
    fn seconds(&self, now: Instant) -> f64 {
        (now - self.epoch).as_secs_f64()
    }

    fn all(&self) -> impl Iterator<Item = &Backlog> {
        self.classes.iter().map(|(_, backlog)| backlog).chain([&self.whole])
    }
}

fn index_of(classes: &mut Vec<(Class, Backlog)>, class: Class, now: f64) -> usize {
    if let Some(index) = classes.iter().position(|(known, _)| *known == class) {
        return index;
    }
    if class.route == 0 || classes.len() < ROUTES_MAX {
        classes.push((class, Backlog::new(now)));
        return classes.len() - 1;
    }
    let unused = classes.iter().position(|(known, backlog)| known.route != 0 && backlog.is_unused(now));
    let Some(index) = unused else { return index_of(classes, Class { route: 0, ..class }, now) };
    classes[index] = (class, Backlog::new(now));
    index
}

#[cfg(test)]
mod tests;
