//! State shared by the listeners, dialers and handshakes of one memory endpoint.

use std::fmt;

use parking_lot::Mutex;

use super::{
    binding::{Binding, IncomingDial},
    shared::Shared,
};
use crate::{Address, Credentials};

/// An endpoint that holds a name in the network. Dropping it releases the name.
pub(super) struct BoundEndpoint {
    pub(super) shared: Shared,
    pub(super) name: String,
    pub(super) binding: Binding,
    /// Replaced when the certificate is renewed.
    pub(super) credentials: Mutex<Credentials>,
}

/// The result of polling for an incoming dial.
pub(super) enum NextDial {
    Dial(IncomingDial),
    NoneYet,
    Closed,
}

// === impl BoundEndpoint ===

impl BoundEndpoint {
    pub(super) fn address(&self) -> Address {
        Address::memory(self.name.clone())
    }

    pub(super) fn credentials(&self) -> Credentials {
        self.credentials.lock().clone()
    }

    /// Dequeues the next incoming dial.
    pub(super) fn next_dial(&self) -> NextDial {
        self.shared.update(|network| match network.bound(self.binding).map(|bound| bound.dials.as_mut()) {
            None | Some(None) => NextDial::Closed,
            Some(Some(dials)) => dials.pop_front().map_or(NextDial::NoneYet, NextDial::Dial),
        })
    }

    /// Rejects all queued and future dials.
    pub(super) fn close_listener(&self) {
        let refused =
            self.shared.update(|network| network.bound(self.binding).and_then(|bound| bound.dials.take()));
        drop(refused);
        self.shared.incoming().notify_waiters();
    }
}

impl Drop for BoundEndpoint {
    fn drop(&mut self) {
        // Dropping the queued dials notifies their dialers, so do it only after the lock is released.
        let unbound = self.shared.update(|network| network.unbind(self.binding));
        drop(unbound);
    }
}

impl fmt::Debug for BoundEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BoundEndpoint({} {:?})", self.name, self.credentials())
    }
}
