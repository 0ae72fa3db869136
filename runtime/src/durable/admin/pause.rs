//! Pauses a service: its entities run no calls, jobs or deliveries, while operators can still export and import.
//!
//! The store has a marker under the empty key, so a pause outlasts restarts and reaches every instance.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    call::{Failure, Reason},
    durable::store::{Action, Applied, Operation, Row, StoreError, Table, Write},
    task::Changes,
};

/// The key of the marker. No entity has it, and no list shows it.
pub(in crate::durable) const MARKER_KEY: &str = "";
const PAUSED: &[u8] = b"paused";
/// The marker of a pause during which the data is incomplete.
const RESTORING: &[u8] = b"restoring";
/// The marker of a store whose service has left its data in another one. Unlike the others, it ends with an import.
const AWAITS_IMPORT: &[u8] = b"awaits import";
/// The marker during an import into several shards. It is followed by the marker to set once one has succeeded, if any.
const IMPORTING: &[u8] = b"importing ";

/// The markers to set after an import into several shards.
pub(in crate::durable) struct AfterImport {
    pub(in crate::durable) on_success: Option<Bytes>,
    pub(in crate::durable) on_refusal: Option<Bytes>,
}

/// What an instance knows about the marker.
#[derive(Default)]
pub(in crate::durable) struct Pause {
    /// The number of reads that have started.
    reads: AtomicU64,
    /// The number of the latest read that has finished, and the marker that it found.
    found: Mutex<(u64, Option<Bytes>)>,
    ends: Changes,
    last_seen: Mutex<Option<Instant>>,
}

impl Pause {
    pub(in crate::durable) fn is_on(&self) -> bool {
        self.found.lock().1.is_some()
    }

    pub(in crate::durable) fn awaits_restore(&self) -> bool {
        let is_incomplete = |it: &[u8]| matches!(it, RESTORING | AWAITS_IMPORT) || it.starts_with(IMPORTING);
        self.found.lock().1.as_deref().is_some_and(is_incomplete)
    }

    pub(in crate::durable) fn awaits_import(&self) -> bool {
        self.found.lock().1.as_deref() == Some(AWAITS_IMPORT)
    }

    /// When a read last found the marker.
    pub(in crate::durable) fn last_seen(&self) -> Option<Instant> {
        *self.last_seen.lock()
    }

    /// Resolves when the service is not paused. Cancel safe.
    pub(in crate::durable) async fn ended(&self) {
        self.ends.until(|| !self.is_on()).await;
    }

    pub(in crate::durable) async fn read(&self, table: &dyn Table) -> Result<(), StoreError> {
        let read = (self.reads.fetch_add(1, SeqCst) + 1, table.read(MARKER_KEY).await?);
        let mut found = self.found.lock();
        *found = read.max(found.clone());
        if found.1.is_some() {
            *self.last_seen.lock() = Some(Instant::now());
        } else {
            self.ends.bump();
        }
        Ok(())
    }

    /// The marker, as the row that an import must keep.
    pub(in crate::durable) fn row(&self) -> Option<Row> {
        let marker = self.found.lock().1.clone().filter(|marker| marker != AWAITS_IMPORT);
        marker.map(|marker| Row::Entity(MARKER_KEY.to_owned(), marker, None))
    }

    pub(in crate::durable) fn after_import(&self) -> AfterImport {
        let marker = self.found.lock().1.clone();
        let lasting = marker.as_deref().map(|marker| marker.strip_prefix(IMPORTING).unwrap_or(marker));
        let on_success =
            lasting.filter(|it| !it.is_empty() && *it != AWAITS_IMPORT).map(Bytes::copy_from_slice);
        AfterImport { on_success, on_refusal: marker }
    }

    /// The failure of a call to the paused service.
    pub(in crate::durable) fn failure(&self, service: &str) -> Failure {
        let detail = if self.awaits_import() {
            format!("{service} had another store before, and awaits an import; see `qmesh doctor`")
        } else {
            format!("an operator has paused {service}")
        };
        Failure::not_executed(Reason::Unavailable, detail)
    }
}

/// The write that sets the marker. A restore that is under way stays so.
pub(in crate::durable) fn set(marker: Option<Bytes>, is_restore: bool) -> Write {
    let marker = match marker.as_deref() {
        _ if is_restore => RESTORING,
        Some(AWAITS_IMPORT) => RESTORING,
        Some(IMPORTING) => return set_importing(Some(PAUSED)),
        marker => marker.unwrap_or(PAUSED),
    };
    Write { record: Some(Bytes::copy_from_slice(marker)), ..Write::default() }
}

pub(in crate::durable) fn set_importing(on_success: Option<&[u8]>) -> Write {
    Write { record: Some([IMPORTING, on_success.unwrap_or_default()].concat().into()), ..Write::default() }
}

/// Pauses the service until a restore.
pub(in crate::durable) async fn await_restore(table: &dyn Table) -> Result<(), StoreError> {
    change_at_start(table, |_| Some(RESTORING.into())).await
}

/// Pauses the service until an import, unless it is paused already.
pub(in crate::durable) async fn await_import(table: &dyn Table) -> Result<(), StoreError> {
    change_at_start(table, |marker| marker.or_else(|| Some(AWAITS_IMPORT.into()))).await
}

/// Undoes [`await_import`].
pub(in crate::durable) async fn await_no_import(table: &dyn Table) -> Result<(), StoreError> {
    change_at_start(table, |marker| marker.filter(|marker| marker != AWAITS_IMPORT)).await
}

/// Changes the marker before the instance has a writer.
async fn change_at_start(
    table: &dyn Table,
    change: fn(Option<Bytes>) -> Option<Bytes>,
) -> Result<(), StoreError> {
    let is_changed = async || table.read(MARKER_KEY).await.map(|marker| change(marker.clone()) == marker);
    if is_changed().await? {
        return Ok(());
    }
    let commit = async |action| table.commit(vec![Operation { key: MARKER_KEY.into(), action }]).await;
    if let Some(Applied::Claimed(token, marker)) = commit(Action::Claim).await?.pop() {
        commit(Action::Write(token, Write { record: change(marker), ..Write::default() })).await?;
    }
    // Another instance that starts at the same time may have fenced the write.
    is_changed()
        .await?
        .then_some(())
        .ok_or_else(|| StoreError::new("another instance is pausing the service"))
}

pub(in crate::durable) fn is_marker(row: &Row) -> bool {
    matches!(row, Row::Entity(key, ..) if key == MARKER_KEY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_outlasts_a_failed_import() {
        let after_import = |write: Write| {
            let pause = Pause { found: Mutex::new((1, write.record)), ..Pause::default() };
            assert!(pause.awaits_restore());
            pause.after_import().on_success
        };
        assert_eq!(after_import(set_importing(None)), None);
        assert_eq!(after_import(set_importing(Some(PAUSED))), Some(PAUSED.into()));
        assert_eq!(after_import(set(set_importing(None).record, false)), Some(PAUSED.into()));
    }
}
