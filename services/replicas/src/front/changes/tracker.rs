//! The task that keeps an index equal to the store. It works only while indexers ask.
//!
//! The instances' hints make it prompt. Scans of the store make it complete, because hints are lost with their
//! instance.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::try_join_all;
use qmesh::{NodeRef, ServiceClient as _};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    index::{ChangedNames, Index},
    source::{Hint, Source, Sources, WritesClient},
};
use crate::{census::Kind, error::Error};

/// Maximum names of one kind whose changes can be listed. Each takes about 200 bytes.
const INDEXED_NAMES_MAX: usize = 2_000_000;
/// The names that are read from the store for one page of changes.
const STEP_NAMES: usize = 500;
/// Concurrent reads of those.
const CONCURRENT_READS: usize = 4;
/// The minimum time between routine scans of all names.
const RESCAN_INTERVAL: Duration = Duration::from_secs(30);
/// The additional time for each name.
const RESCAN_INTERVAL_PER_NAME: Duration = Duration::from_millis(2);
/// Timeout for an instance's hints.
const HINT_TIMEOUT: Duration = Duration::from_secs(1);
/// The requests that wait for the task, and that it answers together.
const QUERIES_MAX: usize = 256;

pub(super) struct Tracker {
    queries: mpsc::Sender<Query>,
    _task: AbortOnDropHandle<()>,
}

struct Query {
    cursor: String,
    prefix: String,
    limit: usize,
    reply: oneshot::Sender<Result<ChangedNames, Error>>,
}

struct Task {
    node: NodeRef,
    writes: WritesClient,
    kind: Kind,
    source: Arc<dyn Source>,
    index: Index,
    /// The names to read, each with whether it is known to be written.
    unread: Vec<(Arc<str>, bool)>,
    /// The instances that gave the last hints.
    instances: BTreeSet<u64>,
    /// The name after which the running scan continues.
    scan: Option<String>,
    /// When the last scan ended. `None` if hints may have been lost since its start.
    scanned_at: Option<Instant>,
}

// === impl Tracker ===

impl Tracker {
    pub(super) fn start_all(node: &NodeRef, sources: &Sources) -> BTreeMap<Kind, Self> {
        let start = |(&kind, source)| {
            let (queries, rx) = mpsc::channel(QUERIES_MAX);
            let rx = Arc::new(tokio::sync::Mutex::new(rx));
            let own_node = node.clone();
            let source = Arc::clone(source);
            // A restart builds a new index, which resets the cursors as a restart of the node does.
            let tracking = node.supervise("replicas/changes", move || {
                let (unread, instances, scan, scanned_at) = Default::default();
                let task = Task {
                    node: own_node.clone(),
                    writes: own_node.client(),
                    kind,
                    source: Arc::clone(&source),
                    index: Index::new(own_node.random()),
                    unread,
                    instances,
                    scan,
                    scanned_at,
                };
                task.run(Arc::clone(&rx))
            });
            (kind, Self { queries, _task: AbortOnDropHandle::new(tracking) })
        };
        sources.by_kind.iter().map(start).collect()
    }

    pub(super) async fn page(
        &self,
        cursor: String,
        prefix: String,
        limit: usize,
    ) -> Result<ChangedNames, Error> {
        let (reply, page) = oneshot::channel();
        self.queries.send(Query { cursor, prefix, limit, reply }).await.map_err(|_ended| Error::stopped())?;
        page.await.map_err(|_ended| Error::stopped())?
    }
}

// === impl Task ===

impl Task {
    async fn run(mut self, rx: Arc<tokio::sync::Mutex<mpsc::Receiver<Query>>>) {
        let mut rx = rx.lock().await;
        let mut queries = Vec::new();
        while rx.recv_many(&mut queries, QUERIES_MAX).await > 0 {
            let stepped = self.step().await;
            for Query { cursor, prefix, limit, reply } in queries.drain(..) {
                let page = stepped.clone().and_then(|is_current| {
                    let page = self.index.page(&cursor, &prefix, limit)?;
                    Ok(ChangedNames { has_more: page.has_more || !is_current, ..page })
                });
                // The indexer may be gone.
                drop(reply.send(page));
            }
        }
    }

    /// Does a bounded amount of work, and returns whether the index is current.
    async fn step(&mut self) -> Result<bool, Error> {
        let is_fresh = self.unread.is_empty();
        if is_fresh {
            Box::pin(self.take_hints()).await;
            self.continue_scan().await?;
        }
        for _ in 0..STEP_NAMES / CONCURRENT_READS {
            let start = self.unread.len().saturating_sub(CONCURRENT_READS);
            let reads =
                Vec::from_iter(self.unread[start..].iter().map(|(name, _)| self.source.version(name)));
            let versions = try_join_all(reads).await?;
            for ((name, is_written), version) in self.unread.drain(start..).zip(versions) {
                self.index.set(name, version, is_written);
            }
        }
        if self.index.len() > INDEXED_NAMES_MAX {
            // The next index lacks the names that have vanished.
            self.reset();
            return Err(Error::Limit(format!(
                "changes are listed for up to {INDEXED_NAMES_MAX} names; delete some"
            )));
        }
        Ok(is_fresh && self.unread.is_empty() && self.scan.is_none() && self.scanned_at.is_some())
    }

    fn reset(&mut self) {
        (self.index, self.scan, self.scanned_at) = (Index::new(self.node.random()), None, None);
    }

    async fn take_hints(&mut self) {
        let (kind, before) = (self.kind, std::mem::take(&mut self.instances));
        let ask = |instance: WritesClient| async move {
            let hints = instance.take(kind).timeout(HINT_TIMEOUT).idle_timeout(HINT_TIMEOUT).await?;
            Ok::<_, Error>(hints.collect().await?)
        };
        // An instance that fails is missing from `instances`, which causes a scan.
        let answers = self.writes.each(ask).await;
        for hint in answers.into_iter().filter_map(|it| it.answer.ok()).flatten() {
            match hint {
                Hint::Instance(id) => self.instances.extend([id]),
                Hint::Written(name) => self.unread.push((name, true)),
                Hint::Reset => self.reset(),
            }
        }
        self.scanned_at.take_if(|_| self.instances != before);
    }

    async fn continue_scan(&mut self) -> Result<(), Error> {
        let interval = RESCAN_INTERVAL + RESCAN_INTERVAL_PER_NAME.mul_f64(self.index.len() as f64);
        if self.scan.is_none() && self.scanned_at.is_none_or(|at| at.elapsed() >= interval) {
            (self.scan, self.scanned_at) = (Some(String::new()), Some(Instant::now()));
        }
        let Some(after) = &self.scan else { return Ok(()) };
        let stored = self.source.names(after, STEP_NAMES).await?;
        let last = stored.get(STEP_NAMES - 1).cloned();
        let known = self.index.names(after, last.as_deref());
        let names = BTreeSet::from_iter(stored.into_iter().map(Arc::from).chain(known));
        self.unread.extend(names.into_iter().map(|name| (name, false)));
        self.scanned_at = self.scanned_at.map(|_| Instant::now());
        self.scan = last;
        Ok(())
    }
}
