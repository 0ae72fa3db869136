//! The handles through which a memory session accesses its side's state.

use tokio::time::Instant;

use super::{
    binding::Binding,
    bound::BoundEndpoint,
    network::{Participant, SideId},
    shared::Shared,
};
use crate::{
    Address, PeerIdentity, SessionStats,
    mux::{Mux, MuxSession, Side},
};

pub(super) type MemorySession = MuxSession<SideHandle>;

/// Both sides of a new session.
pub(super) struct SessionPair {
    pub(super) dialer: MemorySession,
    pub(super) acceptor: MemorySession,
}

/// A handle to one side of a session. The network keeps the side alive while a handle exists.
pub(crate) struct SideHandle {
    shared: Shared,
    id: SideId,
}

// === impl SideHandle ===

impl Side for SideHandle {
    fn act<T>(&self, act: impl FnOnce(&mut Mux) -> T) -> T {
        self.shared.update(|network| network.act(self.id, Instant::now, act))
    }

    fn stats(&self) -> SessionStats {
        self.shared.update(|network| network.stats(self.id)).unwrap_or_default()
    }
}

impl Clone for SideHandle {
    fn clone(&self) -> Self {
        self.shared.update(|network| network.add_handle(self.id));
        Self { shared: self.shared.clone(), id: self.id }
    }
}

impl Drop for SideHandle {
    fn drop(&mut self) {
        self.shared.update(|network| network.release(self.id));
    }
}

// === impl SessionPair ===

impl SessionPair {
    /// Creates a session between the endpoint `acceptor` and a dialling endpoint. `dialer`, `binding` and
    /// `peer` are the dialling endpoint's name, binding and identity. Returns `None` if either endpoint is
    /// closed.
    pub(super) fn new(
        acceptor: &BoundEndpoint,
        dialer: &str,
        binding: Binding,
        peer: PeerIdentity,
    ) -> Option<Self> {
        let ids = acceptor.shared.update(|network| {
            network.bound(acceptor.binding)?;
            network.bound(binding)?;
            let dialer = Participant { name: binding.name, node: peer.id() };
            let acceptor = Participant { name: acceptor.binding.name, node: acceptor.credentials().id() };
            Some(network.connect(dialer, acceptor))
        })?;
        let [theirs, ours] = ids.map(|id| SideHandle { shared: acceptor.shared.clone(), id });
        let (acceptor_address, dialer_address) = (acceptor.address(), Address::memory(dialer));
        let acceptor_identity = acceptor.credentials().peer_identity();
        Some(Self {
            dialer: MuxSession {
                side: theirs,
                peer: acceptor_identity,
                local: dialer_address.clone(),
                remote: acceptor_address.clone(),
            },
            acceptor: MuxSession { side: ours, peer, local: acceptor_address, remote: dialer_address },
        })
    }
}
