//! Usage counters for a gateway's limits and metrics.

use std::sync::{
    Arc,
    atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
};

use qmesh::Code;
use qmesh_ingress::Shares;

/// Maximum callbacks across a gateway's sessions: half of the node's limit. One caller may use half of what
/// other callers leave free. A call that passes more is rejected.
pub(crate) const PEER_CALLBACKS_MAX: usize = 1024;

/// The counters of one gateway.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) connections: Level,
    pub(crate) websockets: Level,
    pub(crate) qtalk_sessions: Level,
    pub(crate) gopherpipe_connections: Level,
    pub(crate) qtalk_callbacks: Level,
    pub(crate) qtalk_callback_shares: Shares<PEER_CALLBACKS_MAX>,
    pub(crate) calls: Level,
    pub(crate) streams: Level,
    pub(crate) body_bytes: Level,
    pub(crate) session_bytes: Level,
    /// Indexed by status code. 0 is success.
    pub(super) ended_calls: [AtomicU64; 17],
    pub(super) refused_requests: AtomicU64,
    pub(super) broken_connections: AtomicU64,
}

/// Current usage of a resource.
#[derive(Debug, Default)]
pub(crate) struct Level(Arc<AtomicUsize>);

/// A reservation in a [`Level`], released on drop.
#[derive(Debug)]
pub(crate) struct Taken {
    level: Arc<AtomicUsize>,
    amount: usize,
}

impl Counters {
    /// Counts a finished call by status code. `None` is success.
    pub(crate) fn count_call(&self, code: Option<Code>) {
        self.ended_calls[code.map_or(0, |code| code.number() as usize)].fetch_add(1, Relaxed);
    }

    pub(crate) fn count_refused_request(&self) {
        self.refused_requests.fetch_add(1, Relaxed);
    }

    pub(crate) fn count_broken_connection(&self) {
        self.broken_connections.fetch_add(1, Relaxed);
    }
}

impl Level {
    /// Reserves `amount`, unless the level would exceed `most`.
    pub(crate) fn take(&self, amount: usize, most: usize) -> Option<Taken> {
        let mut taken = Taken { level: Arc::clone(&self.0), amount: 0 };
        taken.add(amount, most).then_some(taken)
    }

    pub(crate) fn now(&self) -> usize {
        self.0.load(Relaxed)
    }
}

impl Taken {
    /// Grows the reservation. Returns whether the level is still at or below `most`.
    pub(crate) fn add(&mut self, amount: usize, most: usize) -> bool {
        self.amount += amount;
        self.level.fetch_add(amount, Relaxed) + amount <= most
    }
}

// === impl Taken ===

impl Drop for Taken {
    fn drop(&mut self) {
        self.level.fetch_sub(self.amount, Relaxed);
    }
}
