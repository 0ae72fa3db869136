//! Spreads signed state, such as revocation lists and the policy, through the mesh.
//!
//! Each node announces what it has to its peers when a session starts and when the state changes. A node that
//! lacks something fetches it from a peer. A change therefore reaches all nodes within a few round trips, over
//! the existing sessions.
//!
//! A peer may announce what it does not have. So all announcing peers are queried, with staggered starts,
//! until one returns it. Peers that have failed before are queried last.

use std::{sync::Arc, time::Duration};

use futures_util::{
    future::BoxFuture,
    stream::{FuturesUnordered, StreamExt},
};
use qmesh_transport::Backoff;
use tokio::time::sleep;

use crate::{node::NodeInner, task::ChangeSubscription, wire::link::Link};

/// Time that one peer has to return a newer revocation list or policy before the next peer is also queried.
const HEAD_START: Duration = Duration::from_millis(200);
/// Maximum multiple of `HEAD_START` by which a query is delayed. If more peers are queried, the remaining
/// queries all start together.
const TURNS_MAX: u32 = 8;
/// Backoff for a peer that announced a revocation list or a policy, and failed to return it.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(32)).jitter_percent(25);

/// One kind of state that spreads.
pub(super) struct Spreading {
    /// Reports new announcements.
    pub(super) announcements: ChangeSubscription,
    /// If the peer has announced something that this node lacks, returns how often it has failed to deliver.
    pub(super) lack: fn(&NodeInner, &Link) -> Option<u32>,
    /// Fetches the peer's state and adopts it, or else counts a failure.
    pub(super) fetch: for<'a> fn(&'a NodeInner, &'a Link) -> BoxFuture<'a, ()>,
}

/// Fetches newer state as peers announce it.
pub(super) async fn run(node: &NodeInner, Spreading { mut announcements, lack, fetch }: Spreading) -> ! {
    let mut queries = FuturesUnordered::<BoxFuture<'_, Arc<Link>>>::new();
    let mut queried: Vec<Arc<Link>> = Vec::new();
    loop {
        let mut links: Vec<_> =
            node.links().into_iter().filter_map(|link| Some((lack(node, &link)?, link))).collect();
        if links.is_empty() {
            // Nothing is missing any longer, so cancel the pending queries.
            (queries, queried) = (FuturesUnordered::new(), Vec::new());
            announcements.changed().await;
            continue;
        }
        links.retain(|(_, link)| !queried.iter().any(|queried| Arc::ptr_eq(queried, link)));
        links.sort_by_cached_key(|(failures, _)| (*failures, node.random().next()));
        for (failures, link) in links {
            let position = u32::try_from(queried.len()).unwrap_or(u32::MAX).min(TURNS_MAX);
            let delay = match failures {
                0 => HEAD_START * position,
                failures => BACKOFF.delay(failures - 1, node.random().next()),
            };
            queried.push(Arc::clone(&link));
            queries.push(Box::pin(async move {
                sleep(delay).await;
                fetch(node, &link).await;
                link
            }));
        }
        tokio::select! {
            biased;
            Some(link) = queries.next() => queried.retain(|queried| !Arc::ptr_eq(queried, &link)),
            () = announcements.changed() => {}
        }
    }
}
