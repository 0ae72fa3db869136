//! The counters of a budget, and the rule that admits a reservation.
//!
//! The counters are atomics, so calls on different threads do not wait for each other. Threads that reserve at
//! the same moment may each exceed a limit by one reservation.

use std::{
    fmt,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use qmesh::{Reason, diagnostics::BudgetAlarm, limit::Limiter, outside::RateLimit};
use tokio::time::Instant;

/// The number of accounts in a budget. Holders are hashed to them, so any number of clients needs a fixed
/// amount of memory. Two holders with the same hash have one share between them.
const ACCOUNTS: u16 = 4096;
/// Reservations up to this size may use the whole memory budget. Larger ones may use 3/4 of it.
pub(super) const SMALL_BYTES_MAX: usize = 64 << 10;
/// Reservations up to this size do not count against a part's limit, such as `bodies_bytes_max`.
const EXEMPT_BYTES_MAX: usize = 16 << 10;
/// An account may hold this many times the memory that remains free.
const SHARE_FACTOR: usize = 3;
/// Minimum interval between warnings about an exhausted budget.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// The reason why a reservation failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Exhausted {
    /// The budget, or the account's share of it, is in use. A later attempt may succeed.
    #[error("the node's memory budget is exhausted; retry later, or send fewer large messages at once")]
    Budget,
    /// The reservation would not fit even into an unused budget.
    #[error("{bytes} bytes of memory are needed, and the node's memory budget allows {bytes_max} at once")]
    TooLarge {
        /// The size of the reservation.
        bytes: usize,
        /// The largest possible reservation.
        bytes_max: usize,
    },
    /// The limit of a [part](super::Budget::part) is reached.
    #[error("too many large messages are buffered")]
    Part,
    /// The account's share of a [fair part](super::Budget::fair_part) is in use.
    #[error("too many large messages of this caller are buffered")]
    Share,
}

/// The counters that a reservation is charged to.
#[derive(Clone, Debug)]
pub(super) struct Ledger {
    pub(super) whole: Arc<Whole>,
    pub(super) part: Option<Arc<Part>>,
}

#[derive(Debug)]
pub(super) struct Whole {
    pub(super) pool: Pool,
    pub(super) rejections: AtomicU64,
    warnings: RateLimit,
    /// `None` if the budget belongs to no node.
    alarm: Option<(BudgetAlarm, Limiter)>,
}

#[derive(Debug)]
pub(super) struct Part {
    pub(super) pool: Pool,
    is_fair: bool,
    pub(super) limiter: OnceLock<Limiter>,
}

/// The bytes in use, in total and by account.
pub(super) struct Pool {
    pub(super) limit: usize,
    used: AtomicUsize,
    held: Box<[AtomicUsize]>,
}

/// Returns the index of a holder's account.
pub(super) fn slot(holder: impl Hash) -> u16 {
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(holder);
    u16::try_from(hash % u64::from(ACCOUNTS)).expect("the remainder is below `ACCOUNTS`")
}

const fn counted_in_part(bytes: usize) -> usize {
    if bytes > EXEMPT_BYTES_MAX { bytes } else { 0 }
}

// === impl Exhausted ===

impl Exhausted {
    /// The reason to report for a call that failed with this error.
    #[must_use]
    pub const fn reason(self) -> Reason {
        if matches!(self, Self::TooLarge { .. }) { Reason::TooLarge } else { Reason::Overloaded }
    }
}

// === impl Ledger ===

impl Ledger {
    /// Checks whether a reservation may grow from `from` to `to` bytes.
    pub(super) fn admit(&self, slot: u16, from: usize, to: usize, is_lasting: bool) -> Result<(), Exhausted> {
        if let Some(part) = &self.part {
            part.admit(slot, from, to).inspect_err(|_| part.report())?;
        }
        self.whole.admit(slot, from, to, is_lasting).inspect_err(|why| self.whole.reject(why))
    }

    pub(super) fn record(&self, slot: u16, from: usize, to: usize) {
        self.whole.pool.record(slot, from, to);
        if let Some(part) = &self.part {
            part.pool.record(slot, counted_in_part(from), counted_in_part(to));
        }
    }
}

// === impl Whole ===

