//! Finds the backoffs and leases that a backward step of the clock has postponed, and wakes their entities.
//!
//! The store orders entities by their due time alone. These waits are short, so they come first among the times
//! that were set before the step. That also holds after a restart, when the size of the step is unknown.

use std::{convert::Infallible, time::Duration};

use tokio::time::sleep;

use super::{
    jobs::REMINDER_BACKOFF,
    record::{DUE_MAX, Record, SKEW_MS},
    scanner,
    service::Service,
    store::{StoreError, Table},
};
use crate::time::{ClockWatch, duration::millis};

/// The records per page. A search that finds nothing reads one page.
const PAGE_RECORDS: usize = 64;
/// The delay before a search is repeated, for entities whose owner has not woken them.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);

/// Searches at the start, and after each backward step.
pub(super) async fn wake_entities(service: &Service, table: &dyn Table) -> Infallible {
    let mut clock = ClockWatch::new(service.node.clock());
    let mut horizon = 0;
    let mut before = clock.read();
    loop {
        while search(service, table, horizon)
            .await
            .inspect_err(|error| service.status.fail(error))
            .unwrap_or(true)
        {
            sleep(SEARCH_INTERVAL).await;
        }
        horizon = loop {
            let reading = clock.read();
            let back_ms = u64::try_from(before.stepped_ms - reading.stepped_ms).unwrap_or(0);
            before = reading;
            if back_ms > SKEW_MS {
                break reading.unix_ms + back_ms + millis(REMINDER_BACKOFF.max());
            }
            clock.stepped().await;
        };
    }
}

/// Reads the records up to the due time `horizon`, and on until a page has no postponed wait. Returns whether it
/// has found one.
async fn search(service: &Service, table: &dyn Table, horizon: u64) -> Result<bool, StoreError> {
    let mut after = (service.now() + SKEW_MS, String::new());
    let mut has_found = false;
    loop {
        let mut page = table.due((after.0, &after.1), DUE_MAX, PAGE_RECORDS).await?;
        let mut keys = Vec::new();
        for (_, key) in &page {
            if is_postponed(service, key, table.read(key).await?.as_deref()) {
                keys.push(key.clone());
            }
        }
        let has_keys = !keys.is_empty();
        has_found |= has_keys;
        keys.retain(|key| may_wake(service, key) && service.wake(key));
        scanner::wait_for_start(service, keys).await;

        let is_full = page.len() == PAGE_RECORDS;
        match page.pop() {
            Some(last) if is_full && (has_keys || last.0 <= horizon) => after = last,
            _ => return Ok(has_found),
        }
    }
}

/// A damaged record is not postponed. The scrub reports it.
fn is_postponed(service: &Service, key: &str, stored: Option<&[u8]>) -> bool {
    let now = service.now();
    Record::of(key, stored)
        .is_ok_and(|record| record.reminders.values().any(|reminder| reminder.is_postponed(now)))
}

fn may_wake(service: &Service, key: &str) -> bool {
    let is_serving = !service.node.is_draining() && !service.pause.is_on();
    is_serving && service.owns(key) && service.unreadable.until(key).is_none()
}
