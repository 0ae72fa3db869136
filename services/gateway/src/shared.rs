//! What all ways in share. `access`, `call` and `body` add what they do with it.

use qmesh::NodeRef;
use qmesh_services::outside::Callers;
use tokio_util::sync::CancellationToken;

use crate::{
    access::Access, catalog::Catalog, counters::Counters, files::Files, limits::Limits, origins::Origins,
    qtalk::publish::Publisher, quota::Shares,
};

/// The state of one gateway.
pub(crate) struct Shared {
    pub(crate) node: NodeRef,
    pub(crate) callers: Callers,
    pub(crate) access: Access,
    pub(crate) catalog: Catalog,
    pub(crate) origins: Origins,
    pub(crate) files: Files,
    pub(crate) limits: Limits,
    pub(crate) counters: Counters,
    pub(crate) publisher: Publisher,
    pub(crate) shares: Shares,
    /// Cancelled when the node begins to drain.
    pub(crate) drain_begun: CancellationToken,
    /// Cancelled when the drain timeout has passed.
    pub(crate) streams_cut: CancellationToken,
    /// Cancelled when the port is gone.
    pub(crate) closed: CancellationToken,
    /// Cancelled when the session on standard input has ended.
    pub(crate) input_ended: CancellationToken,
}

impl Shared {
    /// Resolves when the node begins to drain. The node then waits for all requests and WebSockets, so those
    /// without an end of their own have to finish. Cancel safe.
    pub(crate) async fn draining(&self) {
        self.drain_begun.cancelled().await;
    }
}
