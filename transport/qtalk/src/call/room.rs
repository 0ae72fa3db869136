//! Memory budgets for incoming frames.

use std::{
    fmt,
    panic::RefUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use super::FrameError;

/// Frames up to this many bytes are exempt from the shared budget.
const SMALL_BYTES_MAX: usize = 16 << 10;

/// A memory budget for incoming frames, in bytes. Clones share the same budget.
#[derive(Clone, Debug)]
#[doc(alias = "budget")]
pub struct Room(Arc<Budget>);

struct Budget {
    limit: usize,
    /// The number of bytes in use.
    held: AtomicUsize,
    delegate: Option<Box<dyn Fn(usize, usize) -> bool + Send + Sync + RefUnwindSafe>>,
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
        Self(Arc::new(Budget { limit: bytes, held: AtomicUsize::new(0), delegate: None }))
    }

    /// Creates a budget of `bytes` bytes that is part of the application's own accounting. `resize` is called
    /// with the old and the new size of each frame's buffer, including small ones, and returns whether the
    /// buffer may grow. It must allow shrinking.
    pub fn delegated(
        bytes: usize,
        resize: impl Fn(usize, usize) -> bool + Send + Sync + RefUnwindSafe + 'static,
    ) -> Self {
        Self(Arc::new(Budget { limit: bytes, held: AtomicUsize::new(0), delegate: Some(Box::new(resize)) }))
    }

    /// Returns the number of bytes in use.
    pub fn held(&self) -> usize {
        self.0.held.load(Relaxed)
    }

    /// Whether a frame of this size is charged to this budget when it is shared.
    fn counts(&self, bytes: usize) -> bool {
        bytes > SMALL_BYTES_MAX || self.0.delegate.is_some()
    }

    /// Grows one frame's part of the budget.
    fn grow(&self, from: usize, to: usize) -> Result<(), FrameError> {
        let Budget { limit, held, delegate } = &*self.0;
        let bytes = to - from;
        let add = |held: usize| held.checked_add(bytes).filter(|sum| sum <= limit);
        let is_granted = match delegate {
            Some(resize) => resize(from, to).then(|| held.fetch_add(bytes, Relaxed)).is_some(),
            None => held.try_update(Relaxed, Relaxed, add).is_ok(),
        };
        if is_granted { Ok(()) } else { Err(FrameError::NoRoom { limit: *limit }) }
    }

    fn shrink(&self, from: usize, to: usize) {
        self.0.held.fetch_sub(from - to, Relaxed);
        if let Some(resize) = &self.0.delegate {
            resize(from, to);
        }
    }
}

impl fmt::Debug for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Budget").field("limit", &self.limit).field("held", &self.held).finish_non_exhaustive()
    }
}

// === impl Reservation ===

impl Reservation {
    pub(super) fn empty(own: &Room, shared: Option<&Room>, reserved_bytes: usize) -> Self {
        Self { own: own.clone(), shared: shared.cloned(), reserved_bytes, bytes: 0, shared_bytes: 0 }
    }

    /// Grows the reservation to at least `bytes`. On error, the reservation is unchanged.
    pub(super) fn grow_to(&mut self, bytes: usize) -> Result<(), FrameError> {
        if bytes < self.bytes {
            return Ok(());
        }
        self.own.grow(self.bytes, bytes)?;
        if let Some(shared) = self.shared.as_ref().filter(|shared| shared.counts(bytes)) {
            match shared.grow(self.shared_bytes, bytes) {
                Ok(()) => self.shared_bytes = bytes,
                Err(_) if self.own.held() <= self.reserved_bytes => {}
                Err(full) => {
                    self.own.shrink(bytes, self.bytes);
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
            self.own.shrink(bytes, 0);
            let shared_bytes = std::mem::take(&mut self.shared_bytes);
            self.shared.iter().for_each(|shared| shared.shrink(shared_bytes, 0));
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.release();
    }
}
