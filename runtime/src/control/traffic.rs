//! Collects the traffic of the node.

use std::{collections::BTreeMap, sync::Arc};

use tokio::time::Instant;

use crate::{
    call::{Failure, Reason},
    node::NodeInner,
    report::{ServiceLoad, SessionLoad, Tap, TapQuery, Traffic},
    service::Endpoint,
    time::duration::{micros, millis},
    wire::link::Link,
};

/// Returns the node's traffic, and starts or extends the measurement.
pub(crate) fn traffic(node: &NodeInner) -> Traffic {
    // The `watch` is the part of the node's telemetry that measures traffic on demand.
    let measured = node.telemetry().watch().map(|watch| {
        watch.extend_measurement(node.tasks());
        watch.read()
    });
    Traffic {
        node: node.name().to_owned(),
        unix_ms: node.clock().now_ms(),
        services: services(node),
        sessions: sessions(node),
        ejections: node.routes().ejections(&node.snapshot()),
        ..measured.unwrap_or_default()
    }
}

/// Returns the node's recent outgoing calls, for `qmesh tap`.
///
/// # Errors
/// The node does not allow the requested tap.
pub(crate) async fn tap(node: &NodeInner, request: &TapQuery) -> Result<Tap, Failure> {
    if request.payload && !node.config().tap_payloads {
        let detail =
            format!("{} shows no arguments: allow it with Config::tap_payloads on that node", node.name());
        return Err(Failure::not_executed(Reason::Refused, detail));
    }
    match node.telemetry().watch() {
        Some(watch) => watch.tap(request, node.tasks()).await,
        None => Ok(Tap::default()),
    }
}

/// Returns the load of each local service.
pub(crate) fn services(node: &NodeInner) -> Vec<ServiceLoad> {
    let now = Instant::now();
    let actors: BTreeMap<_, _> = node.service_actors().collect();
    let load = |endpoint: Arc<Endpoint>| {
        let (depth, oldest) = (endpoint.depth(), endpoint.oldest_wait(now));
        let (runs, queued_call) = match endpoint.blocking_call() {
            Some(blocking) if blocking.runs => (Some(blocking), None),
            blocking => (None, blocking),
        };
        ServiceLoad {
            service: endpoint.name().to_owned(),
            ready: endpoint.is_ready(),
            internal: node.serves_internal(endpoint.name()),
            depth: depth as u64,
            capacity: endpoint.capacity() as u64,
            oldest_ms: millis(oldest),
            running: runs.map(|runs| runs.method.to_owned()),
            running_ms: runs.map_or(0, |runs| millis(now.saturating_duration_since(runs.since))),
            // The `&mut self` method that is blocked until the running `&self` methods finish.
            held_up: queued_call.map(|queued_call| queued_call.method.to_owned()),
            restarts: actors.get(endpoint.name()).map_or(0, |actor| actor.restarts),
        }
    };
    node.endpoints().into_iter().map(load).collect()
}

/// Returns the node's sessions, sorted by peer name.
pub(crate) fn sessions(node: &NodeInner) -> Vec<SessionLoad> {
    let mut sessions: Vec<_> = node.links().iter().map(|link| session(node, link)).collect();
    sessions.sort_by(|one, other| one.peer.cmp(&other.peer));
    sessions
}

fn session(node: &NodeInner, link: &Link) -> SessionLoad {
    let peer = node.known_peer(link.session().peer().id());
    let round_trip = link.session().stats().round_trip;
    SessionLoad {
        peer: link.session().peer().name().to_owned(),
        path: link.path_name().to_owned(),
        blocked: peer.map(|peer| peer.blocked_paths()).unwrap_or_default(),
        round_trip_us: (!round_trip.is_zero()).then(|| micros(round_trip)),
        dialled: link.is_dialled(),
        up_ms: millis(link.age()),
        channels: link.channels() as u64,
    }
}
