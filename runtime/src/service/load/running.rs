//! Admits concurrent handlers, and reports their starts and ends to the service's backlogs.

use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::backlogs::{Class, Ticket};
use crate::{
    call::{Failure, Labels},
    service::{Conditions, Context, ServiceCore},
};

/// A handler that ends with less than one part in this many of its time left has probably given up, because a
/// nested call or its server has timed out.
const LATE_DIVISOR: u32 = 12;

/// Counts a handler as running until it is dropped.
pub(in crate::service) struct RunningCall<'a> {
    context: &'a Context,
    /// Boxed, because the future of every turn has room for this struct.
    ticket: Box<Ticket>,
    pub(in crate::service) has_failed: bool,
}

impl<'a> RunningCall<'a> {
    /// Counts a handler of a turn that has to wait, unless it counts itself or is the only one that can run.
    #[inline(never)]
    pub(in crate::service) fn of_turn(context: &'a Context, method: usize) -> Option<Self> {
        let core = context.core();
        let is_alone = core.entity().is_none() && core.methods.get(method)?.exclusive;
        if is_alone || core.has_routes() { None } else { Self::begin(context, Class { method, route: 0 }) }
    }

    /// Returns `None` for one-way sends and streams, whose time is up to their callers.
    pub(in crate::service) fn begin(context: &'a Context, class: Class) -> Option<Self> {
        let core = context.core();
        let method = core.methods.get(class.method)?;
        let deadline = context
            .deadline()
            .filter(|_| core.sheds_concurrent_calls && !method.upload && !method.download)?;
        let now = Instant::now();
        let ticket = core.shedder.backlogs.start(class, key_bit(&context.head().labels), deadline - now, now);
        Some(Self { context, ticket: Box::new(ticket), has_failed: false })
    }
}

impl Drop for RunningCall<'_> {
    fn drop(&mut self) {
        let now = Instant::now();
        let deadline = self.context.deadline().unwrap_or(now);
        let is_in_time = deadline - now > (deadline - self.ticket.at) / LATE_DIVISOR;
        let backlogs = &self.context.core().shedder.backlogs;
        if is_in_time && (self.has_failed || self.context.is_cancelled()) {
            backlogs.withdraw(*self.ticket);
        } else {
            backlogs.end(*self.ticket, is_in_time.then_some(now));
        }
    }
}

impl ServiceCore {
    /// Whether this is a [`RawService`](crate::raw::RawService), whose calls are admitted once their route is known.
    fn has_routes(&self) -> bool {
        self.contract.is_raw && self.entity().is_none()
    }

    /// Like [`backlog_refusal`](Self::backlog_refusal), for a call that is next in its turn.
    pub(in crate::service) fn turn_refusal(&self, method: usize, conditions: &Conditions) -> Option<Failure> {
        let deadline = conditions.deadline.filter(|_| !self.has_routes());
        self.backlog_refusal(Class { method, route: 0 }, &conditions.head.labels, deadline)
    }

    /// The failure of a call that would miss its deadline behind the handlers that are running.
    pub(in crate::service) fn backlog_refusal(
        &self,
        class: Class,
        labels: &Labels,
        deadline: Option<Instant>,
    ) -> Option<Failure> {
        let backlogs = &self.shedder.backlogs;
        let deadline = deadline.filter(|_| backlogs.may_shed())?;
        // Rejecting a call of this service's own handler would waste the work that was admitted.
        if labels.waiter().is_some_and(|waiter| waiter.handler != 0 && waiter.entity == self.address() as u64)
        {
            return None;
        }
        let now = Instant::now();
        let wait =
            backlogs.refusal(class, key_bit(labels), labels.waiter().is_some(), deadline - now, now)?;
        Some(self.shedder.shed(wait))
    }
}

fn key_bit(labels: &Labels) -> u64 {
    1 << labels.key().map_or(0, |key| xxh3_64(key.text().as_bytes()) % u64::from(u64::BITS))
}
