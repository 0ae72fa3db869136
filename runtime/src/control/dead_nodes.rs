//! Fetches from peers at startup the dead nodes, and the stores that no node serves any more. Both lists thus survive a
//! rolling restart, and do not depend on one node.

use std::sync::{Arc, Weak};

use tokio::time::Instant;

use crate::{
    control::{
        backup_check,
        query::{Answer, Query},
        questions::{QUERY_TIMEOUT, ask_on},
    },
    node::NodeInner,
    task,
};

/// Maximum peers to query for a list. One is not enough, because the first peers may also have just started.
const SOURCES_MAX: usize = 3;

#[derive(Clone, Copy, Debug)]
enum List {
    DeadNodes,
    AbsentStores,
}

impl List {
    fn query(self) -> Query {
        match self {
            Self::DeadNodes => Query::Dead,
            Self::AbsentStores => backup_check::query(),
        }
    }

    /// Adds a peer's entries. Returns any other response as the error.
    fn merge(self, node: &NodeInner, answer: Answer) -> Result<(), Box<Answer>> {
        match (self, answer) {
            (Self::DeadNodes, Answer::Dead(list)) => node.add_dead_nodes(list),
            (Self::DeadNodes, other) => return Err(Box::new(other)),
            (Self::AbsentStores, answer) => {
                for (service, server) in backup_check::read(answer)?.absent_stores {
                    // The snapshot is taken under the lock, so a node is either in it or recorded later.
                    node.diagnostics().store_servers.lock().add(service, server, &node.snapshot());
                }
            }
        }
        Ok(())
    }
}

/// Spawns a task that fetches the lists from the first peers that this node connects to. The task stops with
/// the node.
pub(crate) fn fetch(node: &Arc<NodeInner>) {
    let weak = Arc::downgrade(node);
    let asking = node.tree().group("dead-nodes").supervise(move || fetch_lists(Weak::clone(&weak)));
    task::spawn_boxed_in(node.tasks(), asking);
}

async fn fetch_lists(node: Weak<NodeInner>) {
    tokio::join!(ask_peers(&node, List::DeadNodes), ask_peers(&node, List::AbsentStores));
}

async fn ask_peers(node: &Weak<NodeInner>, list: List) {
    let Some(mut changes) = node.upgrade().map(|node| node.follow_changes()) else { return };
    let mut queried = Vec::new();
    while queried.len() < SOURCES_MAX {
        let Some(links) = node.upgrade().map(|node| node.links()) else { return };
        let next = links.into_iter().find(|link| !queried.contains(&link.session().peer().id()));
        let Some(link) = next else {
            changes.changed().await;
            continue;
        };
        queried.push(link.session().peer().id());
        let answer = match ask_on(&link, &list.query(), Instant::now() + QUERY_TIMEOUT).await {
            Ok(json) => Answer::from_json(&json).unwrap_or_else(|error| Answer::Unknown(error.to_string())),
            Err(failure) => Answer::Failed(failure),
        };
        let Some(node) = node.upgrade() else { return };
        if let Err(answer) = list.merge(&node, answer) {
            tracing::debug!(target: "qmesh::runtime", ?list, ?answer, "a peer did not send its list");
        }
    }
}
