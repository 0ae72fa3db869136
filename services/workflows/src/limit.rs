//! Limits on attempts for the whole mesh, from the side of a run.
//!
//! An operation sends a *ticket* to the limit's [entity](crate::limiter), waits for the grant, and returns the ticket
//! after its attempt. Each of these messages commits with its sender, so a crash neither loses nor doubles a permit.

use std::{fmt::Display, time::Duration};

use xxhash_rust::xxh3::xxh3_128;

use crate::{
    inbox::Source,
    operation::{Operation, Resumed, Scope},
    tickets::{Bounds, Ticket},
    value::NAME_BYTES_MAX,
    waits::Expected,
};

/// Starts the keys of limiters, which are entities beside the runs of their workflow.
pub(crate) const KEY_PREFIX: &str = "@limit/";

/// Limits the attempts of [steps](crate::Step::limit) and [calls](crate::FlowCall::limit) among all runs of a workflow,
/// on all instances. Operations share the limits with the same name and tenant, and wait in order of arrival.
///
/// ```
/// # use std::time::Duration;
/// # use qmesh_workflows::Limit;
/// let provider = Limit::new("mail").concurrency(50).rate(100, Duration::from_secs(1));
/// let each_customer = Limit::new("mail").per("acme").concurrency(2);
/// ```
#[derive(Clone, Debug)]
#[must_use = "pass it to the `limit` of a step or a call"]
pub struct Limit {
    name: String,
    tenant: Option<String>,
    bounds: Bounds,
}

// === impl Limit ===

impl Limit {
    /// A limit that allows everything, until you set its `concurrency` or `rate`.
    pub fn new(name: &str) -> Self {
        Self { name: name.to_owned(), tenant: None, bounds: Bounds::default() }
    }

    /// Counts the attempts of each tenant separately.
    pub fn per(self, tenant: impl Display) -> Self {
        Self { tenant: Some(tenant.to_string()), ..self }
    }

    /// Limits how many attempts run at once.
    ///
    /// # Panics
    /// If `limit` is 0.
    pub const fn concurrency(mut self, limit: u32) -> Self {
        assert!(limit > 0, "the concurrency of a limit is at least 1");
        self.bounds.concurrency = Some(limit);
        self
    }

    /// Lets `count` attempts start in each `period`, evenly spaced. Attempts that have then waited for another limit
    /// may start together, at most those of one second.
    ///
    /// # Panics
    /// If `count` is 0.
    pub fn rate(mut self, count: u32, period: Duration) -> Self {
        assert!(count > 0, "the rate of a limit is at least 1");
        self.bounds.interval_us = Some((period / count).as_micros().max(1).try_into().unwrap_or(u64::MAX));
        self
    }

    /// Adds it to the limits of an operation. All operations acquire theirs in one order, so they cannot deadlock.
    /// The tenant's come first, so that its backlog holds no permit that others need.
    pub(crate) fn add_to(self, limits: &mut Vec<Self>) {
        match limits.iter_mut().find(|it| (&it.name, &it.tenant) == (&self.name, &self.tenant)) {
            Some(Self { bounds, .. }) => {
                bounds.concurrency = self.bounds.concurrency.or(bounds.concurrency);
                bounds.interval_us = self.bounds.interval_us.or(bounds.interval_us);
            }
            None => limits.push(self),
        }
        limits.sort_by_cached_key(|it| (it.tenant.is_none(), it.key()));
    }

    fn key(&self) -> String {
        let name = self.name.replace('%', "%25").replace('/', "%2F");
        let key = match &self.tenant {
            Some(tenant) => format!("{KEY_PREFIX}{name}/{tenant}"),
            None => format!("{KEY_PREFIX}{name}"),
        };
        if key.len() <= NAME_BYTES_MAX && !key.contains(char::is_control) {
            return key;
        }
        format!("{KEY_PREFIX}%%{:032x}", xxh3_128(key.as_bytes()))
    }
}

// === impl Operation ===

impl Operation<'_> {
    /// Waits for the grant of each limit. Returns `false` after a cancellation.
    pub(crate) async fn acquire_tickets(self, limits: &[Limit], scope: &Scope) -> bool {
        for limit in limits {
            if scope.cancelled.is_cancelled() {
                return false;
            }
            let limiter = limit.key();
            let held = self.read(|entry| entry.tickets.iter().find(|it| it.limiter == limiter).cloned());
            let Ticket { id, is_granted: false, .. } = held.unwrap_or_else(|| self.request(limiter, limit))
            else {
                continue;
            };
            let expected = Expected { source: Source::Grant(id.clone()), fits: |_| Ok(()) };
            if !matches!(self.wait(Some(&expected), scope).await, Resumed::Message(_)) {
                return false;
            }
            self.update(|entry| entry.tickets.iter_mut().for_each(|it| it.is_granted |= it.id == id));
        }
        true
    }

    /// Tells the limiters of rates that the attempt begins.
    pub(crate) fn confirm_start(self, limits: &[Limit]) {
        for limiter in limits.iter().filter(|it| it.bounds.interval_us.is_some()).map(Limit::key) {
            let held = self.read(|entry| entry.tickets.iter().find(|it| it.limiter == limiter).cloned());
            let mut inner = self.execution.inner.lock();
            inner.exchanges.entry(limiter).or_default().started.extend(held.map(|it| it.id));
        }
    }

    fn request(self, limiter: String, limit: &Limit) -> Ticket {
        let id = format!("{}-{:016x}", self.number, self.execution.node.random());
        let ticket = Ticket { limiter, id, is_granted: false };
        self.update(|entry| entry.tickets.push(ticket.clone()));
        let mut inner = self.execution.inner.lock();
        let exchange = inner.exchanges.entry(ticket.limiter.clone()).or_default();
        exchange.bounds = Some(limit.bounds);
        exchange.requested.push(ticket.id.clone());
        ticket
    }
}
