//! Invariant checks for a test mesh, during the test and at shutdown.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use qmesh_discovery::{NodeState, Snapshot};
use tokio::time::{Instant, sleep};

use crate::{
    handle::Node,
    service::KeyHost as _,
    task,
    telemetry::counters::OneWayCounts,
    testing::{Ledger, Mesh, mesh::NodeSlot},
};

/// How long the nodes may take to converge, at the start and after all faults are repaired.
pub(super) const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(20);
/// How often the queues are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often an awaited condition is checked.
const CONDITION_INTERVAL: Duration = Duration::from_millis(50);
/// How long calls, channels and tasks may take to finish after the last caller has stopped.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of a test mesh's invariant checks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The violated invariants. Empty if all checks passed.
    pub violations: Vec<String>,
    /// The results of one-way sends between surviving nodes, as reported by the receivers.
    pub one_way: OneWayCounts,
    /// The number of stopped node incarnations that are still in memory. Unless the test still holds clients
    /// or handles for them, this indicates a leak.
    pub lives_held: usize,
}

/// Checks the queues periodically, until the returned task is dropped.
pub(super) fn watch(mesh: &Mesh) -> task::Owned {
    let (slots, ledger) = (Arc::clone(&mesh.slots), mesh.ledger.clone());
    task::spawn(async move {
        loop {
            let nodes: Vec<_> = slots.lock().iter().filter_map(|slot: &NodeSlot| slot.node.clone()).collect();
            nodes.iter().for_each(|node| check_queues(node, &ledger));
            drop(nodes);
            sleep(POLL_INTERVAL).await;
        }
    })
}

/// Checks that no service holds more calls than its queue allows.
fn check_queues(node: &Node, ledger: &Ledger) {
    for endpoint in node.inner().endpoints() {
        let (depth, limit) = (endpoint.depth(), endpoint.capacity());
        if depth > limit {
            let (node, service) = (node.name(), endpoint.name());
            ledger.violate(format!("{service} on {node} holds {depth} calls, but its capacity is {limit}"));
        }
    }
}

impl Mesh {
    /// Waits for membership to converge: every running node sees exactly the running nodes, ready and in
    /// their current incarnations, with their services. It does not wait for a warm-up or a slow store. Returns the time
    /// that this took.
    ///
    /// # Panics
    /// Panics if the nodes do not converge within `limit`. The message shows each node's view.
    #[doc(alias = "converge")]
    pub async fn agree(&self, limit: Duration) -> Duration {
        let start = Instant::now();
        let agree = || {
            let nodes = self.nodes();
            let expected: View = nodes.iter().flat_map(own_view).collect();
            nodes.iter().all(|node| view(&node.directory().snapshot()) == expected && !awaits_discovery(node))
        };
        let has_converged = wait_until(limit, agree).await;
        assert!(has_converged, "the nodes did not converge within {limit:?}: {}", self.views());
        start.elapsed()
    }

    fn views(&self) -> String {
        let view = |node: &Node| format!("\n{} sees {:?}", node.name(), view(&node.directory().snapshot()));
        self.nodes().iter().map(view).collect()
    }

    /// Shuts down all running nodes concurrently, and returns the violated invariants of the mesh and its
    /// [`ledger`](Mesh::ledger). Stop all callers first.
    pub async fn finish(mut self) -> Report {
        (0..self.len()).for_each(|number| self.resume(number));
        let mut violations = self.settle(SETTLE_TIMEOUT).await;
        self.watcher = None;
        let nodes = self.nodes();
        futures_util::future::join_all(nodes.iter().map(Node::shutdown)).await;
        let mut one_way = OneWayCounts::default();
        for node in &nodes {
            one_way += node.counts().one_way;
        }
        drop(nodes);
        let incarnations = {
            let mut slots = self.slots.lock();
            slots.iter_mut().for_each(|slot| slot.node = None);
            slots.iter_mut().flat_map(|slot| std::mem::take(&mut slot.incarnations)).collect::<Vec<_>>()
        };
        violations.extend(self.ledger.violations());
        if one_way.accepted != one_way.handled + one_way.refused + one_way.unknown + one_way.lost {
            violations.push(format!("one-way sends do not add up: {one_way:?}"));
        }
        let alive = task::alive_tasks;
        if !wait_until(SETTLE_TIMEOUT, || alive() <= self.tasks_before).await {
            violations.push(format!(
                "{} tasks are still running, but {} were running before the mesh started",
                alive(),
                self.tasks_before
            ));
        }
        let lives_held = incarnations.iter().filter(|node| node.strong_count() > 0).count();
        self.log.note(format!("end {one_way:?} {:?}", self.ledger.sums()));
        Report { violations, one_way, lives_held }
    }

    /// Like [`finish`](Self::finish), but panics on violations.
    ///
    /// # Panics
    /// Panics if an invariant was violated. The message lists all violations.
    pub async fn shutdown(self) {
        let report = self.finish().await;
        assert!(report.violations.is_empty(), "violated invariants:\n  {}", report.violations.join("\n  "));
    }

    /// Waits until nothing is in flight: all queues are empty, every call has a reply, and every send is
    /// acknowledged. Returns the work still in flight after `limit`.
    pub async fn settle(&self, limit: Duration) -> Vec<String> {
        let busy = || self.nodes().iter().flat_map(|node| node.inner().busy()).collect::<Vec<_>>();
        let _is_idle = wait_until(limit, || busy().is_empty()).await;
        busy()
    }
}

/// Whether the node will announce a service with entities once it knows the mesh. A key that is used before then may move.
fn awaits_discovery(node: &Node) -> bool {
    let mut unready = node.inner().endpoints();
    unready.retain(|endpoint| endpoint.has_entities() && !endpoint.is_ready());
    let is_discovering = || Arc::clone(node.inner()).wait_for_discovery().now_or_never().is_none();
    unready.iter().any(|endpoint| endpoint.core.keys().is_waiting_for_mesh() || is_discovering())
}

async fn wait_until(limit: Duration, condition: impl Fn() -> bool) -> bool {
    let start = Instant::now();
    while !condition() {
        if start.elapsed() >= limit {
            return false;
        }
        sleep(CONDITION_INTERVAL).await;
    }
    true
}

/// The names, incarnations and services of the ready nodes.
type View = BTreeMap<String, (u64, Vec<String>)>;

fn view(snapshot: &Snapshot) -> View {
    let ready = snapshot.nodes().filter(|record| record.state == NodeState::Ready);
    ready
        .map(|record| {
            let services = record.services.iter().map(|service| service.name.clone()).collect();
            (record.name.clone(), (record.incarnation, services))
        })
        .collect()
}

/// One node's entry in a view, according to the node itself.
fn own_view(node: &Node) -> View {
    let mut own = view(&node.directory().snapshot());
    own.retain(|name, _| name == node.name());
    own
}
