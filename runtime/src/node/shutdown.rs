//! Stops a node: gracefully, immediately, or because its tokio runtime has shut down.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::{BoxFuture, join_all};
use qmesh_discovery::NodeState;
use qmesh_transport::CloseCode;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::{
    call::{Cancel, Failure, Reason},
    events::{self, MeshEvent},
    node::{NodeInner, data_dir::DataDir},
    report::findings::count,
    service::Endpoint,
    time::duration::millis,
    wire::{control, messages::control::Kind as ControlKind},
};

/// The progress of a node's shutdown.
#[derive(Debug, Default)]
pub(crate) struct ShutdownProgress {
    has_ended: AtomicBool,
    /// Cancelled if the node's runtime shuts down before the node does.
    runtime_ended: Cancel,
    /// Whether the node has shut down gracefully. Locked during the shutdown.
    is_complete: tokio::sync::Mutex<bool>,
    /// Work that services could not finish.
    unfinished: parking_lot::Mutex<Vec<String>>,
}

/// The error message for a node that stopped because its runtime shut down.
const RUNTIME_ENDED: &str = "the tokio runtime in which this node was started has ended; a node needs its \
                        runtime for as long as it is used, and each `#[tokio::test]` has a runtime of its own";

/// A drain that takes longer than this reports what it waits for.
const REPORT_AFTER: Duration = Duration::from_secs(1);
/// Maximum items listed in the report of a slow drain. The rest are counted.
const LISTED_MAX: usize = 5;

/// Time to wait for peers to see the sessions close. Live peers need three round trips. Without this limit, a
/// pending dial to a dead peer would take three seconds.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Minimum time for `stopping` hooks, even if the drain timeout has already expired. Hooks that have not
/// finished in time are dropped.
const STOPPING_HOOKS_MIN: Duration = Duration::from_secs(2);

/// Time for aborted streams to notify their callers at the end of a drain, before the session closes.
const CLOSE_GRACE: Duration = Duration::from_millis(500);

/// Interval at which a draining node checks whether it is idle. Notifications would add overhead to every
/// call that the node serves.
const IDLE_CHECK: Duration = Duration::from_millis(10);
/// Consecutive idle checks required, because peers may have sent calls before they learned of the drain.
const IDLE_CHECKS: u32 = 5;

impl NodeInner {
    pub(crate) fn is_draining(&self) -> bool {
        self.drain().has_begun()
    }

    /// Whether the node has stopped.
    #[inline]
    pub(crate) fn has_ended(&self) -> bool {
        // `end` is the node's `ShutdownProgress`.
        self.end.has_ended.load(Relaxed)
    }

    /// Records unfinished work. Only the first few entries are kept.
    pub(crate) fn note_unfinished(&self, what: String) {
        let mut unfinished = self.end.unfinished.lock();
        if unfinished.len() < LISTED_MAX {
            unfinished.push(what);
        }
    }

    pub(crate) fn unfinished(&self) -> Vec<String> {
        self.end.unfinished.lock().clone()
    }

    /// The minimum time that a drain allows for a service's `stopping` hook.
    pub(crate) fn time_to_stop(&self) -> Duration {
        self.config().drain_timeout.max(STOPPING_HOOKS_MIN)
    }

    /// The failure for calls that start after the node has stopped.
    #[cold]
    pub(crate) fn stopped_failure(&self) -> Failure {
        let why = if self.end.runtime_ended.is_cancelled() { RUNTIME_ENDED } else { "this node has stopped" };
        Failure::not_sent(Reason::Unavailable, why)
    }

