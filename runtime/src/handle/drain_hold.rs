//! Delays a node's shutdown for work outside its services, such as a listener with requests in flight.

use std::sync::Arc;

use crate::{
    call::Failure,
    service::{Drain, DrainCallGuard, DrainWorkGuard},
};

/// A guard that keeps a draining node in the mesh until it is dropped or the [drain
/// timeout](crate::Config::drain_timeout) expires. See [`NodeRef::hold_drain`](crate::NodeRef::hold_drain).
#[derive(Debug)]
#[must_use = "the node waits only while this is held"]
pub struct DrainHold {
    drain: Arc<Drain>,
    /// Tracks the hold like a call in flight, which gives the holder a grace period for final responses after
    /// the drain timeout.
    call: DrainCallGuard,
    /// Identifies the hold in the report of a slow drain.
    _work: DrainWorkGuard,
}

impl DrainHold {
    pub(super) fn new(drain: &Arc<Drain>) -> Self {
        Self { drain: Arc::clone(drain), call: drain.track(None), _work: drain.track_work() }
    }

    /// Resolves when the drain starts.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn begun(&self) {
        self.drain.begun().await;
    }

    /// Resolves when the drain timeout expires, with the failure to report on streams that are still open.
    /// The node then waits another half second.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn cut(&self) -> Failure {
        self.call.aborted().await
    }
}
