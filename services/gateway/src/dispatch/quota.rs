//! Shares the bound of all sessions among the callers.
//!
//! The sessions of one caller may take as much as they leave free. So one caller gets half of the bound at most,
//! the next one half of the rest, and there is room for a caller that has little.

use std::sync::Arc;

use crate::dispatch::{counters::Taken, shared::Shared};

/// One session's part of the bound, until it is dropped.
pub(crate) struct Quota {
    shared: Arc<Shared>,
    caller: String,
    bytes: usize,
    taken: Option<Taken>,
}

impl Quota {
    pub(crate) fn new(shared: &Arc<Shared>, caller: String) -> Self {
        Self { shared: Arc::clone(shared), caller, bytes: 0, taken: None }
    }

    /// Returns whether the session may hold this much. It may always keep what it has.
    pub(crate) fn resize(&mut self, bytes: usize) -> bool {
        if bytes == self.bytes {
            return true;
        }
        let (mut shares, level) = (self.shared.shares.lock(), &self.shared.counters.session_bytes);
        let share = shares.get(&self.caller).copied().unwrap_or_default() - self.bytes + bytes;
        let free = self.shared.limits.sessions_bytes_max.saturating_sub(level.now() - self.bytes + bytes);
        if bytes > self.bytes && share > free {
            return false;
        }
        if share == 0 {
            shares.remove(&self.caller);
        } else {
            shares.insert(self.caller.clone(), share);
        }
        (self.bytes, self.taken) = (bytes, level.take(bytes, usize::MAX));
        true
    }
}

// === impl Quota ===

impl Drop for Quota {
    fn drop(&mut self) {
        self.resize(0);
    }
}
