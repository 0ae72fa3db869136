//! Tracks the peer's offers and agreements to close an idle session.

use std::sync::atomic::{
    AtomicBool,
    Ordering::{AcqRel, Release},
};

use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(crate) struct IdleCloseOffers {
    /// Whether the peer has offered to close the session.
    offered: AtomicBool,
    /// Whether the peer has accepted this node's offer.
    agreed: AtomicBool,
    /// Notified when an offer or an agreement arrives.
    received: Notify,
}

impl IdleCloseOffers {
    /// Handles a message from the peer: an offer, or its agreement to this node's offer.
    pub(crate) fn handle_message(&self, agrees: bool) {
        let flag = if agrees { &self.agreed } else { &self.offered };
        flag.store(true, Release);
        self.received.notify_one();
    }

    /// Waits for a message from the peer.
    pub(crate) async fn wait_for_message(&self) {
        self.received.notified().await;
    }

    /// Returns whether the peer has offered to close the session, and clears the offer.
    pub(crate) fn take_offer(&self) -> bool {
        self.offered.swap(false, AcqRel)
    }

    /// Returns whether the peer has agreed to close the session, and clears the agreement.
    pub(crate) fn take_agreement(&self) -> bool {
        self.agreed.swap(false, AcqRel)
    }
}
