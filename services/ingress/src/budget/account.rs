//! One client's account in a budget, and its reservations.

use std::{pin::pin, time::Duration};

use bytes::Bytes;
use futures_util::future::poll_immediate;
use tokio::time::{Instant, sleep, timeout};

use super::{
    ledger::{Exhausted, Ledger},
    shortage::Shortage,
};

/// The memory that the mesh holds for a stream whose reader has stalled, apart from two items.
pub const STALLED_STREAM_BYTES: usize = 512 << 10;
/// Time for a stalled stream to move again if its backlog does not fit into the memory budget. After it, the
/// stream is aborted.
pub const STALL_GRACE: Duration = Duration::from_millis(100);
/// Interval at which a reservation that waits for memory checks the budget.
const RECHECK_EVERY: Duration = Duration::from_millis(10);

/// One client's share of a [`Budget`](super::Budget).
#[derive(Clone, Debug)]
pub struct Account {
    ledger: Ledger,
    slot: u16,
    is_lasting: bool,
}

/// Memory reserved in an [`Account`]. Dropping it releases the memory.
#[derive(Debug)]
#[must_use = "the memory is released when this is dropped"]
pub struct Reservation {
    account: Account,
    bytes: usize,
}

/// Bytes that own their reservation.
struct Held {
    bytes: Bytes,
    _reservation: Reservation,
}

// === impl Account ===

impl Account {
    pub(super) const fn new(ledger: Ledger, slot: u16) -> Self {
        Self { ledger, slot, is_lasting: false }
    }

    /// Returns the same account, for memory that stays reserved while a session or stream is open. Such
    /// reservations rank between large and small ones, regardless of their size.
    #[must_use]
    pub fn lasting(self) -> Self {
        Self { is_lasting: true, ..self }
    }

    /// Reserves memory.
    ///
    /// # Errors
    /// The memory does not fit.
    pub fn reserve(&self, bytes: usize) -> Result<Reservation, Exhausted> {
        let mut reservation = self.clone().into_reservation();
        reservation.resize(bytes).map(|()| reservation)
    }

    /// Like [`reserve`](Self::reserve), but waits up to `patience` for the memory. Cancel safe.
    ///
    /// # Errors
    /// The memory does not fit in time.
    pub async fn reserve_within(&self, bytes: usize, patience: Duration) -> Result<Reservation, Exhausted> {
        let deadline = Instant::now() + patience;
        loop {
            let is_late = Instant::now() >= deadline;
            // Check first, so that waiting does not count as a rejection.
            if is_late || self.available(bytes) >= bytes {
                let reserved = self.reserve(bytes);
                if is_late || reserved.is_ok() {
                    return reserved;
                }
            }
            sleep(RECHECK_EVERY).await;
        }
    }

    /// Returns an empty reservation, which can be [resized](Reservation::resize).
    pub const fn into_reservation(self) -> Reservation {
        Reservation { account: self, bytes: 0 }
    }

    /// Charges bytes that already exist and cannot be rejected, until their last clone or slice is dropped. This
    /// may overdraw the budget, which then rejects new work.
    #[must_use]
    pub fn hold(&self, bytes: Bytes) -> Bytes {
        self.ledger.record(self.slot, 0, bytes.len());
        Reservation { account: self.clone(), bytes: bytes.len() }.attach(bytes)
    }

    /// Awaits a write behind which `backlog_bytes` may pile up. They are reserved while the write is blocked.
    ///
    /// # Errors
    /// The backlog does not fit, and the write stayed blocked for [`STALL_GRACE`].
    pub async fn while_blocked<F: Future>(
        &self,
        backlog_bytes: usize,
        write: F,
    ) -> Result<F::Output, Exhausted> {
        let mut write = pin!(write);
        if let Some(written) = poll_immediate(&mut write).await {
            return Ok(written);
        }
        match self.reserve(backlog_bytes) {
            Ok(_backlog) => Ok(write.await),
            Err(why) => timeout(STALL_GRACE, write).await.or(Err(why)),
        }
    }

    /// Resizes memory whose size the caller tracks, for a library that has its own guards. The caller must
    /// resize it to 0 in the end. Prefer a [`Reservation`].
    ///
    /// # Errors
    /// The growth does not fit, and nothing has changed. Shrinking never fails.
    pub fn resize(&self, from: usize, to: usize) -> Result<(), Exhausted> {
        if to > from {
            self.ledger.admit(self.slot, from, to, self.is_lasting)?;
        }
        self.ledger.record(self.slot, from, to);
        Ok(())
    }

    fn available(&self, to: usize) -> usize {
        self.ledger.whole.available(self.slot, to, self.is_lasting)
    }
}

// === impl Reservation ===

impl Reservation {
    /// Changes the reservation's size.
    ///
    /// # Errors
    /// The growth does not fit, and the reservation is unchanged. Shrinking never fails.
    pub fn resize(&mut self, bytes: usize) -> Result<(), Exhausted> {
        self.account.resize(self.bytes, bytes)?;
        self.bytes = bytes;
        Ok(())
    }

    pub(super) fn grow_to(&mut self, bytes: usize) -> Result<(), Shortage> {
        self.resize(bytes.max(self.bytes)).map_err(|why| Shortage { bytes, why })
    }

    /// Grows as far towards `bytes` as the whole budget allows, regardless of a part's limit. Returns the new
    /// size.
    pub(super) fn grow_towards(&mut self, bytes: usize) -> usize {
        let grown = self.bytes + bytes.saturating_sub(self.bytes).min(self.account.available(bytes));
        self.account.ledger.record(self.account.slot, std::mem::replace(&mut self.bytes, grown), grown);
        grown
    }

    /// Keeps the memory reserved until the last clone or slice of the result is dropped.
    #[must_use]
    pub fn attach(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Held { bytes, _reservation: self })
    }

    /// Releases all memory. The reservation can grow again.
    pub fn release(&mut self) {
        self.account.ledger.record(self.account.slot, std::mem::take(&mut self.bytes), 0);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.release();
    }
}

// === impl Held ===

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
