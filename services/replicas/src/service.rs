//! Adds the owners and the services for external clients to a node.

use std::{fmt, sync::Arc};

use futures_util::TryFutureExt as _;
use qmesh::{
    Caller, NodeBuilder,
    durable::{STATE_PREFIX, Store},
    server::Decision,
};

use crate::{
    access::{Access, Right},
    authorizer::{self, AccessRequest, Authorizer},
    census::Kind,
    front::{self, changes::Sources},
    inspect::{self, Stores},
    limits,
    owner::{self, Settings},
    shared_store::SharedStore,
};

/// Default limit of the estimated memory of the open maps, presence and documents that one instance owns.
pub const OWNED_BYTES_MAX: usize = 1 << 30;

/// The services that own and store maps, presence and documents. At least one node of the mesh runs them.
///
/// Instances share the names as [entities](qmesh::Server::per_key) do, so several need a shared store, such as
/// PostgreSQL. Documents need the feature `documents`.
#[derive(Clone)]
#[must_use]
pub struct ReplicaService<S> {
    store: S,
    settings: Settings,
    authorizers: Vec<Authorizer>,
    /// Whether `access` was called.
    has_rights: bool,
}

impl<S: Store + Clone> ReplicaService<S> {
    /// Creates the services with a store of [durable](qmesh::Server::durable) entities.
    pub fn new(store: S) -> Self {
        let access = Access { right: Arc::new(|_, _| Right::Write), needs_grant: false };
        Self {
            store,
            settings: Settings {
                access,
                memory_max: limits::within_memory(OWNED_BYTES_MAX as u64)
                    .try_into()
                    .unwrap_or(OWNED_BYTES_MAX),
            },
            authorizers: Vec::new(),
            has_rights: false,
        }
    }

    /// Sets the rights by caller and name (default: all may write). A caller is `node/NAME` or `client/NAME`. A
    /// client has at most the right of the gateway or other node that it uses.
    ///
    /// `right` runs for each call, so it must be quick. Open streams follow a change within ten seconds. Of several
    /// functions, the lowest right applies.
    pub fn access(mut self, right: impl Fn(&str, &str) -> Right + Send + Sync + 'static) -> Self {
        let earlier = self.settings.access.right;
        self.settings.access.right =
            Arc::new(move |caller, name| earlier(caller, name).min(right(caller, name)));
        self.has_rights = true;
        self
    }

    /// Decides the rights of clients asynchronously, for example from a database or from their tokens' claims. A
    /// client has the lowest of the rights from all authorizers and from [`access`](Self::access), which alone applies to nodes.
    ///
    /// A decision is cached for up to three seconds, and open streams follow a change within 15. If `decide` fails
    /// or takes three seconds, the client gets [`Unavailable`](crate::Error::Unavailable) without the cause, which
    /// goes to the log and to `qmesh doctor`. All instances need the same authorizer.
    ///
    /// ```
    /// # use qmesh_replicas::{ReplicaService, Right};
    /// # let store = qmesh::testing::MemoryStore::new();
    /// let service = ReplicaService::new(store).authorize(async |request| {
    ///     let is_member = request.claims.get("team").is_some_and(|team| *team == *request.name);
    ///     Ok(if is_member { Right::Write } else { Right::None })
    /// });
    /// ```
    pub fn authorize<F>(mut self, decide: impl Fn(AccessRequest) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Right, Box<dyn std::error::Error + Send + Sync>>> + Send + 'static,
    {
        self.authorizers.push(Authorizer::Code(Arc::new(move |request| {
            Box::pin(decide(request).map_err(|why| why.to_string()))
        })));
        self
    }

    /// Like [`authorize`](Self::authorize), but asks a service of the mesh. Its method `check`
    /// has the parameter `request`, with the fields of [`AccessRequest`]. The response has the field `right`, with
    /// `"none"`, `"read"` or `"write"`.
    pub fn authorizer(mut self, service: impl Into<String>) -> Self {
        self.authorizers.push(Authorizer::Service(service.into()));
        self
    }

    /// Limits the estimated memory of the open names that this instance owns (default 1 GiB, or a quarter of the
    /// process's memory if that is less). Beyond it, further
    /// names do not open, and open ones do not grow.
    pub const fn memory_max(mut self, bytes: usize) -> Self {
        self.settings.memory_max = bytes;
        self
    }

    /// Adds the services to a node.
    pub fn serve(self, node: NodeBuilder) -> NodeBuilder {
        let Self { store, settings, authorizers, has_rights } = self;
        ReplicaService { store: SharedStore::new(store), settings, authorizers, has_rights }.add_to(node)
    }
}

impl ReplicaService<SharedStore> {
    fn add_to(self, node: NodeBuilder) -> NodeBuilder {
        let Self { store, mut settings, authorizers, has_rights } = self;
        settings.access.needs_grant = !authorizers.is_empty();
        // The console has no certificate, and the stored rows would show it the names that it may not read.
        let is_restricted = has_rights || !authorizers.is_empty();
        let guard_rows = move |caller: &Caller, service: &str, _: &str| {
            let is_denied =
                is_restricted && service.starts_with(STATE_PREFIX) && caller.to_string() == "client/console";
            if is_denied { Decision::Deny } else { Decision::Allow }
        };
        let node = if authorizers.is_empty() { node } else { node.serve(authorizer::server(authorizers)) };
        let mut sources = Sources::default();
        #[cfg(feature = "documents")]
        let (node, documents) = {
            let mut documents =
                owner::document::server(store.clone(), settings.clone()).authorize(guard_rows);
            sources.add(Kind::Document, documents.catalog(), |it| it.revision, |it| it.exists());
            let catalog = documents.catalog();
            (node.serve(documents.internal()), catalog)
        };
        let mut maps = owner::map::server(store, settings.clone()).authorize(guard_rows);
        sources.add(Kind::Map, maps.catalog(), |it| it.revision, |_| true);
        let stores = Stores {
            maps: maps.catalog(),
            #[cfg(feature = "documents")]
            documents,
        };
        let views = inspect::server(stores, settings.access.clone());
        let node = node.serve(owner::presence::server(settings.clone()).internal()).serve(maps.internal());
        front::changes::serve(node, sources, settings.access)
            .serve(front::documents::server().internal())
            .serve(front::maps_server().companion(views).internal())
            .serve(front::presence_server().internal())
    }
}

impl<S> fmt::Debug for ReplicaService<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicaService").finish_non_exhaustive()
    }
}