impl Whole {
    pub(super) fn new(limit: usize, alarm: Option<(BudgetAlarm, Limiter)>) -> Self {
        Self {
            alarm,
            pool: Pool::new(limit),
            rejections: AtomicU64::new(0),
            warnings: RateLimit::new(1, WARN_EVERY),
        }
    }

    /// The total use up to which a reservation of `bytes` is admitted.
    const fn ceiling(&self, bytes: usize, is_lasting: bool) -> usize {
        let eighths = match bytes {
            _ if is_lasting => 7,
            0..=SMALL_BYTES_MAX => 8,
            _ => 6,
        };
        self.pool.limit / 8 * eighths
    }

    /// The most by which a reservation may grow now on its way to `to` bytes.
    pub(super) fn available(&self, slot: u16, to: usize, is_lasting: bool) -> usize {
        let free = self.ceiling(to, is_lasting).saturating_sub(self.pool.used());
        let held = self.pool.held[usize::from(slot)].load(Relaxed);
        free.saturating_mul(SHARE_FACTOR).saturating_sub(held) / (SHARE_FACTOR + 1)
    }

    fn admit(&self, slot: u16, from: usize, to: usize, is_lasting: bool) -> Result<(), Exhausted> {
        let ceiling = self.ceiling(to, is_lasting);
        let bytes_max = ceiling / (SHARE_FACTOR + 1) * SHARE_FACTOR;
        if to > bytes_max {
            return Err(Exhausted::TooLarge { bytes: to, bytes_max });
        }
        if self.pool.has_share(slot, to - from, ceiling, SHARE_FACTOR) {
            Ok(())
        } else {
            Err(Exhausted::Budget)
        }
    }

    #[cold]
    fn reject(&self, why: &Exhausted) {
        self.rejections.fetch_add(1, Relaxed);
        // One oversized request is the client's mistake, not a shortage.
        if let (Some((alarm, limiter)), Exhausted::Budget) = (&self.alarm, why) {
            alarm.raise();
            limiter.report();
        }
        if let Some(suppressed) = self.warnings.pass(Instant::now()) {
            let (used, limit) = (self.pool.used(), self.pool.limit);
            tracing::warn!(
                target: "qmesh::ingress", used, limit, suppressed, %why,
                "an external client's data does not fit into the memory budget; see --memory-budget-mib"
            );
        }
    }
}

// === impl Part ===

impl Part {
    pub(super) fn new(limit: usize, is_fair: bool) -> Self {
        Self { pool: Pool::new(limit), is_fair, limiter: OnceLock::new() }
    }

    fn report(&self) {
        if let Some(limiter) = self.limiter.get() {
            limiter.report();
        }
    }

    fn admit(&self, slot: u16, from: usize, to: usize) -> Result<(), Exhausted> {
        let (more, limit) = (counted_in_part(to) - counted_in_part(from), self.pool.limit);
        if self.is_fair {
            return if more == 0 || self.pool.has_share(slot, more, limit, 1) {
                Ok(())
            } else {
                Err(Exhausted::Share)
            };
        }
        let fits = to <= limit && (more == 0 || self.pool.used().saturating_add(more) <= limit);
        if fits { Ok(()) } else { Err(Exhausted::Part) }
    }
}

// === impl Pool ===

impl Pool {
    fn new(limit: usize) -> Self {
        Self { limit, used: AtomicUsize::new(0), held: (0..ACCOUNTS).map(|_| AtomicUsize::new(0)).collect() }
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// Whether an account that grows by `more` holds at most `factor` times what is then free below `ceiling`.
    fn has_share(&self, slot: u16, more: usize, ceiling: usize, factor: usize) -> bool {
        let free = ceiling.saturating_sub(self.used()).saturating_sub(more);
        self.held[usize::from(slot)].load(Relaxed).saturating_add(more) <= free.saturating_mul(factor)
    }

    fn record(&self, slot: u16, from: usize, to: usize) {
        if from != to {
            // Adding the wrapped difference subtracts when the reservation shrinks.
            self.used.fetch_add(to.wrapping_sub(from), Relaxed);
            self.held[usize::from(slot)].fetch_add(to.wrapping_sub(from), Relaxed);
        }
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool").field("limit", &self.limit).field("used", &self.used).finish_non_exhaustive()
    }
}
