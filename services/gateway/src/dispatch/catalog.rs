//! The contracts of the services in the directory.

mod follower;
mod http_routes;

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use arc_swap::ArcSwap;
use parking_lot::RwLock;
use qmesh::{Caller, Code, Codec, NodeRef, identity::NodeId, raw::RawClient};
use qmesh_schema::{Contract, Lock};
use tokio::{sync::watch, time::timeout};

use self::follower::Follower;
pub(crate) use self::http_routes::HttpRoute;
use crate::dispatch::status::Status;

/// How long a request waits for the contract of a service that has just appeared. It then fails with
/// `UNAVAILABLE`.
const DESCRIPTION_WAIT_MAX: Duration = Duration::from_secs(2);
/// Maximum number of callers for which a `Service` caches a client. When the cache is full, it is cleared.
const CLIENTS_MAX: usize = 1024;

/// The gateway's cache of service contracts.
pub(crate) struct Catalog {
    node: NodeRef,
    /// The Protobuf field numbers from the lock file, `contracts.lock`.
    lock: Lock,
    /// The latest snapshot, which requests read without locking.
    newest: ArcSwap<Services>,
    changes: watch::Sender<Arc<Services>>,
    progress: watch::Sender<Progress>,
}

/// The catalog's loading state.
#[derive(Debug, Default)]
struct Progress {
    /// Whether every service in the directory has been queried for its contract once.
    is_loaded: bool,
    /// Whether `is_loaded` has ever been true. Each later query clears that flag, but not this one.
    was_loaded: bool,
    /// Whether the node has had time to discover its peers.
    is_discovery_done: bool,
    /// Errors of the services that cannot be served, by service name.
    failures: BTreeMap<String, String>,
}

/// A snapshot of the services. A service remains for a few minutes after its last endpoint is gone.
#[derive(Default)]
pub(crate) struct Services {
    by_name: BTreeMap<String, Arc<Service>>,
    http_routes: Vec<HttpRoute>,
    version: u64,
}

/// One version of a service's contract.
pub(crate) struct Service {
    pub(crate) contract: Contract,
    /// Whether the log has reported that reflection omits this service.
    pub(crate) is_omission_logged: AtomicBool,
    /// Set when an endpoint has accepted a call only as JSON. Cleared when the endpoints change.
    pub(crate) needs_json: AtomicBool,
    /// The cached clients, by the caller's id and the codec.
    clients: RwLock<HashMap<(NodeId, Codec), CallerClient>>,
}

type CallerClient = (Caller, Arc<RawClient>);

impl Catalog {
    pub(crate) fn new(node: NodeRef, lock: Lock) -> Self {
        Self {
            node,
            lock,
            newest: ArcSwap::default(),
            changes: watch::Sender::default(),
            progress: watch::Sender::default(),
        }
    }

    pub(crate) fn snapshot(&self) -> Arc<Services> {
        self.newest.load_full()
    }

    /// Subscribes to added, changed and removed contracts.
    pub(crate) fn watch(&self) -> watch::Receiver<Arc<Services>> {
        self.changes.subscribe()
    }

    /// Keeps the catalog up to date. Never returns.
    pub(crate) async fn follow(&self) {
        Follower::new(self, &self.node).run().await;
    }

    /// Waits briefly for the contracts of the services currently in the directory.
    pub(crate) async fn wait_until_loaded(&self) {
        let mut progress = self.progress.subscribe();
        let _late = timeout(DESCRIPTION_WAIT_MAX, progress.wait_for(|progress| progress.is_loaded)).await;
    }

    /// As [`wait_until_loaded`](Self::wait_until_loaded), but only while the gateway starts.
    pub(crate) async fn wait_for_first_load(&self) {
        let was_loaded = self.progress.borrow().was_loaded;
        if !was_loaded {
            Box::pin(self.wait_until_loaded()).await;
        }
    }

    /// Looks up a service. Waits briefly if its contract may still be loading.
    ///
    /// # Errors
    /// As [`missing`](Self::missing).
    pub(crate) async fn service(&self, name: &str) -> Result<Arc<Service>, Status> {
        if let Some(service) = self.newest.load().get(name) {
            return Ok(Arc::clone(service));
        }
        Box::pin(self.wait_for_service(name)).await
    }

