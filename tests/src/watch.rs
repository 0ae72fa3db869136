//! Waits for a state of the directory, for events, for sessions, and for any other condition.

use std::time::Duration;

use futures_util::future::join_all;
use qmesh::{
    Node,
    diagnostics::{Events, Happened, MeshEvent},
    directory::{NodeState, Snapshot},
};
pub use qmesh_test_support::wait::within;
use tokio::time::{Instant, timeout};

/// Once a session is this old, any session that it replaced has closed, unless long calls keep the old
/// session open.
const SETTLED_AGE: Duration = Duration::from_millis(800);

/// Waits until `holds` is true for the directory of `node`, and returns how long that took.
///
/// # Panics
/// If that takes longer than `limit`. The message includes `what` and the nodes in the directory.
pub async fn until(node: &Node, limit: Duration, what: &str, holds: impl Fn(&Snapshot) -> bool) -> Duration {
    let start = Instant::now();
    let mut watch = node.directory().watch();
    let reached = timeout(limit, async {
        while !holds(&node.directory().snapshot()) {
            watch.next().await;
        }
    });
    if reached.await.is_err() {
        panic!("{} waited {limit:?} for: {what}; its directory has {:?}", node.name(), node_names(node));
    }
    start.elapsed()
}

/// Waits until the directory of each of `nodes` lists exactly these nodes, all ready and in their current
/// incarnation. Returns how long that took.
///
/// # Panics
/// If they do not agree within `limit`.
pub async fn converged(nodes: &[Node], limit: Duration) -> Duration {
    let start = Instant::now();
    let wanted = own_records(nodes);
    let all = nodes
        .iter()
        .map(|node| until(node, limit, "all directories agree", |snapshot| records(snapshot) == wanted));
    join_all(all).await;
    start.elapsed()
}

/// Waits until `node` knows exactly `count` endpoints of a service.
///
/// # Panics
/// If that takes longer than thirty seconds.
pub async fn endpoints(node: &Node, service: &str, count: usize) {
    let what = format!("{count} endpoints of {service}");
    until(node, Duration::from_secs(30), &what, |snapshot| snapshot.endpoints(service).len() == count).await;
}

/// Waits until the session of `node` with `peer` has been up for a while. Any session that it replaced has
/// closed by then, so all calls use the same session.
///
/// # Panics
/// If that takes longer than thirty seconds.
pub async fn session_settled(node: &Node, peer: &str) {
    let what = format!("{} keeps its session with {peer}", node.name());
    let is_settled = || session_age(node, peer).is_some_and(|age| age >= SETTLED_AGE);
    within(Duration::from_secs(30), &what, is_settled).await;
}

/// How long the session of `node` with `peer` has been up. As a side effect, the node measures its
/// calls for the next ten seconds.
#[must_use]
pub fn session_age(node: &Node, peer: &str) -> Option<Duration> {
    let sessions = node.traffic().sessions;
    sessions
        .into_iter()
        .find(|session| session.peer == peer)
        .map(|session| Duration::from_millis(session.up_ms))
}

/// Reads events until `wanted` is true for one of them. Returns all events up to and including that event,
/// filtered to the kinds in `kinds`.
///
/// # Panics
/// If no such event arrives within thirty seconds, or the node stops first.
pub async fn events_until(
    events: &mut Events,
    kinds: &[&str],
    wanted: impl Fn(&MeshEvent) -> bool,
) -> Vec<MeshEvent> {
    let mut seen = Vec::new();
    let all = timeout(Duration::from_secs(30), async {
        while let Some(Happened { event, .. }) = events.next().await {
            let is_last = wanted(&event);
            if kinds.contains(&event.kind()) {
                seen.push(event);
            }
            if is_last {
                return;
            }
        }
        panic!("the node stopped before the event");
    });
    if all.await.is_err() {
        panic!("the event did not arrive; earlier events: {seen:?}");
    }
    seen
}

/// The names of the live nodes in the directory of `node`.
#[must_use]
pub fn node_names(node: &Node) -> Vec<String> {
    let mut names: Vec<_> = node.directory().snapshot().nodes().map(|record| record.name.clone()).collect();
    names.sort_unstable();
    names
}

/// The name, incarnation and services of each ready node.
fn records(snapshot: &Snapshot) -> Vec<(String, u64, Vec<String>)> {
    let ready = snapshot.nodes().filter(|record| record.state == NodeState::Ready);
    let mut records: Vec<_> = ready
        .map(|record| {
            let services = record.services.iter().map(|service| service.name.clone()).collect();
            (record.name.clone(), record.incarnation, services)
        })
        .collect();
    records.sort_unstable();
    records
}

/// The name, incarnation and services of each node, as the node itself announces them.
fn own_records(nodes: &[Node]) -> Vec<(String, u64, Vec<String>)> {
    let own = |node: &Node| {
        let snapshot = node.directory().snapshot();
        let record =
            snapshot.node(node.id()).unwrap_or_else(|| panic!("{} does not see itself", node.name()));
        let services = record.services.iter().map(|service| service.name.clone()).collect();
        (record.name.clone(), record.incarnation, services)
    };
    let mut records: Vec<_> = nodes.iter().map(own).collect();
    records.sort_unstable();
    records
}
