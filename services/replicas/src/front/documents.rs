//! `replica.Documents`: the deletion of documents. Gateways serve `connect` and `read` under the same name.

use qmesh::Context;

use crate::{
    access::Origin,
    census::Kind,
    error::Error,
    protocol::{DocumentOwnerClient, Removal},
    relay::SERVICE,
    replica::remote::{Remote, with_origin},
};

/// Yjs documents. `name` selects the document. Both methods need the right to write it.
#[qmesh::service(name = "replica.Documents")]
pub trait Documents {
    /// Deletes a document, closes its connections, and refuses all copies of it from now on. Returns whether it
    /// existed.
    #[writes]
    async fn delete(&self, cx: &Context, name: String) -> Result<bool, Error>;

    /// Lets new connections restore a deleted document from any copy. A second call removes its tombstone. Returns
    /// whether it had one.
    #[writes]
    async fn forget(&self, cx: &Context, name: String) -> Result<bool, Error>;
}

pub(crate) struct Front;

pub(crate) fn server() -> qmesh::Server<DocumentsContract, Front> {
    DocumentsServer::new(|| Front).version(qmesh_ingress::BUILT_IN_VERSION)
}

async fn remove(cx: &Context, method: &str, name: &str, part: Removal) -> Result<bool, Error> {
    let (remote, origin) =
        (Remote::new(cx.node_ref(), Kind::Document, name)?, Origin::of(cx, SERVICE, method));
    let owner = remote.client::<DocumentOwnerClient>();
    let existed = with_origin!(owner.remove(part), remote, Some(&origin)).await?;
    tracing::info!(target: "qmesh::replicas", name, caller = origin.caller(), ?part, existed, "removed from a document");
    Ok(existed)
}

impl Documents for Front {
    async fn delete(&self, cx: &Context, name: String) -> Result<bool, Error> {
        remove(cx, "delete", &name, Removal::Content).await
    }

    async fn forget(&self, cx: &Context, name: String) -> Result<bool, Error> {
        remove(cx, "forget", &name, Removal::Tombstone).await
    }
}
