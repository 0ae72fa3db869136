//! Tells the mesh why services of this node accept no calls, so that their callers can say it.

use std::sync::atomic::Ordering::Relaxed;

use qmesh_discovery::{UnreadyService, UnreadyState};

use super::OfferedService;
use crate::node::{NodeInner, ROOT};

/// Maximum bytes of a failure in the node's record.
const FAILURE_BYTES_MAX: usize = 256;

impl OfferedService {
    fn unready_state(&self) -> Option<UnreadyState> {
        if self.endpoint.is_ready() {
            None
        } else if self.is_failing.load(Relaxed) {
            Some(UnreadyState::Failing)
        } else if self.has_been_ready.load(Relaxed) {
            Some(UnreadyState::NotReady)
        } else {
            Some(UnreadyState::Starting)
        }
    }
}

impl NodeInner {
    /// The services that are not ready or are given up, for the directory.
    pub(super) fn unready(&self) -> Vec<UnreadyService> {
        let (offers, given_up) = (&self.services.offers, &self.services.given_up);
        let mut states = Vec::from_iter(given_up.iter().map(|it| (it.key().clone(), UnreadyState::GivenUp)));
        // Another service may have taken the name.
        states.retain(|(name, _)| !offers.contains_key(name));
        states
            .extend(offers.iter().filter_map(|it| it.unready_state().map(|state| (it.key().clone(), state))));
        states.sort_unstable();
        let entry = |(name, state): (String, UnreadyState)| {
            let why = state.has_failed().then(|| self.shown_failure(&name)).flatten();
            UnreadyService { name, state, why }
        };
        states.into_iter().map(entry).collect()
    }

    /// The last failure of a service, if every member may read it.
    fn shown_failure(&self, service: &str) -> Option<String> {
        let mut why = self.tree().runs(&format!("{ROOT}/service/{service}"))?.last_failure?;
        why.truncate(why.floor_char_boundary(FAILURE_BYTES_MAX));
        self.shows_causes(Some(service)).then_some(why)
    }

    /// Handles a failure of a service that will be restarted. Unless the service was ready, its start has failed.
    pub(super) fn note_failure(&self, service: &str) {
        let Some(offer) = self.services.offers.get(service).filter(|it| !it.endpoint.is_ready()) else {
            return;
        };
        offer.is_failing.store(true, Relaxed);
        drop(offer);
        self.announce_unready();
    }

    pub(in crate::node) fn announce_unready(&self) {
        let announced = self.gopher_map().announce(|own| own.unready = self.unready());
        // A node that has left announces nothing.
        if let (Err(error), false) = (announced, self.is_draining()) {
            tracing::warn!(target: "qmesh::runtime", %error, "cannot announce the services that are not ready");
        }
    }
}
