//! The queue of one [limit](crate::Limit), which an entity stores with one row for each ticket. Pure.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    tickets::{Bounds, Exchange},
    value,
};

/// The prefix of the ids of its rows.
const ROWS: &str = "ticket/";
/// Maximum grants per commit, so that the outbox has room for them.
const GRANTS_MAX: usize = 256;
/// Maximum grants of one deletion. They fit into an empty outbox, even with the longest ids.
const RELEASED_MAX: usize = 10_000;
/// A timer cannot keep shorter intervals, so starts of up to this time ago are made up for.
const CATCH_UP_US: u64 = 50_000;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Limiter {
    bounds: Bounds,
    /// The number of the next ticket.
    next: u64,
    /// When the rate allows the next start, in Unix microseconds.
    next_start_us: u64,
    /// When its entity repeats the grants, in Unix milliseconds.
    pub(crate) repeat_at_ms: u64,
    #[serde(skip)]
    waiting: BTreeMap<u64, Holder>,
    #[serde(skip)]
    held: BTreeMap<u64, Holder>,
    #[serde(skip)]
    numbers: BTreeMap<Holder, u64>,
    /// The rows to write or delete.
    #[serde(skip)]
    pub(crate) changes: BTreeMap<String, Option<Bytes>>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Holder {
    run: String,
    ticket: String,
}

#[derive(Serialize, Deserialize)]
struct Row {
    holder: Holder,
    is_granted: bool,
}

/// Tickets by the id of their run.
pub(crate) type Grants = BTreeMap<String, Vec<String>>;

impl Limiter {
    pub(crate) fn load(&mut self, rows: &BTreeMap<String, Bytes>) -> Result<(), String> {
        for (id, row) in rows {
            let number = id.strip_prefix(ROWS).and_then(|it| it.parse().ok());
            let number = number.ok_or_else(|| format!("its row {id:?} is no ticket"))?;
            self.insert(number, value::decode(row)?);
        }
        Ok(())
    }

    pub(crate) fn exchange(&mut self, run: &str, Exchange { bounds, requested, returned }: Exchange) {
        self.bounds = bounds.unwrap_or(self.bounds);
        for ticket in requested {
            self.store(self.next, Row { holder: Holder { run: run.to_owned(), ticket }, is_granted: false });
            self.next += 1;
        }
        for ticket in returned {
            self.remove(&Holder { run: run.to_owned(), ticket });
        }
    }

    /// Grants the oldest tickets that the bounds allow.
    pub(crate) fn grant(&mut self, now_ms: u64) -> Grants {
        let (now, interval) = (now_ms.saturating_mul(1000), self.bounds.interval_us.unwrap_or(0));
        // The clock may have been set back, or the rate raised.
        self.next_start_us = self.next_start_us.min(now.saturating_add(interval));
        let earliest = if interval < CATCH_UP_US { now.saturating_sub(CATCH_UP_US) } else { now };
        let mut grants = Grants::new();
        for _ in 0..GRANTS_MAX {
            if !self.has_room() || self.next_start_us > now {
                break;
            }
            let Some((number, holder)) = self.waiting.pop_first() else { break };
            self.next_start_us = self.next_start_us.max(earliest).saturating_add(interval);
            grants.entry(holder.run.clone()).or_default().push(holder.ticket.clone());
            self.store(number, Row { holder, is_granted: true });
        }
        grants
    }

    /// The tickets that are held.
    pub(crate) fn held_tickets(&self) -> Grants {
        by_run(self.held.values())
    }

    /// Forgets the held tickets and the oldest waiting ones, and returns them as grants.
    pub(crate) fn release(&mut self) -> Grants {
        let released =
            Vec::from_iter(self.held.values().chain(self.waiting.values()).take(RELEASED_MAX).cloned());
        released.iter().for_each(|holder| self.remove(holder));
        by_run(&released)
    }

    pub(crate) fn has_tickets(&self) -> bool {
        !self.numbers.is_empty()
    }

    /// When a waiting ticket can be granted without a further exchange, in Unix milliseconds.
    pub(crate) fn next_grant_ms(&self) -> Option<u64> {
        (self.has_room() && !self.waiting.is_empty()).then(|| self.next_start_us.div_ceil(1000))
    }

    /// Whether a new limiter would behave the same.
    pub(crate) fn is_unused(&self, now_ms: u64) -> bool {
        !self.has_tickets() && self.next_start_us / 1000 < now_ms
    }

    fn has_room(&self) -> bool {
        self.bounds.concurrency.is_none_or(|limit| self.held.len() < limit as usize)
    }

    fn store(&mut self, number: u64, content: Row) {
        self.changes.insert(row(number), Some(value::encode_own(&content)));
        self.insert(number, content);
    }

    fn insert(&mut self, number: u64, Row { holder, is_granted }: Row) {
        self.numbers.insert(holder.clone(), number);
        if is_granted { &mut self.held } else { &mut self.waiting }.insert(number, holder);
    }

    fn remove(&mut self, holder: &Holder) {
        if let Some(number) = self.numbers.remove(holder) {
            self.waiting.remove(&number);
            self.held.remove(&number);
            self.changes.insert(row(number), None);
        }
    }
}

fn by_run<'a>(holders: impl IntoIterator<Item = &'a Holder>) -> Grants {
    let mut grants = Grants::new();
    for Holder { run, ticket } in holders {
        grants.entry(run.clone()).or_default().push(ticket.clone());
    }
    grants
}

fn row(number: u64) -> String {
    format!("{ROWS}{number:020}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_leaves_the_newest_tickets_of_a_long_queue_waiting() {
        let mut limiter = Limiter::default();
        limiter.bounds.concurrency = Some(1);
        for run in 0..=RELEASED_MAX {
            limiter.exchange(
                &run.to_string(),
                Exchange { requested: ["a".to_owned()].into(), ..Exchange::default() },
            );
        }
        assert_eq!(Vec::from_iter(limiter.grant(0).into_keys()), ["0"]);
        assert_eq!(limiter.release().len(), RELEASED_MAX);
        assert_eq!(Vec::from_iter(limiter.grant(0).into_keys()), [RELEASED_MAX.to_string()]);
    }
}
