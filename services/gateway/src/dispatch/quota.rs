//! Divides the session memory limit among callers.
//!
//! A caller's sessions may grow only as long as their total size does not exceed the memory that remains free
//! afterwards. The first caller therefore gets at most half of the limit and the next gets half of the rest,
//! so capacity remains for small callers.

use std::sync::Arc;

use crate::dispatch::{counters::Reservation, shared::Shared};

/// One session's memory reservation, released on drop.
pub(crate) struct Quota {
    shared: Arc<Shared>,
    caller: String,
    bytes: usize,
    reservation: Option<Reservation>,
}

impl Quota {
    pub(crate) fn new(shared: &Arc<Shared>, caller: String) -> Self {
        Self { shared: Arc::clone(shared), caller, bytes: 0, reservation: None }
    }

    /// Resizes the reservation, and returns whether it fits. A session may always keep its current size.
    pub(crate) fn resize(&mut self, bytes: usize) -> bool {
        if bytes == self.bytes {
            return true;
        }
        let (mut shares, usage) = (self.shared.shares.lock(), &self.shared.counters.session_bytes);
        let share = shares.get(&self.caller).copied().unwrap_or_default() - self.bytes + bytes;
        let free = self.shared.limits.sessions_bytes_max.saturating_sub(usage.current() - self.bytes + bytes);
        if bytes > self.bytes && share > free {
            return false;
        }
        if share == 0 {
            shares.remove(&self.caller);
        } else {
            shares.insert(self.caller.clone(), share);
        }
        (self.bytes, self.reservation) = (bytes, usage.reserve(bytes, usize::MAX));
        true
    }
}

// === impl Quota ===

impl Drop for Quota {
    fn drop(&mut self) {
        self.resize(0);
    }
}
