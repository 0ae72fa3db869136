//! Watches the directory and fetches the contracts of its services.
//!
//! The node queries the most recently started endpoint, which has the new contract during a rolling upgrade
//! and the old contract after a rollback. Every endpoint change triggers a query, because fingerprints do not
//! cover the fields of a type.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use qmesh::{Backoff, Failure, NodeRef, description::Description, directory::NodeState, identity::NodeId};
use qmesh_ingress::Disclosure;
use qmesh_schema::Contract;
use tokio::time::{Instant, sleep_until};

use super::{Catalog, Progress, Service};

/// Maximum services in the catalog. Further ones are `UNAVAILABLE`.
const SERVICES_MAX: usize = 4096;
/// Maximum concurrent contract queries.
const QUERIES_MAX: usize = 8;
/// Time that a service stays in the catalog after its last endpoint is gone. During that time calls fail with
/// `UNAVAILABLE`, and afterwards with `UNIMPLEMENTED`.
const GONE_MAX: Duration = Duration::from_mins(5);
/// Backoff after a failed query. A service with several endpoints is queried again after its maximum.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(60));
/// Number of consecutive failures after which a warning is logged.
const WARN_AFTER: u32 = 4;

/// The task that keeps the catalog up to date. It owns the state of every tracked service.
pub(super) struct Follower<'a> {
    catalog: &'a Catalog,
    node: &'a NodeRef,
    entries: BTreeMap<String, Entry>,
    queries: FuturesUnordered<BoxFuture<'a, QueryResponse>>,
    is_discovery_done: bool,
    /// Whether the entries have changed since the catalog was last updated.
    is_changed: bool,
}

/// The state of one tracked service.
#[derive(Default)]
struct Entry {
    service: Option<Arc<Service>>,
    endpoints: Vec<Endpoint>,
    /// Whether the contract must be fetched again at `due`.
    is_outdated: bool,
    has_query_in_flight: bool,
    /// Number of consecutive failed queries.
    failures: u32,
    /// The error of the latest query, if it failed.
    failure: Option<String>,
    /// Time of the next query or, if there are no endpoints, of the service's removal.
    due: Option<Instant>,
}

/// One instance of a service on one node.
#[derive(PartialEq)]
struct Endpoint {
    incarnation: u64,
    node: NodeId,
    /// Included so that a state change triggers a new query: a draining node may still serve its contract,
    /// which becomes outdated when the node exits.
    state: NodeState,
    fingerprint: u64,
}

struct QueryResponse {
    name: String,
    description: Result<Description, Failure>,
}

impl<'a> Follower<'a> {
    pub(super) fn new(catalog: &'a Catalog, node: &'a NodeRef) -> Self {
        // After a restart, the known contracts stay in use until they have been fetched again.
        let mut entries = BTreeMap::new();
        for (name, service) in &catalog.snapshot().by_name {
            let due = Some(Instant::now() + GONE_MAX);
            entries
                .insert(name.clone(), Entry { service: Some(Arc::clone(service)), due, ..Entry::default() });
        }
        let queries = FuturesUnordered::new();
        Self { catalog, node, entries, queries, is_discovery_done: false, is_changed: false }
    }

    pub(super) async fn run(mut self) {
        let node = self.node;
        // `knows_mesh` resolves once the node has had time to discover its peers.
        let (mut changes, mut discovery) = (node.directory().watch(), pin!(node.knows_mesh()));
        self.read_directory();
        loop {
            let now = Instant::now();
            self.evict_and_query(now);
            self.publish();
            // Ignore overdue entries when choosing the wake-up time: they are queried when a running query
            // finishes.
            let due = self.entries.values().filter_map(|entry| entry.due).filter(|due| *due > now).min();
            tokio::select! {
                biased;
                Some(response) = self.queries.next() => self.on_response(response),
                _ = changes.next() => self.read_directory(),
                () = &mut discovery, if !self.is_discovery_done => self.is_discovery_done = true,
                () = sleep_until(due.unwrap_or(now)), if due.is_some() => {}
            }
        }
    }

