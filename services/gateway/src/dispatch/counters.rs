//! Usage counters for a gateway's limits and metrics.

use std::sync::{
    Arc,
    atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
};

use qmesh::Code;
use qmesh_ingress::{Shares, budget};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Maximum qtalk callbacks across a gateway's sessions: half of the node's limit. One caller may use half of
/// the callbacks that other callers leave free. A call whose arguments contain more callbacks is rejected.
pub(crate) const PEER_CALLBACKS_MAX: usize = 1024;

/// The number of counters to which methods and HTTP routes are hashed.
const ROUTES: u64 = 1024;

/// The counters of one gateway.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) connections: Usage,
    pub(crate) websockets: Usage,
    pub(crate) qtalk_sessions: Usage,
    pub(crate) gopherpipe_connections: Usage,
    pub(crate) qtalk_callbacks: Usage,
    /// Each caller's share of the qtalk callbacks.
    pub(crate) qtalk_callback_shares: Shares<PEER_CALLBACKS_MAX>,
    pub(crate) calls: Usage,
    pub(crate) calls_by_route: RouteUsage,
    pub(crate) streams: Usage,
    /// Finished calls, indexed by status code. 0 is success.
    pub(super) ended_calls: [AtomicU64; 17],
    /// Unauthenticated or cross-site requests.
    pub(super) refused_requests: AtomicU64,
    /// Connections that failed.
    pub(super) broken_connections: AtomicU64,
}

/// Current usage of a resource.
#[derive(Debug, Default)]
pub(crate) struct Usage(Arc<AtomicUsize>);

/// The usage of each method or HTTP route, by the hash of its name.
#[derive(Debug)]
pub(crate) struct RouteUsage(Vec<Usage>);

/// A reservation in a [`Usage`], released on drop.
#[derive(Debug)]
pub(crate) struct Reservation {
    usage: Arc<AtomicUsize>,
    amount: usize,
}

/// The place of a stream or WebSocket among the open ones, and its memory.
pub(crate) type Slot = (Reservation, budget::Reservation);

/// The place of a unary call among all calls, and among those of its route.
pub(crate) type CallSlot = (Reservation, Reservation);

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

impl Usage {
    /// Reserves `amount`, unless usage would exceed `limit`.
    pub(crate) fn reserve(&self, amount: usize, limit: usize) -> Option<Reservation> {
        let used = self.0.fetch_add(amount, Relaxed) + amount;
        let reservation = Reservation { usage: Arc::clone(&self.0), amount };
        (used <= limit).then_some(reservation)
    }

    pub(crate) fn current(&self) -> usize {
        self.0.load(Relaxed)
    }
}

impl RouteUsage {
    pub(crate) fn of<'a>(&self, route: impl IntoIterator<Item = &'a str>) -> &Usage {
        let hash = route.into_iter().fold(0, |hash, name| xxh3_64_with_seed(name.as_bytes(), hash));
        &self.0[usize::try_from(hash % ROUTES).expect("the remainder is small")]
    }
}

impl Default for RouteUsage {
    fn default() -> Self {
        Self((0..ROUTES).map(|_| Usage::default()).collect())
    }
}

// === impl Reservation ===

impl Drop for Reservation {
    fn drop(&mut self) {
        self.usage.fetch_sub(self.amount, Relaxed);
    }
}
