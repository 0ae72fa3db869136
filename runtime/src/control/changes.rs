//! Watches all endpoints of a service for state changes.
//!
//! Each endpoint is long-polled for a revision that differs from the last one seen. The query includes that
//! revision, so a change between two polls is detected by the next poll.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{
    FutureExt, StreamExt,
    future::{AbortHandle, abortable},
    stream::FuturesUnordered,
};
use qmesh_discovery::{Change, NodeRecord};
use qmesh_transport::NodeId;
use tokio::{sync::mpsc, time::sleep};

use crate::{
    call::{
        Failure, Reason,
        stream::{Receiver, Sender, stream},
    },
    control::{
        query::{Answer, Query, RevisionQuery},
        questions,
    },
    node::{NodeInner, offers},
};

/// Maximum duration of one long poll for a change.
const LONG_POLL_MS: u64 = 30_000;
/// Delay after a change, which limits the query rate for a service that changes constantly.
const CHANGE_DELAY: Duration = Duration::from_millis(5);
/// Backoff before polling a node again after it failed to report its revision.
const FAILURE_BACKOFF: Duration = Duration::from_secs(1);

/// A watch on one service.
struct Watch {
    node: Arc<NodeInner>,
    service: String,
    notifications: Sender<()>,
}

/// Each initially known endpoint has a polling future, which holds one of these guards until its first query
/// completes. [`watch`] returns once all guards are dropped.
type StartupGuard = mpsc::Sender<()>;

/// Returns a stream of a service's changes, once every currently known endpoint has been queried.
///
/// # Errors
/// The node has stopped.
pub(crate) async fn watch(node: &Arc<NodeInner>, service: &str) -> Result<Receiver<()>, Failure> {
    let (notifications, receiver) = stream(1);
    let (startup_guard, mut started) = mpsc::channel(1);
    let watch = Watch { node: Arc::clone(node), service: service.to_owned(), notifications };
    // The task stops when the receiver is dropped or the node stops.
    drop(node.spawn(async move {
        let watch = &watch;
        let mut startup_guard = Some(startup_guard);
        let following = watch.node.tree().group("changes").supervise(move || watch.run(startup_guard.take()));
        tokio::select! {
            biased;
            () = watch.notifications.closed() => {}
            () = following => {}
        }
    }));
    started.recv().await;
    if node.has_ended() {
        let detail = format!("{} has stopped", node.name());
        return Err(Failure::not_sent(Reason::Unavailable, detail).of(service, ""));
    }
    Ok(receiver)
}

impl Watch {
    /// Tracks the endpoints as they join and leave.
    async fn run(&self, mut startup_guard: Option<StartupGuard>) {
        // After a restart, an endpoint may have left unnoticed.
        if startup_guard.is_none() {
            self.notify();
        }
        let mut directory = self.node.directory().watch();
        let mut polls = FuturesUnordered::new();
        let mut abort_handles = BTreeMap::<NodeId, AbortHandle>::new();
        // The first batch of changes lists all live nodes.
        let mut changes = directory.next().now_or_never().unwrap_or_default();
        loop {
            for change in changes.into_iter().filter(|change| self.is_affected_by(change)) {
                let had_endpoint = abort_handles.remove(&change.record().id).map(|old| old.abort()).is_some();
                match change {
                    Change::Joined(record) | Change::Updated { after: record, .. }
                        if offers(&record, &self.service) =>
                    {
                        let id = record.id;
                        let (poll_endpoint, abort) =
                            abortable(self.poll_endpoint(record, startup_guard.clone()));
                        abort_handles.insert(id, abort);
                        polls.push(poll_endpoint);
                    }
                    _ if had_endpoint => self.notify(),
                    _ => {}
                }
            }
            startup_guard = None;
            changes = tokio::select! {
                biased;
                changes = directory.next() => changes,
                Some(_aborted) = polls.next() => Vec::new(),
            };
        }
    }

    /// Whether this directory change affects the service's endpoints, so that a call may now reach an
    /// instance with different state.
    fn is_affected_by(&self, change: &Change) -> bool {
        let Change::Updated { before, after } = change else { return true };
        let endpoint = |record: &NodeRecord| {
            let offered = record.service(&self.service)?;
            Some((record.incarnation, record.state, offered.weight))
        };
        endpoint(before) != endpoint(after)
    }

    /// Reports the changes of one endpoint. While it reports no revision, every attempt counts as a possible
    /// change.
    async fn poll_endpoint(&self, record: Arc<NodeRecord>, mut startup_guard: Option<StartupGuard>) {
        let mut seen = None;
        loop {
            let (service, incarnation) = (self.service.clone(), record.incarnation);
            let request = RevisionQuery { service, incarnation, seen, wait_ms: LONG_POLL_MS };
            let answer = questions::ask_with_timeout(&self.node, &record, Query::Revision(request)).await;
            let revision = match answer.map(|answer| answer.decode()) {
                Ok(Answer::Revision(revision)) => Some(revision),
                Ok(_) | Err(_) => None,
            };
            let is_first = startup_guard.take().is_some();
            if revision.is_none() {
                sleep(FAILURE_BACKOFF).await;
                self.notify();
            } else if revision != seen && !is_first {
                self.notify();
                sleep(CHANGE_DELAY).await;
            }
            seen = revision;
        }
    }

    fn notify(&self) {
        // Ignore a full channel, because the pending item also covers this change.
        let _merged = self.notifications.try_send(());
    }
}