    fn read_directory(&mut self) {
        let snapshot = self.node.directory().snapshot();
        let mut listed = BTreeMap::<&str, Vec<Endpoint>>::new();
        for record in snapshot.nodes() {
            for service in &record.services {
                let (incarnation, node, state) = (record.incarnation, record.id, record.state);
                let endpoint = Endpoint { incarnation, node, state, fingerprint: service.fingerprint };
                listed.entry(&service.name).or_default().push(endpoint);
            }
        }
        for name in listed.keys() {
            if self.entries.len() < SERVICES_MAX && !self.entries.contains_key(*name) {
                self.entries.insert((*name).to_owned(), Entry::default());
            }
        }
        for (name, entry) in &mut self.entries {
            let endpoints = listed.remove(name.as_str()).unwrap_or_default();
            if endpoints != entry.endpoints {
                (entry.is_outdated, entry.failures, entry.failure) = (!endpoints.is_empty(), 0, None);
                entry.due = endpoints.is_empty().then(|| Instant::now() + GONE_MAX);
                entry.service.iter().for_each(|service| service.needs_json.store(false, Relaxed));
            }
            entry.endpoints = endpoints;
        }
    }

    fn evict_and_query(&mut self, now: Instant) {
        let is_due = |entry: &Entry| entry.due.is_none_or(|due| due <= now);
        let known = self.entries.len();
        self.entries
            .retain(|_, entry| !entry.endpoints.is_empty() || entry.has_query_in_flight || !is_due(entry));
        if self.entries.len() < known {
            self.is_changed = true;
            self.read_directory();
        }
        for (name, entry) in &mut self.entries {
            if !entry.is_outdated
                || entry.has_query_in_flight
                || !is_due(entry)
                || self.queries.len() >= QUERIES_MAX
            {
                continue;
            }
            (entry.is_outdated, entry.has_query_in_flight) = (false, true);
            let (node, name) = (self.node, name.clone());
            let query = async move {
                let description = node.describe(&name).await;
                QueryResponse { name, description }
            };
            self.queries.push(query.boxed());
        }
    }

    fn on_response(&mut self, QueryResponse { name, description }: QueryResponse) {
        let Some(entry) = self.entries.get_mut(&name) else { return };
        entry.has_query_in_flight = false;
        let shown = |failure| Disclosure::of(self.node).failure(failure).to_string();
        let result = description.map_err(shown).and_then(|mut description| {
            // Overwrite the name, so that a node cannot describe one service as another.
            description.service.clone_from(&name);
            if entry.service.as_ref().is_none_or(|known| *known.contract.description() != description) {
                let contract =
                    Contract::new(description, &self.catalog.lock).map_err(|why| why.to_string())?;
                entry.service = Some(Arc::new(Service::new(contract)));
                self.is_changed = true;
            }
            Ok(())
        });
        match result {
            Ok(()) => {
                (entry.failure, entry.failures) = (None, 0);
                // Query again later: an older endpoint may have responded because the newest was unreachable.
                if entry.endpoints.len() > 1 && !entry.is_outdated {
                    (entry.is_outdated, entry.due) = (true, Some(Instant::now() + BACKOFF.max()));
                }
            }
            // Ignore the failure, because the endpoints changed during the query.
            Err(_) if entry.is_outdated || entry.endpoints.is_empty() => {}
            Err(why) => {
                let backoff = BACKOFF.delay(entry.failures, self.node.random());
                entry.failures = entry.failures.saturating_add(1);
                if entry.failures == WARN_AFTER {
                    tracing::warn!(target: "qmesh::gateway", service = name, why, "the gateway cannot read a contract");
                }
                (entry.is_outdated, entry.failure, entry.due) =
                    (true, Some(why), Some(Instant::now() + backoff));
            }
        }
    }

    fn publish(&mut self) {
        if std::mem::take(&mut self.is_changed) {
            let known =
                self.entries.iter().filter_map(|(name, entry)| Some((name.clone(), entry.service.clone()?)));
            self.catalog.publish(known.collect());
        }
        let failures =
            self.entries.iter().filter_map(|(name, entry)| Some((name.clone(), entry.failure.clone()?)));
        let (is_loaded, is_discovery_done) = (self.queries.is_empty(), self.is_discovery_done);
        let was_loaded = is_loaded || self.catalog.progress.borrow().was_loaded;
        self.catalog.progress.send_replace(Progress {
            is_loaded,
            was_loaded,
            is_discovery_done,
            failures: failures.collect(),
        });
    }
}
