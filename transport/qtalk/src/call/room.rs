//! Memory budgets for incoming frames.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use super::FrameError;

/// Frames up to this many bytes are exempt from the shared budget.
const SMALL_BYTES_MAX: usize = 16 << 10;

/// A memory budget for incoming frames, in bytes. Clones share the same budget.
#[derive(Clone, Debug)]
#[doc(alias = "budget")]
pub struct Room(Arc<Budget>);

#[derive(Debug)]
struct Budget {
    limit: usize,
    /// The number of bytes in use.
    held: AtomicUsize,
}

/// A reservation in a peer's private budget (`own`) and in the budget that it shares with other peers. The
/// reservation is released on drop.
#[derive(Debug)]
pub(super) struct Reservation {
    own: Room,
    shared: Option<Room>,
    /// Bytes that the peer may hold even when the shared budget is exhausted.
    reserved_bytes: usize,
    /// The size of this reservation, all of which is charged to `own`.
    bytes: usize,
    /// The part of `bytes` charged to the shared budget.
    shared_bytes: usize,
}

// === impl Room ===

impl Room {
    /// Creates a budget of `bytes` bytes.
    pub fn new(bytes: usize) -> Self {
        Self(Arc::new(Budget { limit: bytes, held: AtomicUsize::new(0) }))
    }

    /// Returns the number of bytes in use.
    pub fn held(&self) -> usize {
        self.0.held.load(Relaxed)
    }

    fn take(&self, bytes: usize) -> Result<(), FrameError> {
        let Budget { limit, held } = &*self.0;
        let add = |held: usize| held.checked_add(bytes).filter(|sum| sum <= limit);
        held.fetch_update(Relaxed, Relaxed, add).map(drop).or(Err(FrameError::NoRoom { limit: *limit }))
    }

    fn release_bytes(&self, bytes: usize) {
        self.0.held.fetch_sub(bytes, Relaxed);
    }
}

// === impl Reservation ===

impl Reservation {
    pub(super) fn empty(own: &Room, shared: Option<&Room>, reserved_bytes: usize) -> Self {
        Self { own: own.clone(), shared: shared.cloned(), reserved_bytes, bytes: 0, shared_bytes: 0 }
    }

    /// Grows the reservation to at least `bytes`. On error, the reservation is unchanged.
    pub(super) fn grow_to(&mut self, bytes: usize) -> Result<(), FrameError> {
        let Some(more) = bytes.checked_sub(self.bytes) else { return Ok(()) };
        self.own.take(more)?;
        if let Some(shared) = self.shared.as_ref().filter(|_| bytes > SMALL_BYTES_MAX) {
            match shared.take(bytes - self.shared_bytes) {
                Ok(()) => self.shared_bytes = bytes,
                Err(_) if self.own.held() <= self.reserved_bytes => {}
                Err(full) => {
                    self.own.release_bytes(more);
                    return Err(full);
                }
            }
        }
        self.bytes = bytes;
        Ok(())
    }

    pub(super) fn release(&mut self) {
        let bytes = std::mem::take(&mut self.bytes);
        if bytes > 0 {
            self.own.release_bytes(bytes);
            let shared_bytes = std::mem::take(&mut self.shared_bytes);
            self.shared.iter().for_each(|shared| shared.release_bytes(shared_bytes));
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.release();
    }
}
