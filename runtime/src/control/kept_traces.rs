//! Asks peers to keep their parts of this node's failed and slow traces. Each node passes the request on, so it
//! reaches every node of a trace.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::{FutureExt as _, future::join_all};
use tokio::time::{Instant, sleep};

use crate::{
    control::{
        query::Query,
        questions::{QUERY_TIMEOUT, ask_on},
    },
    node::NodeInner,
    task,
    telemetry::Recorder,
    wire::link::Link,
};

/// How long traces are collected for one request.
const KEEP_DELAY: Duration = Duration::from_millis(250);

/// Starts the loop, which stops with the node.
pub(crate) fn announce(node: &Arc<NodeInner>) {
    let Some(recorder) = node.telemetry().tracer().and_then(|tracer| tracer.recorder().cloned()) else {
        return;
    };
    let weak = Arc::downgrade(node);
    let start = move || announce_each(Weak::clone(&weak), Arc::clone(&recorder));
    task::spawn_boxed_in(node.tasks(), node.tree().group("traces").supervise(start));
}

async fn announce_each(node: Weak<NodeInner>, recorder: Arc<Recorder>) {
    loop {
        recorder.has_unshared().await;
        sleep(KEEP_DELAY).await;
        let Some(links) = node.upgrade().map(|node| node.links()) else { return };
        let (mut by_peer, mut requests) = (recorder.take_unshared(), Vec::new());
        // A peer without a session is probably dead, and is not worth a dial.
        for link in links {
            if let Some(traces) = by_peer.remove(link.session().peer().name()) {
                requests.push(ask(link, Query::KeepTraces(traces)).boxed());
            }
        }
        join_all(requests).await;
    }
}

/// The waterfall says so if a part is lost.
async fn ask(link: Arc<Link>, query: Query) {
    if let Err(failure) = ask_on(&link, &query, Instant::now() + QUERY_TIMEOUT).await {
        tracing::debug!(target: "qmesh::runtime", %failure, "a peer was not asked to keep its traces");
    }
}
