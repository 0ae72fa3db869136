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
/// Maximum held tickets after a deletion. Their grants fit into an empty outbox, even with the longest ids.
const ADMITTED_MAX: usize = 10_000;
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

    /// A ticket that is requested again keeps its place.
    pub(crate) fn exchange(&mut self, run: &str, Exchange { bounds, requested, returned }: Exchange) {
        self.bounds = bounds.unwrap_or(self.bounds);
        for ticket in requested {
            let holder = Holder { run: run.to_owned(), ticket };
            if !self.numbers.contains_key(&holder) {
                self.store(self.next, Row { holder, is_granted: false });
                self.next += 1;
            }
        }
        for ticket in returned {
            if let Some(number) = self.numbers.remove(&Holder { run: run.to_owned(), ticket }) {
                self.waiting.remove(&number);
                self.held.remove(&number);
                self.changes.insert(row(number), None);
            }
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
        let mut tickets = Grants::new();
        for Holder { run, ticket } in self.held.values() {
            tickets.entry(run.clone()).or_default().push(ticket.clone());
        }
        tickets
    }

    /// Counts the oldest waiting tickets as held, regardless of the bounds.
    pub(crate) fn admit_waiting(&mut self) {
        while self.held.len() < ADMITTED_MAX
            && let Some((number, holder)) = self.waiting.pop_first()
        {
            self.store(number, Row { holder, is_granted: true });
        }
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
}

fn row(number: u64) -> String {
    format!("{ROWS}{number:020}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admitted_tickets_are_bounded_and_stay_held_until_they_are_returned() {
        let mut limiter = Limiter::default();
        limiter.bounds.concurrency = Some(1);
        for run in 0..=ADMITTED_MAX {
            limiter.exchange(
                &run.to_string(),
                Exchange { requested: ["a".to_owned()].into(), ..Exchange::default() },
            );
        }
        for _ in 0..2 {
            limiter.admit_waiting();
            let held = limiter.held_tickets();
            assert!(held.len() == ADMITTED_MAX && !held.contains_key(&ADMITTED_MAX.to_string()));
        }
    }
}
