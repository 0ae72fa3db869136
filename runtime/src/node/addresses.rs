//! Watches for changes of the host's address, and announces the new address.

use std::{io, sync::Arc, time::Duration};

#[cfg(feature = "mdns")]
use qmesh_discovery::Mdns;
use qmesh_transport::Address;
use tokio::time::sleep;

use crate::{
    events::{self, MeshEvent},
    node::{NodeInner, interfaces::Interfaces},
};

/// How often the interfaces are listed.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The addresses that a node announced at startup, and the interfaces at that time.
#[derive(Clone, Debug)]
pub(crate) struct InitialAddresses {
    pub(crate) announced: Vec<Address>,
    /// Empty if the node listens only on specific addresses that were configured.
    pub(crate) interfaces: Interfaces,
    /// Whether the node's sockets move with the host's private address. A wildcard socket would not have to
    /// move, but would also listen on public addresses.
    pub(crate) follows_private_address: bool,
    /// The node's announcement in the local network.
    #[cfg(feature = "mdns")]
    pub(crate) mdns: Option<Mdns>,
}

// === impl InitialAddresses ===

impl InitialAddresses {
    pub(crate) fn may_change(&self) -> bool {
        self.follows_private_address || self.announced.iter().any(|address| self.interfaces.has(address))
    }

    /// Moves the node's sockets if necessary, and returns the addresses to announce `now`.
    fn follow(&self, node: &NodeInner, now: &Interfaces) -> io::Result<Vec<Address>> {
        if !self.follows_private_address {
            let follow = |old: &Address| now.successor(old, &self.interfaces).unwrap_or_else(|| old.clone());
            return Ok(self.announced.iter().map(follow).collect());
        }
        let preferred = self.announced.iter().find_map(|address| self.interfaces.name_of(address));
        let current = node.addresses().iter().find_map(Address::socket).map(|socket| socket.ip());
        let sockets = node.sockets();
        if let Some(ip) = now.private_address(preferred, current) {
            sockets.move_to(ip)?;
        }
        Ok(sockets.listeners.iter().map(|listener| listener.local_address()).collect())
    }
}

pub(crate) async fn run(node: Arc<NodeInner>, first: InitialAddresses) -> Result<(), String> {
    let mut is_failing = false;
    loop {
        sleep(CHECK_INTERVAL).await;
        if node.is_draining() {
            continue;
        }
        let followed = Interfaces::list().and_then(|now| first.follow(&node, &now));
        match &followed {
            Ok(addresses) if *addresses != node.addresses() => announce(&node, &first, addresses)?,
            // For example, a new IPv6 address cannot be bound during duplicate address detection.
            Err(error) if !is_failing => tracing::warn!(
                target: "qmesh::runtime", %error,
                "the node cannot follow the address of its host, and keeps trying"
            ),
            Ok(_) | Err(_) => {}
        }
        is_failing = followed.is_err();
    }
}

/// Replaces the node's addresses in the local network, in gossip and in the data directory.
#[cfg_attr(not(feature = "mdns"), expect(unused_variables, reason = "only mDNS needs `first`"))]
fn announce(node: &NodeInner, first: &InitialAddresses, after: &[Address]) -> Result<(), String> {
    #[cfg(feature = "mdns")]
    if let Some(mdns) = &first.mdns {
        mdns.announce(after).map_err(|error| error.to_string())?;
    }
    let before = node.addresses();
    let announced = node.gopher_map().announce(|own| {
        own.addresses.retain(|address| !before.contains(address) && !after.contains(address));
        own.addresses.splice(..0, after.iter().cloned());
    });
    announced.map_err(|error| error.to_string())?;
    *node.parts.addresses.lock() = after.to_vec();
    node.events().emit(MeshEvent::AddressChanged { addresses: events::addresses(after) });
    node.publish(after).map_err(|error| error.to_string())
}
