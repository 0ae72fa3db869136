//! An endpoint in a memory network, which accepts and dials sessions.

use std::{pin::pin, sync::Arc};

use async_trait::async_trait;

use super::{
    bound::{BoundEndpoint, NextDial},
    handshake,
};
use crate::{
    Address, Arrival, Credentials, DialError, Dialer, IdentityError, Incoming, Listener, NodeId, Session,
};

/// A named endpoint in a [`MemoryNetwork`](super::MemoryNetwork), with both a listener and a dialer. Cheap to
/// clone.
///
/// The name is released once the endpoint, its listeners and its dialers are all dropped; its sessions stay
/// open. [`MemoryNetwork::crash`](super::MemoryNetwork::crash) terminates the sessions too.
#[derive(Clone, Debug)]
pub struct MemoryEndpoint(pub(super) Arc<BoundEndpoint>);

#[derive(Debug)]
struct MemoryListener(Arc<BoundEndpoint>);

#[derive(Debug)]
struct MemoryDialer(Arc<BoundEndpoint>);

// === impl MemoryEndpoint ===

impl MemoryEndpoint {
    /// Returns a listener that accepts peers.
    #[must_use]
    pub fn listener(&self) -> Arc<dyn Listener> {
        Arc::new(MemoryListener(Arc::clone(&self.0)))
    }

    /// Returns a dialer that opens sessions from this endpoint.
    #[must_use]
    pub fn dialer(&self) -> Arc<dyn Dialer> {
        Arc::new(MemoryDialer(Arc::clone(&self.0)))
    }

    /// Uses renewed credentials from the next handshake on.
    ///
    /// # Errors
    /// [`IdentityError::OtherKey`] if the credentials have another id.
    pub fn renew(&self, credentials: Credentials) -> Result<(), IdentityError> {
        let mut current = self.0.credentials.lock();
        if credentials.id() != current.id() {
            return Err(IdentityError::OtherKey);
        }
        *current = credentials;
        Ok(())
    }

    /// The endpoint's address: `memory://<name>`.
    #[must_use]
    pub fn local_address(&self) -> Address {
        self.0.address()
    }
}

// === listener and dialer ===

#[async_trait]
impl Listener for MemoryListener {
    async fn accept(&self) -> Option<Incoming> {
        loop {
            let mut incoming = pin!(self.0.shared.incoming().notified());
            // Register first and check second, or a dial between the two would be missed.
            incoming.as_mut().enable();
            match self.0.next_dial() {
                NextDial::Closed => return None,
                NextDial::NoneYet => incoming.await,
                NextDial::Dial(dial) => {
                    let ours = Arc::clone(&self.0);
                    let remote_address = Address::memory(dial.dialer.clone());
                    let handshake =
                        async move { Ok(Arrival::Session(Arc::new(handshake::accept(dial, &ours).await?))) };
                    return Some(Incoming { remote_address, handshake: Box::pin(handshake) });
                }
            }
        }
    }

    fn local_address(&self) -> Address {
        self.0.address()
    }

    fn close(&self) {
        self.0.close_listener();
    }
}

#[async_trait]
impl Dialer for MemoryDialer {
    async fn dial(&self, address: &Address, expected: Option<NodeId>) -> Result<Arc<dyn Session>, DialError> {
        let Address::Memory(name) = address else { return Err(DialError::Scheme(address.clone())) };
        handshake::dial(&self.0, name, expected).await
    }
}
