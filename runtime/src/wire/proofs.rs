//! The certificates that the two sides of a session have presented since its handshake.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;
use qmesh_transport::PeerIdentity;
use tokio::sync::Notify;

use crate::wire::messages::Proof;

/// Maximum number of certificates in a proof. A longer proof is ignored.
const CERTIFICATES_MAX: usize = 16;

/// The proofs of one session.
#[derive(Debug, Default)]
pub(crate) struct Proofs {
    /// The peer's identity, if the peer has renewed its certificate since the handshake.
    accepted: Mutex<Option<PeerIdentity>>,
    /// The peer's latest proof.
    latest: Mutex<Option<Arc<Proof>>>,
    received: Notify,
    /// The number of changes of this node's credentials that the peer knows of.
    sent: AtomicU64,
}

impl Proofs {
    /// Stores a proof from the peer, which replaces its previous proof.
    pub(crate) fn handle_message(&self, proof: Proof) {
        if proof.certificates.len() <= CERTIFICATES_MAX {
            *self.latest.lock() = Some(Arc::new(proof));
            self.received.notify_one();
        }
    }

    /// Waits for the next proof.
    pub(crate) async fn received(&self) {
        self.received.notified().await;
    }

    /// The peer's latest proof, which is unverified.
    pub(crate) fn latest(&self) -> Option<Arc<Proof>> {
        self.latest.lock().clone()
    }

    pub(crate) fn accept(&self, peer: PeerIdentity) {
        *self.accepted.lock() = Some(peer);
    }

    pub(crate) fn accepted(&self) -> Option<PeerIdentity> {
        self.accepted.lock().clone()
    }

    /// Records that this node's credentials have changed `changes` times. Returns whether the peer needs a
    /// new proof.
    pub(crate) fn mark_sent(&self, changes: u64) -> bool {
        self.sent.swap(changes, Relaxed) != changes
    }
}
