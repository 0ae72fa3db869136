//! The services through which external clients and the command line use maps and presence.
//!
//! They run on the nodes of the owners, and on each gateway, so that a gateway's watchers share its replica.
//! The owner checks the caller's rights.

mod maps;
mod presence;
mod status;
mod watching;

use qmesh::{NodeRef, raw::ServeError};
#[doc(hidden)]
pub use qmesh_ingress::replicas::check_exact;

pub(crate) use self::{maps::server as maps_server, presence::server as presence_server};
pub use self::{
    maps::{Counter, MapEntry, Maps, MapsClient, MapsContract, MapsServer, Page},
    presence::{Presence, PresenceClient, PresenceContract, PresenceServer, Renewal},
    watching::{Notice, NoticeKind},
};
pub use crate::census::NodeReport;

/// Starts both services on a running node, as soon as the mesh has owners. A mesh without replicas never sees
/// them.
pub async fn serve_when_needed(node: NodeRef) {
    let mut changes = node.directory().watch();
    while node.directory().snapshot().endpoints("replica.MapOwner").is_empty() {
        changes.next().await;
    }
    for started in [node.serve(maps_server()).await, node.serve(presence_server()).await] {
        match started {
            Ok(_) | Err(ServeError::NameTaken(_) | ServeError::Stopping) => {}
            Err(error) => {
                tracing::warn!(target: "qmesh::replicas", %error, "other nodes serve this node's watchers")
            }
        }
    }
}
