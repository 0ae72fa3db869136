//! Watches for changes of the host's address, and announces the new address.

use std::{sync::Arc, time::Duration};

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
    /// Empty unless the node listens on a wildcard address, because other sockets cannot follow an address
    /// change.
    pub(crate) interfaces: Interfaces,
}

impl InitialAddresses {
    pub(crate) fn may_change(&self) -> bool {
        self.announced.iter().any(|address| self.interfaces.has(address))
    }
}

pub(crate) async fn run(node: Arc<NodeInner>, first: InitialAddresses) -> Result<(), String> {
    loop {
        sleep(CHECK_INTERVAL).await;
        let now = Interfaces::list().map_err(|error| format!("the interfaces cannot be listed: {error}"))?;
        let follow = |old: &Address| now.successor(old, &first.interfaces).unwrap_or_else(|| old.clone());
        let (before, after): (_, Vec<_>) = (node.addresses(), first.announced.iter().map(follow).collect());
        if after == before || node.is_draining() {
            continue;
        }
        // Update this node's record in `GopherMap`, the component that gossips the directory.
        let announced = node.gopher_map().announce(|own| {
            own.addresses.retain(|address| !before.contains(address) && !after.contains(address));
            own.addresses.splice(..0, after.iter().cloned());
        });
        announced.map_err(|error| error.to_string())?;
        node.parts.addresses.lock().clone_from(&after);
        node.events().emit(MeshEvent::AddressChanged { addresses: events::addresses(&after) });
        node.publish(&after).map_err(|error| error.to_string())?;
    }
}
