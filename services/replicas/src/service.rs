//! Adds the owners and the services for external clients to a node.

use std::{fmt, sync::Arc};

use qmesh::{NodeBuilder, durable::Store};

use crate::{
    access::Right,
    front,
    owner::{self, Settings},
};

/// Default limit of the estimated memory of the open maps, presence and documents that one instance owns.
const OWNED_BYTES_MAX: usize = 1 << 30;

/// The services that own and store maps, presence and documents. At least one node of the mesh runs them.
///
/// Instances share the names as [entities](qmesh::Server::per_key) do, so several need a shared store, such as
/// PostgreSQL. Documents need the feature `documents`.
#[derive(Clone)]
#[must_use]
pub struct ReplicaService<S> {
    store: S,
    settings: Settings,
}

impl<S: Store + Clone> ReplicaService<S> {
    /// Creates the services with a store of [durable](qmesh::Server::durable) entities.
    pub fn new(store: S) -> Self {
        Self {
            store,
            settings: Settings { access: Arc::new(|_, _| Right::Write), memory_max: OWNED_BYTES_MAX },
        }
    }

    /// Sets the rights by caller and name (default: all may write). A caller is `node/NAME` or `client/NAME`. A
    /// client has at most the right of the gateway or other node that it uses.
    ///
    /// `right` runs for each call, so it must be quick. Open streams follow a change within ten seconds.
    pub fn access(mut self, right: impl Fn(&str, &str) -> Right + Send + Sync + 'static) -> Self {
        self.settings.access = Arc::new(right);
        self
    }

    /// Limits the estimated memory of the open names that this instance owns (default 1 GiB). Beyond it, further
    /// names do not open, and open ones do not grow.
    pub const fn memory_max(mut self, bytes: usize) -> Self {
        self.settings.memory_max = bytes;
        self
    }

    /// Adds the services to a node.
    pub fn serve(self, node: NodeBuilder) -> NodeBuilder {
        let Self { store, settings } = self;
        #[cfg(feature = "documents")]
        let node = node.serve(owner::document::server(store.clone(), settings.clone()));
        node.serve(owner::presence::server(settings.clone()))
            .serve(owner::map::server(store, settings))
            .serve(front::maps_server())
            .serve(front::presence_server())
    }
}

impl<S> fmt::Debug for ReplicaService<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicaService").finish_non_exhaustive()
    }
}
