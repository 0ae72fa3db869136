//! Tells callers about the routes and the sessions of a service.
//!
//! An instance that has either also offers an internal service without methods, `SERVICE.routes_DIGEST`, whose
//! description holds them. The directory thus shows which tables are in use, and a node fetches each only once.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, LazyLock, OnceLock, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use qmesh::{
    Codec, Context, Failure, NodeRef, Outcome, Reason, Server,
    description::Description,
    directory::Snapshot,
    raw::{RawAnswer, RawCall, RawContract, RawError, RawServer, RawServerError, RawService},
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::Table;
use crate::profile::{Profile, Route};

/// What follows the service's name in its companion's.
const INFIX: &str = ".routes_";
/// The mark of the companion's description that holds the table.
const MARK: &str = "routes";
/// Maximum size of an announced table. Escaped, it still fits into a description.
const TABLE_BYTES_MAX: usize = 1 << 20;
/// Time that requests wait for a new table. Later ones are sent without it, and are not retried.
const TABLE_WAIT_MAX: Duration = Duration::from_secs(2);
/// The delay between attempts to fetch a table.
const REFETCH_AFTER: Duration = Duration::from_millis(500);

/// The table of an instance without a companion.
static PLAIN: LazyLock<Arc<Table>> = LazyLock::new(|| Arc::new(Table::plain()));

