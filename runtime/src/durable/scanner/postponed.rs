//! Finds the backoffs and leases that a backward step of the clock has postponed, and wakes their entities.
//!
//! The store orders entities by their due time alone. These waits are short, so they usually come first among the
//! times that were set before the step, even if its size is unknown after a restart. The scrub finds the rest.

use std::time::Duration;

use tokio::time::sleep;

use crate::{
    durable::{
        format::record::{DUE_MAX, REMINDER_BACKOFF, Record, SKEW_MS},
        scanner,
        service::Service,
        store::{StoreError, Table},
    },
    time::{ClockWatch, duration::millis},
};

/// A search ends after this many records in a row without a postponed wait.
const MISSES_MAX: usize = 64;
/// It also ends after this many pages without one, since the keys may all belong to other instances.
const MISSED_PAGES_MAX: usize = 16;
const PAGE_KEYS: usize = 512;
/// How often an instance looks for a reason to search.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Searches after each backward step, and whenever this instance may have gained keys.
pub(in crate::durable) async fn wake_entities(service: &Service, table: &dyn Table) -> ! {
    let node = &service.node;
    let mut clock = ClockWatch::new(node.clock());
    let mut stepped_ms = 0;
    let mut horizon = 0;
    let mut searched_with = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        let reading = clock.read();
        let back_ms = u64::try_from(stepped_ms - reading.stepped_ms).unwrap_or(0);
        stepped_ms = reading.stepped_ms;
        if back_ms > SKEW_MS {
            horizon = horizon.max(reading.unix_ms + back_ms + millis(REMINDER_BACKOFF.max()));
            searched_with = None;
        }
        let owners = Some(node.key_owners(&node.snapshot(), &service.name));
        if !service.is_serving() {
            searched_with = None;
        } else if searched_with != owners {
            match search(service, table, horizon).await {
                Ok(()) => {
                    searched_with = owners;
                    horizon = 0;
                }
                Err(error) => service.status.fail(&error),
            }
        }
    }
}

/// Reads this instance's records up to the due time `horizon`, and on while it finds postponed waits.
async fn search(service: &Service, table: &dyn Table, horizon: u64) -> Result<(), StoreError> {
    let mut after = (service.now() + SKEW_MS, String::new());
    let mut misses = 0;
    let mut missed_pages = 0;
    loop {
        let mut page = table.due((after.0, &after.1), DUE_MAX, PAGE_KEYS).await?;
        let owners = service.node.key_owners(&service.node.snapshot(), &service.name);
        let mut woken = Vec::new();
        for (due, key) in &page {
            if *due > horizon && (misses >= MISSES_MAX || missed_pages >= MISSED_PAGES_MAX) {
                return Ok(());
            }
            if owners.of(key) != Some(service.node.id()) {
                continue;
            }
            if table.read(key).await?.is_some_and(|stored| wake_if_postponed(service, key, &stored)) {
                woken.push(key.clone());
                misses = 0;
            } else {
                misses += 1;
            }
        }
        missed_pages = if woken.is_empty() { missed_pages + 1 } else { 0 };
        scanner::wait_for_start(service, woken).await;
        let is_full = page.len() == PAGE_KEYS;
        let Some(last) = page.pop().filter(|_| is_full) else { return Ok(()) };
        after = last;
    }
}

/// Returns whether the entity was woken. A damaged record is left to the scrub's report.
pub(in crate::durable) fn wake_if_postponed(service: &Service, key: &str, stored: &[u8]) -> bool {
    let Ok(record) = Record::of(key, Some(stored)) else { return false };
    let now = service.now();
    let is_postponed = record.reminders.values().any(|reminder| reminder.is_postponed(now));
    is_postponed && service.is_serving() && service.unreadable.until(key).is_none() && service.wake(key)
}