    pub(crate) fn shutdown(self: &Arc<Self>) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.shut_down_gracefully().await;
            // Stop the application's tasks (`entrusted`) and the shards last, since the caller may be one of
            // these tasks, or run on a shard.
            self.entrusted().end();
            self.shards().end().await;
        })
    }

    async fn shut_down_gracefully(self: &Arc<Self>) {
        let mut has_shut_down = self.end.is_complete.lock().await;
        if *has_shut_down {
            return;
        }
        let _stopping = self.parts.data_dir.as_ref().and_then(DataDir::mark_stopping);
        tokio::select! {
            biased;
            // The runtime has shut down, so nothing can finish.
            () = self.end.runtime_ended.cancelled() => {}
            () = self.leave_mesh() => {}
        }
        self.close_sockets();
        *has_shut_down = true;
    }

    /// Drains the node, leaves the mesh, and closes all sessions.
    async fn leave_mesh(&self) {
        self.wait_for_calls().await;
        // `GopherMap`, the gossip component, announces that this node has left.
        self.gopher_map().leave().await;
        self.stop_now();
        self.parts.supervisor.end().await;
        let sockets = self.sockets();
        sockets.close();
        // Ignore the timeout: live peers have seen the close by then.
        let _elapsed = timeout(CLOSE_TIMEOUT, sockets.wait_idle()).await;
    }

    /// Stops the node after its tokio runtime, and all of the node's tasks, have shut down.
    pub(crate) fn stop_with_runtime(&self) {
        if self.has_ended() {
            return;
        }
        self.end.runtime_ended.cancel();
        self.events().emit(MeshEvent::RuntimeEnded { why: RUNTIME_ENDED.to_owned() });
        self.stop_now();
        self.close_sockets();
        self.entrusted().end();
    }

    /// Begins the drain, and waits for the calls that this node serves, their streams, and the one-way sends
    /// that this node has made.
    async fn wait_for_calls(&self) {
        self.events().emit(MeshEvent::Stopping {});
        self.drain().begin();
        // Ignore the error, which means that the node has already left the mesh.
        let _left = self.gopher_map().announce(|own| own.state = NodeState::Draining);
        let links = self.links();
        for link in &links {
            control::send(&link.control, ControlKind::GoAway(true));
        }
        let endpoints = self.endpoints_with_callbacks();
        let started = Instant::now();
        let end = started + self.config().drain_timeout;
        let mut is_reported = false;
        let mut idle_checks = 0;
        while idle_checks < IDLE_CHECKS && Instant::now() < end {
            let now = Instant::now();
            // Include unacknowledged one-way sends, because no caller waits for them.
            let is_busy = endpoints.iter().any(|endpoint| endpoint.depth() > 0)
                || self.drain().is_busy(now)
                || self.all_links().iter().any(|link| link.is_sending());
            idle_checks = if is_busy { 0 } else { idle_checks + 1 };
            if is_busy && !is_reported && now - started >= REPORT_AFTER {
                is_reported = true;
                self.report_waiting(&endpoints, end - now);
            }
            sleep(IDLE_CHECK).await;
        }
        self.drain().abort_streams();
        let streams_end = Instant::now() + CLOSE_GRACE;
        while self.drain().has_incoming_calls() && Instant::now() < streams_end {
            sleep(IDLE_CHECK).await;
        }
        // Services save their state now: after the last call, and before the node leaves.
        let hooks = run_stopping_hooks(&endpoints);
        let _late = timeout_at(end.max(Instant::now() + STOPPING_HOOKS_MIN), hooks).await;
        for endpoint in endpoints {
            endpoint.close(&format!("{} has stopped", self.name()));
        }
        // Wait briefly, because the last replies may still be in the outboxes.
        sleep(IDLE_CHECK).await;
    }

    /// Reports what a slow drain waits for.
    #[cold]
    fn report_waiting(&self, endpoints: &[Arc<Endpoint>], remaining: Duration) {
        let calls = endpoints.iter().map(|endpoint| (endpoint.depth(), endpoint.name()));
        let calls = calls.filter(|(depth, _)| *depth > 0);
        let mut what = self.drain().streams();
        what.extend(calls.map(|(depth, service)| format!("{} of {service}", count(depth, "call"))));
        if self.drain().waits_for_work() {
            what.push("the program's own work".to_owned());
        }
        if what.is_empty() {
            what.push("its own one-way sends".to_owned());
        }
        let more = what.len().saturating_sub(LISTED_MAX);
        what.truncate(LISTED_MAX);
        if more > 0 {
            what.push(format!("{more} more"));
        }
        let up_to_s = millis(remaining).div_ceil(1000);
        self.events().emit(MeshEvent::Waiting { what: events::why(what.join(", ")), up_to_s });
    }

    /// Releases the sockets, and the sessions that hold them. This is done explicitly, because clients and
    /// handles of the node may outlive its shutdown.
    pub(crate) fn close_sockets(&self) {
        self.peers.close_waiting_sessions();
        let sockets = std::mem::take(&mut *self.sockets.lock());
        sockets.protocols.close();
    }

    /// Stops the node immediately, without waiting for anything.
    pub(crate) fn stop_now(&self) {
        self.end.has_ended.store(true, Relaxed);
        for listener in self.sockets().listeners {
            listener.close();
        }
        for link in self.all_links() {
            link.close(CloseCode::SHUTDOWN, "the node is stopping");
        }
        for endpoint in self.endpoints_with_callbacks() {
            endpoint.end(&format!("{} has stopped", self.name()));
        }
        if let Some(data_dir) = &self.parts.data_dir {
            data_dir.release();
        }
        // Break the reference cycle between the node and its services.
        self.services.clear();
        self.callbacks.clear();
        self.routes().clear();
        // `renew` cancels the node's current background tasks, but lets tasks that are added later run.
        self.tasks().renew();
        self.services_changed();
        self.parts.supervisor.end_without_waiting();
        self.gopher_map().abort();
        self.events().end();
    }

    /// Lists the calls and sends in flight on this node, for tests.
    #[cfg(feature = "testing")]
    pub(crate) fn busy(&self) -> Vec<String> {
        let held = self.endpoints_with_callbacks().into_iter().filter_map(|endpoint| {
            let depth = endpoint.depth();
            (depth > 0).then(|| format!("{} on {} holds {depth} calls", endpoint.name(), self.name()))
        });
        let links = self.links().into_iter().filter(|link| link.is_calling());
        let waits = links.map(|link| {
            format!("calls or sends of {} to {} are in flight", self.name(), link.session().peer().name())
        });
        held.chain(waits).collect()
    }
}

/// Runs the `stopping` hooks of all services, and then waits until no entity is active. The wait is needed
/// because an entity's hook may activate entities of a service whose hooks have already run.
async fn run_stopping_hooks(endpoints: &[Arc<Endpoint>]) {
    join_all(endpoints.iter().map(|endpoint| endpoint.finish())).await;
    let has_entities = |endpoint: &Arc<Endpoint>| {
        endpoint
            .entities()
            .is_some_and(|activations| !endpoint.is_closed() && endpoint.depth() + activations.entities() > 0)
    };
    while endpoints.iter().any(has_entities) {
        sleep(IDLE_CHECK).await;
    }
}
