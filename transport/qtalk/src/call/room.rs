//! Counts the memory that the frames of other sides hold.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use super::FrameError;

/// The most that a frame may hold without counting in a shared room.
const SMALL_BYTES_MAX: usize = 16 << 10;

/// A number of bytes that frames may hold together. A clone is the same room.
#[derive(Clone, Debug)]
pub struct Room(Arc<Count>);

#[derive(Debug)]
struct Count {
    limit: usize,
    held: AtomicUsize,
}

/// Bytes that are held in the room of a peer, and in the room that the peer shares. Dropping gives them back.
#[derive(Debug)]
pub(super) struct Held {
    own: Room,
    shared: Option<Room>,
    /// What the peer may hold while the shared room is full.
    reserved_bytes: usize,
    bytes: usize,
    /// The part of `bytes` that counts in the shared room.
    shared_bytes: usize,
}

// === impl Room ===

impl Room {
    /// An empty room of this size.
    pub fn new(bytes: usize) -> Self {
        Self(Arc::new(Count { limit: bytes, held: AtomicUsize::new(0) }))
    }

    /// How many bytes are held now.
    pub fn held(&self) -> usize {
        self.0.held.load(Relaxed)
    }

    fn take(&self, bytes: usize) -> Result<(), FrameError> {
        let Count { limit, held } = &*self.0;
        let add = |held: usize| held.checked_add(bytes).filter(|sum| sum <= limit);
        held.fetch_update(Relaxed, Relaxed, add).map(drop).or(Err(FrameError::NoRoom { limit: *limit }))
    }

    fn give_back(&self, bytes: usize) {
        self.0.held.fetch_sub(bytes, Relaxed);
    }
}

// === impl Held ===

impl Held {
    pub(super) fn nothing(own: &Room, shared: Option<&Room>, reserved_bytes: usize) -> Self {
        Self { own: own.clone(), shared: shared.cloned(), reserved_bytes, bytes: 0, shared_bytes: 0 }
    }

    /// Holds at least `bytes` in all. After an error, it holds what it held before.
    pub(super) fn grow_to(&mut self, bytes: usize) -> Result<(), FrameError> {
        let Some(more) = bytes.checked_sub(self.bytes) else { return Ok(()) };
        self.own.take(more)?;
        if let Some(shared) = self.shared.as_ref().filter(|_| bytes > SMALL_BYTES_MAX) {
            match shared.take(bytes - self.shared_bytes) {
                Ok(()) => self.shared_bytes = bytes,
                Err(_) if self.own.held() <= self.reserved_bytes => {}
                Err(full) => {
                    self.own.give_back(more);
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
            self.own.give_back(bytes);
            let shared_bytes = std::mem::take(&mut self.shared_bytes);
            self.shared.iter().for_each(|shared| shared.give_back(shared_bytes));
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.release();
    }
}
