//! Tracks the writes that QUIC still buffers, because the peer has not acknowledged them.

use std::collections::BTreeSet;

use bytes::Bytes;
use tokio::sync::watch;

/// The unacknowledged writes of a connection.
#[derive(Debug, Default)]
pub(super) struct Writes(watch::Sender<State>);

#[derive(Debug, Default)]
struct State {
    next_id: u64,
    buffered: BTreeSet<u64>,
}

/// The data of one write. QUIC drops it when it no longer needs it for a retransmission.
struct Tracked {
    data: Bytes,
    id: u64,
    writes: watch::Sender<State>,
}

// === impl Writes ===

impl Writes {
    /// Counts `data` as buffered until the last slice of the result is dropped.
    pub(super) fn track(&self, data: Bytes) -> Bytes {
        let mut id = 0;
        self.0.send_if_modified(|state| {
            id = state.next_id;
            state.next_id += 1;
            state.buffered.insert(id);
            // A new write ends no wait.
            false
        });
        Bytes::from_owner(Tracked { data, id, writes: self.0.clone() })
    }

    /// Resolves when all earlier writes have been dropped.
    pub(super) async fn flushed(&self) {
        let end = self.0.borrow().next_id;
        let is_flushed = |state: &State| state.buffered.first().is_none_or(|oldest| *oldest >= end);
        let mut changes = self.0.subscribe();
        // This cannot fail, because `self` is a sender.
        drop(changes.wait_for(is_flushed).await);
    }
}

// === impl Tracked ===

impl AsRef<[u8]> for Tracked {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for Tracked {
    fn drop(&mut self) {
        self.writes.send_if_modified(|state| {
            let is_oldest = state.buffered.first() == Some(&self.id);
            state.buffered.remove(&self.id);
            is_oldest
        });
    }
}
