//! The services through which external clients and the command line use replicated data.
//!
//! They run on the nodes of the owners. Those of maps and presence also run on each gateway, so that its watchers
//! share its replica. The owner checks the caller's rights.

pub(crate) mod changes;
pub(crate) mod documents;
mod maps;
mod presence;
mod status;
mod watching;

use qmesh::{NodeRef, server::ServeError};
#[doc(hidden)]
pub use qmesh_ingress::replicas::check_exact;

pub use self::{
    changes::{ChangedName, ChangedNames, Changes, ChangesClient, ChangesContract, ChangesServer},
    documents::{Documents, DocumentsClient, DocumentsContract, DocumentsServer},
    maps::{Counter, MapEntry, Maps, MapsClient, MapsContract, MapsServer, Page},
    presence::{Presence, PresenceClient, PresenceContract, PresenceServer, Renewal},
    watching::{Notice, NoticeKind},
};
pub(crate) use self::{maps::server as maps_server, presence::server as presence_server};
pub use crate::census::NodeReport;

/// Starts maps and presence on a running node, as soon as the mesh has owners. A mesh without replicas never sees
/// them.
pub async fn serve_when_needed(node: NodeRef) {
    let mut changes = node.directory().watch();
    while node.directory().snapshot().endpoints("replica.MapOwner").is_empty() {
        changes.next().await;
    }
    for started in
        [node.serve(maps_server().internal()).await, node.serve(presence_server().internal()).await]
    {
        match started {
            Ok(_) | Err(ServeError::NameTaken(_) | ServeError::Stopping) => {}
            Err(error) => {
                tracing::warn!(target: "qmesh::replicas", %error, "other nodes serve this node's watchers")
            }
        }
    }
}