/// What callers need of a profile. They ignore what a later version adds.
#[derive(Serialize, Deserialize)]
pub(crate) struct Announced {
    routes: Vec<AnnouncedRoute>,
    operations: Vec<AnnouncedRoute>,
    sticky: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct AnnouncedRoute {
    name: String,
    methods: Vec<String>,
    paths: Vec<String>,
    idempotent: Option<bool>,
}

/// The companion, which is never called.
pub(crate) struct Announcement;

/// The tables of a service's instances, which differ during a deploy.
#[derive(Debug)]
pub(crate) struct Tables {
    /// Never empty. Those with more routes come first.
    pub(crate) all: Vec<Arc<Table>>,
    /// Whether there are instances, and the table of each is known.
    pub(crate) is_complete: bool,
}

/// Follows the tables of one service.
#[derive(Debug, Default)]
pub(crate) struct Follower(Mutex<Option<(Weak<Snapshot>, Arc<Tables>)>>);

/// The tables that a node has asked for, by the name of their companion.
#[derive(Default)]
struct Fetches(Mutex<BTreeMap<String, Arc<Fetch>>>);

struct Fetch {
    started_at: Instant,
    table: OnceLock<Arc<Table>>,
    done: CancellationToken,
}

/// Returns the companion of a service, if callers need its profile.
pub(crate) fn companion(
    service: &str,
    profile: &Profile,
) -> Result<Option<Server<RawContract, Announcement>>, RawServerError> {
    let Profile { routes, operations, sticky, .. } = profile.clone();
    if routes.is_empty() && operations.is_empty() && sticky.is_none() {
        return Ok(None);
    }
    let [routes, operations] = [routes, operations].map(|all| {
        let announce = |Route { name, methods, paths, idempotent, .. }| AnnouncedRoute {
            name,
            methods,
            paths,
            idempotent,
        };
        all.into_iter().map(announce).collect()
    });
    let sticky = sticky.map(|sticky| sticky.to_string());
    let text = serde_json::json!(Announced { routes, operations, sticky }).to_string();
    if text.len() > TABLE_BYTES_MAX {
        return Err(RawServerError::Name(
            "the names and paths of the routes exceed 1 MiB; use fewer".to_owned(),
        ));
    }
    let description = Description {
        service: format!("{service}{INFIX}{:016x}", xxhash_rust::xxh3::xxh3_64(text.as_bytes())),
        docs: format!("The routes of the HTTP service {service}."),
        ..Description::default()
    };
    let description = description.with_marks(&[("internal", ""), (MARK, &text)]);
    let too_long = |_| {
        RawServerError::Name(
            "with routes or sticky sessions, a service's name has at most 76 characters".into(),
        )
    };
    Ok(Some(RawServer::new(description, &[Codec::Protobuf], || Announcement).map_err(too_long)?.internal()))
}

impl RawService for Announcement {
    async fn call(&self, _: &Context, _: RawCall) -> Result<RawAnswer, RawError> {
        Err(Failure::new(Outcome::NotExecuted, Reason::UnknownMethod, "this service has no methods").into())
    }
}

impl Announced {
    pub(crate) fn read(text: &str) -> Result<Table, String> {
        let Self { routes, operations, sticky } =
            serde_json::from_str(text).map_err(|why| why.to_string())?;
        let [routes, operations] = [routes, operations].map(|all| {
            let read = |AnnouncedRoute { name, methods, paths, idempotent }| Route {
                methods,
                paths,
                idempotent,
                ..Route::new(name)
            };
            all.into_iter().map(read).collect()
        });
        let sticky = sticky.and_then(|sticky| sticky.parse().ok());
        Table::new(Profile { routes, operations, sticky, ..Profile::new() }).map_err(|why| why.0)
    }
}

impl Follower {
    pub(crate) async fn tables(&self, node: &NodeRef, service: &str) -> Arc<Tables> {
        let snapshot = node.directory().snapshot();
        if let Some((seen, tables)) = &*self.0.lock()
            && std::ptr::eq(seen.as_ptr(), Arc::as_ptr(&snapshot))
        {
            return Arc::clone(tables);
        }
        let tables = Arc::new(Box::pin(Tables::of(node, service, &snapshot)).await);
        if tables.is_complete {
            *self.0.lock() = Some((Arc::downgrade(&snapshot), Arc::clone(&tables)));
        }
        tables
    }
}

impl Tables {
    async fn of(node: &NodeRef, service: &str, snapshot: &Snapshot) -> Self {
        let is_companion = |name: &&str| {
            let digest = name.strip_prefix(service).and_then(|rest| rest.strip_prefix(INFIX));
            digest.is_some_and(|it| it.len() == 16 && it.bytes().all(|byte| byte.is_ascii_hexdigit()))
        };
        let instances = snapshot.endpoints(service).iter();
        let companions: BTreeSet<_> =
            instances.map(|record| record.services.iter().map(|it| &*it.name).find(is_companion)).collect();
        let fetches = Vec::from_iter(companions.iter().flatten().map(|name| Fetch::of(node, name, snapshot)));
        let mut all = Vec::from_iter(companions.contains(&None).then(|| Arc::clone(&PLAIN)));
        for fetch in fetches {
            let _late = timeout_at(fetch.started_at + TABLE_WAIT_MAX, fetch.done.cancelled()).await;
            all.extend(fetch.table.get().cloned());
        }
        let is_complete = !all.is_empty() && all.len() == companions.len();
        all.extend(all.is_empty().then(|| Arc::clone(&PLAIN)));
        all.sort_by_key(|table| std::cmp::Reverse(table.methods.len()));
        Self { all, is_complete }
    }
}

impl Fetch {
    fn of(node: &NodeRef, companion: &str, snapshot: &Snapshot) -> Arc<Self> {
        let fetches = node.extension(Fetches::default);
        let mut by_name = fetches.0.lock();
        let is_useful = |fetch: &&Arc<Self>| fetch.table.get().is_some() || !fetch.done.is_cancelled();
        if let Some(fetch) = by_name.get(companion).filter(is_useful) {
            return Arc::clone(fetch);
        }
        by_name.retain(|name, _| !snapshot.endpoints(name).is_empty());
        let fetch = Arc::new(Self {
            started_at: Instant::now(),
            table: OnceLock::new(),
            done: CancellationToken::new(),
        });
        by_name.insert(companion.to_owned(), Arc::clone(&fetch));
        drop(by_name);
        node.spawn_named("http/routes", Arc::clone(&fetch).run(node.clone(), companion.to_owned()));
        fetch
    }

    /// Ends with the table, or when no instance has it any more.
    async fn run(self: Arc<Self>, node: NodeRef, companion: String) {
        let (_done, mut is_reported) = (self.done.drop_guard_ref(), false);
        while !node.directory().snapshot().endpoints(&companion).is_empty() {
            let description = node.describe(&companion).await.map_err(|why| why.to_string());
            match description.and_then(|it| Announced::read(it.mark(MARK).unwrap_or_default())) {
                Ok(table) => return drop(self.table.set(Arc::new(table))),
                Err(why) if !std::mem::replace(&mut is_reported, true) => {
                    tracing::warn!(target: "qmesh::http", companion, why, "the routes of a service cannot be fetched");
                }
                Err(_reported) => {}
            }
            sleep(REFETCH_AFTER).await;
        }
    }
}
