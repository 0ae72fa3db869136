//! The memory budget for everything that a node buffers on behalf of external clients.
//!
//! All listeners of a node share one [`Budget`]. Each client has an [`Account`], from which a listener takes a
//! [`Reservation`] before it buffers data. A reservation that does not fit fails at once, and the listener
//! rejects the request.
//!
//! ```
//! use qmesh_ingress::budget::Budget;
//!
//! let budget = Budget::new(16 << 20);
//! let (ada, bob) = (budget.account("ada"), budget.account("bob"));
//! let upload = ada.reserve(8 << 20).expect("the budget is free");
//! assert!(ada.reserve(2 << 20).is_err(), "ada has used up her share");
//! assert!(bob.reserve(2 << 20).is_ok() && ada.reserve(1000).is_ok());
//! drop(upload);
//! assert_eq!(budget.used(), 0);
//! ```
//!
//! # Admission
//! Each kind of reservation has a ceiling on the total use: 3/4 of the budget for large ones, 7/8 for
//! [lasting](Account::lasting) ones, and the whole budget for small ones. Small calls therefore pass when large
//! ones are rejected. An account may hold three times as much as remains free below the ceiling. One client can
//! thus use 3/4 of a ceiling, and each further client 3/4 of the rest.

mod account;
#[doc(hidden)]
pub mod backlog;
mod buffer;
mod convert;
mod json;
mod ledger;
mod process;
mod reply;
mod shortage;

use std::{
    hash::Hash,
    net::IpAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use qmesh::{
    Caller, NodeRef,
    limit::{Limit, Limiter},
    metrics::{Metric, MetricKind, Reading},
};

use self::ledger::{Ledger, Part, Whole};
pub use self::process::memory_limit;
pub use self::{
    account::{Account, Reservation, STALL_GRACE, STALLED_STREAM_BYTES},
    buffer::Buffer,
    convert::convert_within,
    json::json_tree_bytes,
    ledger::Exhausted,
    reply::ReplyMeter,
    shortage::Shortage,
};

/// The default budget is the process's memory limit divided by this number. The rest is for the node, its
/// services, short-lived copies and the allocator's fragmentation.
const MEMORY_LIMIT_DIVISOR: u64 = 4;
/// The default budget if the process's memory limit is unknown.
const FALLBACK_BUDGET_BYTES: usize = 1 << 30;

/// A memory budget, or a [part](Self::part) of one. Clones share the same budget.
#[derive(Clone, Debug)]
pub struct Budget(Ledger);

impl Budget {
    /// Returns the budget that the node's listeners share. Its size is the node's
    /// [`memory_budget_bytes`](qmesh::Limits::memory_budget_bytes).
    #[must_use]
    pub fn of(node: &NodeRef) -> Self {
        let budget = node.extension(|| {
            let bytes = node.limits().memory_budget_bytes.unwrap_or_else(default_bytes);
            let alarm = (node.diagnostics().budget_alarm(), node.limiter(Limit::MemoryMib));
            let budget = Self::whole(Whole::new(bytes, Some(alarm)));
            budget.export_metrics(node);
            budget
        });
        Self::clone(&budget)
    }

    /// Creates a budget that belongs to no node.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        Self::whole(Whole::new(bytes, None))
    }

    /// Returns a view of the whole budget whose reservations above 16 KiB also have a limit of their own.
    #[must_use]
    pub fn part(&self, bytes_max: usize) -> Self {
        self.with_part(Part::new(bytes_max, false))
    }

    /// Like [`part`](Self::part), but one account may use only half of what the others leave free in it.
    #[must_use]
    pub fn fair_part(&self, bytes_max: usize) -> Self {
        self.with_part(Part::new(bytes_max, true))
    }

    /// Makes a part report its rejections as this limit. Has no effect on a whole budget, or a second time.
    #[must_use]
    pub fn reported_as(self, limiter: Limiter) -> Self {
        if let Some(part) = &self.0.part {
            part.limiter.get_or_init(|| limiter.with_max(part.pool.limit >> 20));
        }
        self
    }

    /// Returns how many connections of this size take a third of the budget. With no more than that, a port's idle
    /// connections leave memory for requests.
    #[must_use]
    pub fn connections_of(&self, bytes: usize) -> usize {
        self.limit() / 3 / bytes.max(1)
    }

    /// Returns the account of an authenticated client.
    #[must_use]
    pub fn caller(&self, caller: &Caller) -> Account {
        self.account(caller.name())
    }

    /// Returns the account for the connections from an address, whose clients may not be known yet.
    #[must_use]
    pub fn address(&self, ip: IpAddr) -> Account {
        self.account(ip.to_canonical())
    }

    /// Returns the account of any holder.
    #[must_use]
    pub fn account(&self, holder: impl Hash) -> Account {
        Account::new(self.0.clone(), ledger::slot(holder))
    }

    /// Returns the bytes that count against this budget, or against this part.
    #[must_use]
    pub fn used(&self) -> usize {
        self.0.part.as_ref().map_or(&self.0.whole.pool, |part| &part.pool).used()
    }

    /// Returns the size of this budget, or of this part, in bytes.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.0.part.as_ref().map_or(&self.0.whole.pool, |part| &part.pool).limit
    }

    fn whole(whole: Whole) -> Self {
        Self(Ledger { whole: Arc::new(whole), part: None })
    }

    fn with_part(&self, part: Part) -> Self {
        Self(Ledger { whole: Arc::clone(&self.0.whole), part: Some(Arc::new(part)) })
    }

    fn export_metrics(&self, node: &NodeRef) {
        use MetricKind::{Counter, Gauge};
        let observe = |name, kind, unit, description, read: fn(&Whole) -> u64| {
            let whole = Arc::clone(&self.0.whole);
            node.observe(&Metric { name, unit, kind, description }, move || {
                vec![Reading::alone(read(&whole))]
            });
        };
        observe("qmesh.budget.used", Gauge, "By", "Memory reserved for external clients.", |whole| {
            whole.pool.used() as u64
        });
        observe("qmesh.budget.limit", Gauge, "By", "The memory budget for external clients.", |whole| {
            whole.pool.limit as u64
        });
        observe(
            "qmesh.budget.rejections",
            Counter,
            "{reservation}",
            "Reservations that did not fit.",
            |whole| whole.rejections.load(Relaxed),
        );
    }
}

fn default_bytes() -> usize {
    memory_limit().map_or(FALLBACK_BUDGET_BYTES, |limit| {
        usize::try_from(limit / MEMORY_LIMIT_DIVISOR).unwrap_or(1 << 31)
    })
}

#[cfg(test)]
mod tests;
