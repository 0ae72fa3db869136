//! Balances calls across the peers that publish one service at this node.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;
use qmesh::{
    Context, Failure, Outcome, Reason,
    raw::{RawAnswer, RawCall, RawError, RawService},
};
use qmesh_qtalk::Peer;
use tokio_util::task::TaskTracker;

use super::{PeerMethod, exchange};

/// Maximum number of this node's peers that one call tries. If no peer accepts the call, it fails with the
/// outcome *not executed*.
const OFFERS_MAX: usize = 8;

/// The handler of a published service. Clones share the pool.
#[derive(Clone, Default)]
pub(super) struct Pool(Arc<Mutex<VecDeque<Arc<Member>>>>);

/// One peer of a pool.
pub(super) struct Member {
    peer: Peer,
    /// The methods, in the order of the description.
    methods: Vec<PeerMethod>,
    /// This service's calls in flight at the peer.
    load: TaskTracker,
    /// The calls that keep the peer's session open while the node drains.
    session_calls: TaskTracker,
}

impl Member {
    pub(super) fn new(peer: Peer, methods: Vec<PeerMethod>, session_calls: TaskTracker) -> Self {
        Self { peer, methods, load: TaskTracker::new(), session_calls }
    }

    pub(super) const fn peer(&self) -> &Peer {
        &self.peer
    }

    fn is_alive(&self) -> bool {
        !self.peer.session().is_closed()
    }
}

impl Pool {
    pub(super) fn add(&self, member: Arc<Member>) {
        self.0.lock().push_back(member);
    }

    pub(super) fn remove(&self, member: &Arc<Member>) {
        self.0.lock().retain(|other| !Arc::ptr_eq(other, member));
    }

    /// Whether every peer's session has ended.
    pub(super) fn has_no_live_peers(&self) -> bool {
        !self.0.lock().iter().any(|member| member.is_alive())
    }

    /// Picks the peer with the fewest calls in flight. Ties are broken round-robin.
    fn pick(&self, tried: &[Arc<Member>]) -> Option<Arc<Member>> {
        let mut members = self.0.lock();
        let is_untried = |member: &Arc<Member>| !tried.iter().any(|other| Arc::ptr_eq(other, member));
        let candidates =
            members.iter().enumerate().filter(|(_, member)| member.is_alive() && is_untried(member));
        let (index, _) = candidates.min_by_key(|(_, member)| member.load.len())?;
        let picked = members.remove(index)?;
        members.push_back(Arc::clone(&picked));
        Some(picked)
    }
}

// === impl Pool ===

impl RawService for Pool {
    async fn call(&self, cx: &Context, mut call: RawCall) -> Result<RawAnswer, RawError> {
        let (mut tried, mut refusal) = (Vec::new(), None);
        while tried.len() < OFFERS_MAX
            && let Some(member) = self.pick(&tried)
        {
            let (method, in_flight_guard) =
                (&member.methods[call.method], (member.load.token(), member.session_calls.token()));
            match exchange::call(cx, &member.peer, method, &mut call, in_flight_guard).await {
                Err(RawError::Failed(failure))
                    if failure.outcome() == Outcome::NotExecuted
                        && failure.reason() != Reason::BadArguments =>
                {
                    refusal = Some(failure);
                }
                result => return result,
            }
            tried.push(member);
        }
        let no_peer = || {
            Failure::new(
                Outcome::NotExecuted,
                Reason::Unavailable,
                "no peer publishes the service at this node",
            )
        };
        Err(refusal.unwrap_or_else(no_peer).into())
    }
}
