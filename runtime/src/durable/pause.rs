//! Pauses a service: its entities run no calls, jobs or deliveries, while operators can still export and import.
//!
//! The store has a marker under the empty key, so a pause outlasts restarts and reaches every instance.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};

use super::store::{Row, StoreError, Table, Write};
use crate::call::{Failure, Reason};

/// The key of the marker. No entity has it, and no list shows it.
pub(super) const MARKER_KEY: &str = "";
const MARKER: Bytes = Bytes::from_static(b"paused");

/// What an instance knows about the marker.
#[derive(Default)]
pub(super) struct Pause {
    /// The number of reads that have started.
    reads: AtomicU64,
    /// The number of the latest read that has finished, and whether it found the marker.
    found: watch::Sender<(u64, bool)>,
    last_seen: Mutex<Option<Instant>>,
}

impl Pause {
    pub(super) fn is_on(&self) -> bool {
        self.found.borrow().1
    }

    /// When a read last found the marker.
    pub(super) fn last_seen(&self) -> Option<Instant> {
        *self.last_seen.lock()
    }

    /// Resolves when the service is not paused. Cancel safe.
    pub(super) async fn ended(&self) {
        // The sender outlives this borrow, so the wait cannot fail.
        drop(self.found.subscribe().wait_for(|(_, is_on)| !is_on).await);
    }

    pub(super) async fn read(&self, table: &dyn Table) -> Result<(), StoreError> {
        let read = (self.reads.fetch_add(1, SeqCst) + 1, table.read(MARKER_KEY).await?.is_some());
        if read.1 {
            *self.last_seen.lock() = Some(Instant::now());
        }
        self.found.send_if_modified(|found| std::mem::replace(found, read.max(*found)).1 != found.1);
        Ok(())
    }

    /// The marker, as the row that an import must keep.
    pub(super) fn row(&self) -> Option<Row> {
        self.is_on().then(|| Row::Entity(MARKER_KEY.to_owned(), MARKER, None))
    }
}

/// The write that sets or removes the marker.
pub(super) fn write(is_on: bool) -> Write {
    Write { record: is_on.then_some(MARKER), ..Write::default() }
}

pub(super) fn is_marker(row: &Row) -> bool {
    matches!(row, Row::Entity(key, ..) if key == MARKER_KEY)
}

pub(super) fn failure(service: &str) -> Failure {
    Failure::not_executed(Reason::Unavailable, format!("an operator has paused {service}"))
}
