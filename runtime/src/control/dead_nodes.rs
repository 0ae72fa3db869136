//! Fetches the list of dead nodes from peers at startup, so that the list survives a rolling restart.

use std::sync::{Arc, Weak};

use tokio::time::Instant;

use crate::{
    control::{
        query::{Answer, Query},
        questions::{QUERY_TIMEOUT, ask_on},
    },
    node::NodeInner,
    task,
};

/// Maximum peers to query at startup. One is not enough, because the first peers may also have just started.
const SOURCES_MAX: usize = 3;

/// Spawns a task that fetches the list from the first peers that this node connects to. The task stops with
/// the node.
pub(crate) fn fetch(node: &Arc<NodeInner>) {
    let weak = Arc::downgrade(node);
    let asking = node.tree().group("dead-nodes").supervise(move || ask_peers(Weak::clone(&weak)));
    task::spawn_boxed_in(node.tasks(), asking);
}

async fn ask_peers(node: Weak<NodeInner>) {
    let Some(mut changes) = node.upgrade().map(|node| node.follow_changes()) else { return };
    let mut queried = Vec::new();
    while queried.len() < SOURCES_MAX {
        let Some(links) = node.upgrade().map(|node| node.links()) else { return };
        // The feature `questions` means that the peer supports queries from other nodes.
        let next = links
            .into_iter()
            .find(|link| link.features.questions && !queried.contains(&link.session().peer().id()));
        let Some(link) = next else {
            changes.changed().await;
            continue;
        };
        queried.push(link.session().peer().id());
        let answer = ask_on(&link, &Query::Dead, Instant::now() + QUERY_TIMEOUT).await;
        match (answer.map(|json| Answer::from_json(&json)), node.upgrade()) {
            (Ok(Ok(Answer::Dead(list))), Some(node)) => {
                list.into_iter().for_each(|dead| node.diagnostics().dead_nodes.lock().add(dead));
            }
            // Older versions do not support the query.
            (answer, _) => {
                tracing::debug!(target: "qmesh::runtime", ?answer, "a peer did not list dead nodes")
            }
        }
    }
}