    async fn wait_for_service(&self, name: &str) -> Result<Arc<Service>, Status> {
        let (mut changes, mut progress) = (self.watch(), self.progress.subscribe());
        let found_or_ruled_out = async {
            tokio::select! {
                _ = changes.wait_for(|services| services.get(name).is_some()) => {}
                _ = progress.wait_for(|progress| !self.may_appear(name, progress)) => {}
            }
        };
        let _late = timeout(DESCRIPTION_WAIT_MAX, found_or_ruled_out).await;
        self.snapshot().get(name).cloned().ok_or_else(|| self.missing(name))
    }

    /// The error for a missing service: `UNAVAILABLE` if the service may still appear, otherwise
    /// `UNIMPLEMENTED`.
    fn missing(&self, name: &str) -> Status {
        let progress = self.progress.borrow();
        if let Some(why) = progress.failures.get(name) {
            Status::refusal(
                Code::Unavailable,
                format!("the gateway cannot load the contract of {name}: {why}"),
            )
        } else if let Some(why) = self.why_unready(name).filter(|_| !self.has_endpoint(name)) {
            Status::refusal(Code::Unavailable, why)
        } else if self.may_appear(name, &progress) {
            Status::refusal(Code::Unavailable, format!("the gateway does not know {name} yet"))
        } else {
            let refusal = Status::refusal(Code::Unimplemented, format!("the mesh has no service {name}"));
            Status { reason: "unknown_service", ..refusal }
        }
    }

    /// Says why the instances of a service accept no calls. External clients learn neither their nodes nor their errors.
    pub(crate) fn why_unready(&self, name: &str) -> Option<String> {
        let state = self.node.directory().snapshot().unready(name).first()?.service.state;
        let advice = if state.has_failed() { "; `qmesh doctor` says why" } else { "" };
        Some(format!("{name} {state}{advice}"))
    }

    /// Whether any node currently serves the service.
    pub(crate) fn is_offered(&self, service: &Service) -> bool {
        self.has_endpoint(service.contract.name())
    }

    /// Whether a service has this name, even if its contract is not loaded or its endpoints have just left.
    pub(crate) fn is_service_name(&self, name: &str) -> bool {
        self.newest.load().get(name).is_some() || self.has_endpoint(name)
    }

    fn may_appear(&self, name: &str, progress: &Progress) -> bool {
        !progress.failures.contains_key(name) && (!progress.is_discovery_done || self.has_endpoint(name))
    }

    pub(crate) fn has_endpoint(&self, name: &str) -> bool {
        !self.node.directory().snapshot().endpoints(name).is_empty()
    }

    fn publish(&self, by_name: BTreeMap<String, Arc<Service>>) {
        let (old, http_routes) = (self.snapshot(), by_name.values().flat_map(HttpRoute::all_of).collect());
        let services = Arc::new(Services { by_name, http_routes, version: old.version + 1 });
        http_routes::warn_of_problems(&old, &services);
        self.newest.store(Arc::clone(&services));
        self.changes.send_replace(services);
    }
}

impl Services {
    pub(crate) fn get(&self, name: &str) -> Option<&Arc<Service>> {
        self.by_name.get(name)
    }

    /// Iterates in name order. Omits internal services, which are kept only to advise their callers.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.by_name.values().filter(|service| !service.contract.is_internal())
    }

    pub(crate) fn http_routes(&self) -> &[HttpRoute] {
        &self.http_routes
    }

    /// Increases whenever a contract is added, changed or removed.
    pub(crate) const fn version(&self) -> u64 {
        self.version
    }
}

impl Service {
    fn new(contract: Contract) -> Self {
        Self {
            contract,
            needs_json: AtomicBool::new(false),
            is_omission_logged: AtomicBool::new(false),
            clients: RwLock::default(),
        }
    }

    /// Returns the client that makes calls on behalf of `caller`.
    pub(crate) fn client(&self, node: &NodeRef, caller: &Caller, codec: Codec) -> Arc<RawClient> {
        // Compare the name and role too, because one key may have certificates for several names.
        let is_same = |cached: &Caller| cached.name() == caller.name() && cached.role() == caller.role();
        if let Some((_, client)) =
            self.clients.read().get(&(caller.id(), codec)).filter(|(cached, _)| is_same(cached))
        {
            return Arc::clone(client);
        }
        let client = Arc::new(node.raw(self.contract.name(), codec, caller));
        let mut clients = self.clients.write();
        if clients.len() >= CLIENTS_MAX {
            clients.clear();
        }
        clients.insert((caller.id(), codec), (caller.clone(), Arc::clone(&client)));
        client
    }
}
