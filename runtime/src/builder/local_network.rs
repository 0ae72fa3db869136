//! Peer discovery on the local network with multicast DNS.

use qmesh_discovery::Mdns;
use qmesh_transport::{Address, Credentials};

use crate::{
    builder::NodeBuilder,
    node::{StartError, sockets::Sockets},
};

impl NodeBuilder {
    /// Discovers nodes of the same mesh on the local network with multicast DNS, and announces this node
    /// (default off). The announcement reveals the node's address and a hash of the mesh's name and CA. Other
    /// hosts can reach the node only if it [listens](Self::listen) on an address in that network.
    ///
    /// Needs the feature `mdns`.
    pub const fn mdns(mut self, on: bool) -> Self {
        self.mdns = on;
        self
    }

    /// If mDNS is enabled, announces the node and starts to discover its peers.
    pub(super) fn local_network(
        &self,
        credentials: &Credentials,
        addresses: &[Address],
        bound: &Sockets,
    ) -> Result<Option<Mdns>, StartError> {
        if !self.mdns {
            return Ok(None);
        }
        let mdns = Mdns::start(credentials)?;
        // Only IP addresses can be announced. If the node advertises only host names, announce its listen
        // addresses instead.
        if addresses.iter().any(|address| address.socket().is_some()) {
            mdns.announce(addresses)?;
        } else {
            let listening = bound.listeners.iter().map(|listener| listener.local_address());
            mdns.announce(&listening.collect::<Vec<_>>())?;
        }
        Ok(Some(mdns))
    }
}
