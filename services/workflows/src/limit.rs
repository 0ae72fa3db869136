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
    value::{self, NAME_BYTES_MAX},
    waits::Expected,
};

/// Starts the keys of limiters, which are entities beside the runs of their workflow.
pub(crate) const KEY_PREFIX: &str = "@limit/";
/// The key prefix of rate limiters. It cannot collide with a name, in which `%` is encoded.
const RATE_PREFIX: &str = "@limit/%rate/";
/// How long after the grant of a rate its attempt may start.
const RATE_GRANT_VALID: Duration = Duration::from_secs(1);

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

    /// Lets `count` attempts start in each `period`, evenly spaced. An attempt that then waits over a second for
    /// another limit queues for its rate once more.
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
        limits.sort_by_cached_key(|it| (it.tenant.is_none(), it.key(KEY_PREFIX)));
    }

    fn key(&self, prefix: &str) -> String {
        let name = self.name.replace('%', "%25").replace('/', "%2F");
        let key = match &self.tenant {
            Some(tenant) => format!("{prefix}{name}/{tenant}"),
            None => format!("{prefix}{name}"),
        };
        if key.len() <= NAME_BYTES_MAX && !key.contains(char::is_control) {
            return key;
        }
        format!("{KEY_PREFIX}%%{:032x}", xxh3_128(key.as_bytes()))
    }

    fn concurrency_limiter(&self) -> Option<(String, Bounds)> {
        self.bounds.concurrency.map(|_| (self.key(KEY_PREFIX), Bounds { interval_us: None, ..self.bounds }))
    }

    /// It is an entity of its own, so that a wait for it never depends on a permit that another attempt holds.
    fn rate_limiter(&self) -> Option<(String, Bounds)> {
        self.bounds.interval_us.map(|_| (self.key(RATE_PREFIX), Bounds { concurrency: None, ..self.bounds }))
    }
}

// === impl Operation ===

impl Operation<'_> {
    /// Waits for the grant of each limit. Returns `None` after a cancellation.
    pub(crate) async fn acquire_tickets(self, limits: &[Limit], scope: &Scope) -> Option<()> {
        for limit in limits {
            for (limiter, bounds) in limit.concurrency_limiter().into_iter().chain(limit.rate_limiter()) {
                self.acquire_ticket(limiter, bounds, scope).await?;
            }
        }
        Some(())
    }

    /// Queues again for each rate whose grant has expired during a later wait. Otherwise all attempts that have waited
    /// could start in a burst.
    pub(crate) async fn renew_rates(self, limits: &[Limit], scope: &Scope) -> Option<()> {
        for (limiter, bounds) in Vec::from_iter(limits.iter().filter_map(Limit::rate_limiter)) {
            let now = self.execution.now();
            let has_expired = |ticket: &Ticket| {
                ticket.limiter == limiter
                    && ticket.granted_ms.is_some_and(|at| value::later(at, RATE_GRANT_VALID) < now)
            };
            self.execution.inner.lock().return_tickets_if(self.number, has_expired);
            self.acquire_ticket(limiter, bounds, scope).await?;
        }
        Some(())
    }

    async fn acquire_ticket(self, limiter: String, bounds: Bounds, scope: &Scope) -> Option<()> {
        (!scope.cancelled.is_cancelled()).then_some(())?;
        let held = self.read(|entry| entry.tickets.iter().find(|it| it.limiter == limiter).cloned());
        let Ticket { id, granted_ms: None, .. } = held.unwrap_or_else(|| self.request(limiter, bounds))
        else {
            return Some(());
        };
        let expected = Expected { source: Source::Grant(id.clone()), fits: value::Fits::ANY };
        matches!(self.wait(Some(&expected), scope).await, Resumed::Message(_)).then_some(())?;
        let now = self.execution.now();
        self.update(|entry| {
            entry.tickets.iter_mut().filter(|it| it.id == id).for_each(|it| it.granted_ms = Some(now));
        });
        Some(())
    }

    fn request(self, limiter: String, bounds: Bounds) -> Ticket {
        let id = format!("{}-{:016x}", self.number, self.execution.node.random());
        let ticket = Ticket { limiter, id, granted_ms: None, bounds };
        self.update(|entry| entry.tickets.push(ticket.clone()));
        ticket.request(&mut self.execution.inner.lock().exchanges);
        ticket
    }
}
