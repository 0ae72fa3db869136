//! Work beside a node, such as a port with requests under way, that the node's shutdown waits for.

use std::sync::Arc;

use crate::{
    call::Failure,
    service::{Drain, DrainedCall, DrainedWork},
};

/// Keeps a draining node in the mesh until this is dropped, or until the
/// [drain timeout](crate::Config::drain_timeout). See [`NodeRef::hold_drain`](crate::NodeRef::hold_drain).
#[derive(Debug)]
#[must_use = "the node waits only while this is held"]
pub struct DrainHold {
    drain: Arc<Drain>,
    /// Grants the time for last words after the drain timeout.
    call: DrainedCall,
    /// Names the hold in the report of a slow drain.
    _work: DrainedWork,
}

impl DrainHold {
    pub(super) fn new(drain: &Arc<Drain>) -> Self {
        Self { drain: Arc::clone(drain), call: drain.track(None), _work: drain.track_work() }
    }

    /// Resolves when the drain begins.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn begun(&self) {
        self.drain.begun().await;
    }

    /// Resolves when the drain timeout has passed, with the failure for streams that are still open. The node
    /// waits half a second more.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn cut(&self) -> Failure {
        self.call.cut().await
    }
}
