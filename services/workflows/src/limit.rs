//! Limits on attempts for the whole mesh, from the side of a run.
//!
//! An operation sends a *ticket* to the limit's [entity](crate::limiter), waits for the grant, and returns the ticket
//! after its attempt. Each of these messages commits with its sender, so a crash neither loses nor doubles a permit.

use std::{collections::BTreeMap, fmt::Display, time::Duration};

use qmesh::prelude::*;
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    execution::Inner,
    inbox::Source,
    operation::{Operation, Resumed, Scope},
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

/// What a limit allows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Describe)]
pub(crate) struct Bounds {
    pub(crate) concurrency: Option<u32>,
    /// The time between two starts, in microseconds.
    pub(crate) interval_us: Option<u64>,
}

/// What a run tells a limiter with one commit.
#[derive(Clone, Debug, Default, Serialize, Deserialize, Describe)]
pub struct Exchange {
    /// As of the latest request.
    pub(crate) bounds: Option<Bounds>,
    pub(crate) requested: Vec<String>,
    pub(crate) returned: Vec<String>,
}

/// By the key of the limiter.
pub(crate) type Exchanges = BTreeMap<String, Exchange>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ticket {
    pub(crate) limiter: String,
    /// Starts with the number of its entry.
    pub(crate) id: String,
    pub(crate) is_granted: bool,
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

    /// Lets `count` attempts start in each `period`, evenly spaced.
    ///
    /// # Panics
    /// If `count` is 0.
    pub fn rate(mut self, count: u32, period: Duration) -> Self {
        assert!(count > 0, "the rate of a limit is at least 1");
        self.bounds.interval_us = Some((period / count).as_micros().try_into().unwrap_or(u64::MAX));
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

// === impl Operation, Inner ===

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

impl Inner {
    /// Returns the tickets of an operation to their limiters, whether they are granted or not.
    pub(crate) fn return_tickets(&mut self, number: usize) {
        let history = &mut self.history;
        if history.journal[number].tickets.is_empty() {
            return;
        }
        for ticket in history.journal.update(number, |entry| std::mem::take(&mut entry.tickets)) {
            history.inbox.discard(&Source::Grant(ticket.id.clone()));
            self.exchanges.entry(ticket.limiter).or_default().returned.push(ticket.id);
        }
    }

    /// A run that cannot continue must not hold up others.
    pub(crate) fn return_all_tickets(&mut self) {
        (0..self.history.journal.len()).for_each(|number| self.return_tickets(number));
    }

    /// Whether an operation has this ticket, and if so, whether it still waits for the grant.
    pub(crate) fn awaits_grant(&self, ticket: &str) -> Option<bool> {
        let journal = &self.history.journal;
        let number = ticket.split('-').next()?.parse().ok().filter(|number| *number < journal.len())?;
        let held = journal[number].tickets.iter().find(|it| it.id == ticket)?;
        Some(!held.is_granted && !self.history.inbox.has(&Source::Grant(ticket.to_owned())))
    }
}

/// Appends later exchanges to earlier ones.
pub(crate) fn merge(earlier: &mut Exchanges, later: Exchanges) {
    for (limiter, Exchange { bounds, requested, returned }) in later {
        let exchange = earlier.entry(limiter).or_default();
        exchange.bounds = bounds.or(exchange.bounds);
        exchange.requested.extend(requested);
        exchange.returned.extend(returned);
    }
}
