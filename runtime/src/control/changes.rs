//! Watches all endpoints of a service for changes of their state.
//!
//! Each endpoint is asked for a revision other than the one that was seen last. The question names
//! that revision, so a change between two questions is found by the next one.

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
        query::{Answer, Query, RevisionQuestion},
        questions,
    },
    node::{NodeInner, offers},
};

/// How long an answer may wait for a change, before the node is asked again.
const WAIT_MS: u64 = 30_000;
/// The pause after a change. A service that changes all the time costs one question per pause.
const CHANGE_PAUSE: Duration = Duration::from_millis(5);
/// The pause before a node is asked again that did not tell its revision.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

/// The watch of one service.
struct Watch {
    node: Arc<NodeInner>,
    service: String,
    items: Sender<()>,
}

/// Held by each endpoint that was known at the start, until its first question has ended.
type Starting = mpsc::Sender<()>;

/// The changes of a service. Returns when each endpoint that is known now has been asked.
///
/// # Errors
/// The node has stopped.
pub(crate) async fn watch(node: &Arc<NodeInner>, service: &str) -> Result<Receiver<()>, Failure> {
    let (items, receiver) = stream(1);
    let (starting, mut started) = mpsc::channel(1);
    let watch = Watch { node: Arc::clone(node), service: service.to_owned(), items };
    // The task ends with the receiver, or with the node.
    drop(node.spawn(async move {
        tokio::select! {
            biased;
            () = watch.items.closed() => {}
            () = watch.run(starting) => {}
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
    /// Follows the endpoints as they come and go.
    async fn run(&self, starting: Starting) {
        let mut directory = self.node.directory().watch();
        let mut following = FuturesUnordered::new();
        let mut followed = BTreeMap::<NodeId, AbortHandle>::new();
        let mut starting = Some(starting);
        // The first changes are all nodes that are alive.
        let mut changes = directory.next().now_or_never().unwrap_or_default();
        loop {
            for change in changes.into_iter().filter(|change| self.is_moved_by(change)) {
                let had_endpoint = followed.remove(&change.record().id).map(|old| old.abort()).is_some();
                match change {
                    Change::Joined(record) | Change::Updated { after: record, .. }
                        if offers(&record, &self.service) =>
                    {
                        let id = record.id;
                        let (follow, abort) = abortable(self.follow(record, starting.clone()));
                        followed.insert(id, abort);
                        following.push(follow);
                    }
                    _ if had_endpoint => self.tell(),
                    _ => {}
                }
            }
            starting = None;
            changes = tokio::select! {
                biased;
                changes = directory.next() => changes,
                Some(_aborted) = following.next() => Vec::new(),
            };
        }
    }

    /// Whether reads of the service may reach another state after this change of the directory.
    fn is_moved_by(&self, change: &Change) -> bool {
        let Change::Updated { before, after } = change else { return true };
        let endpoint = |record: &NodeRecord| {
            let offered = record.services.iter().find(|offered| offered.name == self.service)?;
            Some((record.incarnation, record.state, offered.weight))
        };
        endpoint(before) != endpoint(after)
    }

    /// Reports the changes of one endpoint. An endpoint that does not tell its revision, such as
    /// one of an older version, may have changed after each attempt.
    async fn follow(&self, record: Arc<NodeRecord>, mut starting: Option<Starting>) {
        let mut seen = None;
        loop {
            let (service, incarnation) = (self.service.clone(), record.incarnation);
            let asked = RevisionQuestion { service, incarnation, seen, wait_ms: WAIT_MS };
            let revision = match questions::ask_in_time(&self.node, &record, Query::Revision(asked)).await {
                Ok(Answer::Revision(revision)) => Some(revision),
                Ok(_) | Err(_) => None,
            };
            let is_first = starting.take().is_some();
            if revision.is_none() {
                sleep(FAILURE_PAUSE).await;
                self.tell();
            } else if revision != seen && !is_first {
                self.tell();
                sleep(CHANGE_PAUSE).await;
            }
            seen = revision;
        }
    }

    fn tell(&self) {
        // An item that waits stands for this change, too.
        let _merged = self.items.try_send(());
    }
}
