//! `replica.Changes`: the names of changed maps and documents, for indexers.
//!
//! In reading order: `index` orders the names by their last change, `source` reads the stores, and `tracker`
//! keeps an index current.

mod index;
mod source;
mod tracker;

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use qmesh::{Context, NodeBuilder};
use tokio::time::{Instant, sleep};

pub use self::index::{ChangedName, ChangedNames};
pub(crate) use self::source::Sources;
use self::tracker::Tracker;
use crate::{
    access::{Access, Origin, Right},
    authorizer::{self, DataKind},
    census::Kind,
    error::Error,
};

const SERVICE: &str = "replica.Changes";
/// How often a waiting indexer looks for changes.
const CHANGES_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum time that an indexer waits for a change.
const CHANGES_WAIT_MAX: Duration = Duration::from_secs(30);
/// Maximum names in a page of changes.
const PAGE_NAMES_MAX: usize = 500;
/// Concurrent decisions on the rights to a page of changed names.
const CONCURRENT_DECISIONS: usize = 32;

/// The names of changed maps and documents.
#[qmesh::service(name = "replica.Changes")]
pub trait Changes {
    /// Returns names that have changed since `cursor`, or without one, all names. They start with `prefix`, and the
    /// caller may read them. If there are none, it waits for up to `wait_ms`, 30 s, or half of the call's timeout.
    #[idempotent]
    async fn list(
        &self,
        cx: &Context,
        kind: DataKind,
        cursor: Option<String>,
        prefix: Option<String>,
        wait_ms: Option<u64>,
    ) -> Result<ChangedNames, Error>;
}

struct Front {
    sources: Sources,
    access: Access,
    trackers: OnceLock<BTreeMap<Kind, Tracker>>,
}

pub(crate) fn serve(node: NodeBuilder, sources: Sources, access: Access) -> NodeBuilder {
    let node = node.serve(sources.clone().server().internal());
    let front = move || Front { sources: sources.clone(), access: access.clone(), trackers: OnceLock::new() };
    node.serve(ChangesServer::singleton(front).internal().version(qmesh_ingress::BUILT_IN_VERSION))
}

impl Changes for Front {
    async fn list(
        &self,
        cx: &Context,
        kind: DataKind,
        cursor: Option<String>,
        prefix: Option<String>,
        wait_ms: Option<u64>,
    ) -> Result<ChangedNames, Error> {
        let kind = match kind {
            DataKind::Map => Kind::Map,
            DataKind::Document => Kind::Document,
            DataKind::Presence => Kind::Presence,
        };
        let tracker =
            self.trackers.get_or_init(|| Tracker::start_all(&cx.node_ref(), &self.sources)).get(&kind);
        let tracker = tracker
            .ok_or_else(|| Error::Invalid(format!("the owners store no {kind}; choose another kind")))?;
        let wait = Duration::from_millis(wait_ms.unwrap_or(0)).min(CHANGES_WAIT_MAX);
        let until = Instant::now() + cx.remaining().map_or(wait, |remaining| wait.min(remaining / 2));
        let (mut cursor, prefix) = (cursor.unwrap_or_default(), prefix.unwrap_or_default());
        // Two rounds of the slowest decisions fit into the default timeout of a call.
        let limit = if self.access.needs_grant { 2 * CONCURRENT_DECISIONS } else { PAGE_NAMES_MAX };
        loop {
            let mut page = tracker.page(cursor, prefix.clone(), limit).await?;
            page.changes = Box::pin(self.readable(cx, kind, page.changes)).await?;
            if !page.changes.is_empty() || page.reset || Instant::now() >= until {
                return Ok(page);
            }
            if !page.has_more {
                tokio::select! {
                    biased;
                    () = cx.draining() => return Ok(page),
                    () = sleep(CHANGES_INTERVAL) => {}
                }
            }
            cursor = page.cursor;
        }
    }
}

impl Front {
    async fn readable(
        &self,
        cx: &Context,
        kind: Kind,
        mut names: Vec<ChangedName>,
    ) -> Result<Vec<ChangedName>, Error> {
        for caller in [cx.caller()].into_iter().chain(cx.on_behalf_of()).map(ToString::to_string) {
            names.retain(|it| (self.access.right)(&caller, &it.name) >= Right::Read);
        }
        let (node, origin) = (&cx.node_ref(), &Origin::of(cx, SERVICE, "list"));
        if !self.access.needs_grant || !origin.caller().starts_with("client/") {
            return Ok(names);
        }
        let decide = |it: ChangedName| async move {
            let right = authorizer::ask(node, origin, kind, &Arc::from(&*it.name)).await?;
            let unknown = || Error::Unavailable("the authorizer is not known yet; try again".to_owned());
            Ok::<_, Error>((right.ok_or_else(unknown)? >= Right::Read).then_some(it))
        };
        let decided: Vec<_> =
            stream::iter(names).map(decide).buffered(CONCURRENT_DECISIONS).try_collect().await?;
        Ok(decided.into_iter().flatten().collect())
    }
}
