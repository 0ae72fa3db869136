//! Exports the counters of a gateway as metrics.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use qmesh::{
    Code,
    metrics::{Metric, MetricKind, Reading},
};

use crate::dispatch::{
    counters::{Counters, Usage},
    shared::Shared,
};

/// Exports the metrics of a gateway with those of its node.
pub(crate) fn export(shared: &Arc<Shared>) {
    use MetricKind::{Counter, Gauge};
    let observe = |name, kind, unit, description, read: fn(&Shared) -> Vec<Reading>| {
        let gateway = Arc::downgrade(shared);
        let read = move || gateway.upgrade().map(|shared| read(&shared)).unwrap_or_default();
        shared.node.observe(&Metric { name, unit, kind, description }, read);
    };
    observe("qmesh.gateway.connections", Gauge, "{connection}", "Open HTTP connections.", |shared| {
        reading(&shared.counters.connections)
    });
    observe(
        "qmesh.gateway.connections.broken",
        Counter,
        "{connection}",
        "Connections that failed.",
        |shared| vec![Reading::alone(shared.counters.broken_connections.load(Relaxed))],
    );
    observe("qmesh.gateway.websockets", Gauge, "{connection}", "Open WebSockets.", |shared| {
        reading(&shared.counters.websockets)
    });
    observe("qmesh.gateway.qtalk.sessions", Gauge, "{session}", "Sessions of qtalk peers.", |shared| {
        reading(&shared.counters.qtalk_sessions)
    });
    observe("qmesh.gateway.qtalk.callbacks", Gauge, "{callback}", "Callbacks of qtalk peers.", |shared| {
        reading(&shared.counters.qtalk_callbacks)
    });
    observe(
        "qmesh.gateway.gopherpipe.connections",
        Gauge,
        "{connection}",
        "Open GopherPipe connections.",
        |shared| reading(&shared.counters.gopherpipe_connections),
    );
    observe(
        "qmesh.gateway.requests.refused",
        Counter,
        "{request}",
        "Unauthenticated or cross-site requests.",
        |shared| vec![Reading::alone(shared.counters.refused_requests.load(Relaxed))],
    );
    observe("qmesh.gateway.calls.active", Gauge, "{call}", "Unary calls in flight.", |shared| {
        reading(&shared.counters.calls)
    });
    observe("qmesh.gateway.streams", Gauge, "{call}", "Streaming calls in flight.", |shared| {
        reading(&shared.counters.streams)
    });
    observe(
        "qmesh.gateway.calls.ended",
        Counter,
        "{call}",
        "Calls that have ended, by their code.",
        |shared| ended_calls(&shared.counters),
    );
    observe(
        "qmesh.gateway.sessions.held",
        Gauge,
        "By",
        "Bytes counted against the session memory limit.",
        |shared| vec![Reading::alone(shared.memory.sessions.used() as u64)],
    );
    observe(
        "qmesh.gateway.services",
        Gauge,
        "{service}",
        "Services whose contract the gateway has.",
        |shared| vec![Reading::alone(shared.catalog.snapshot().iter().count() as u64)],
    );
}

fn ended_calls(counters: &Counters) -> Vec<Reading> {
    let counts = (0..).zip(&counters.ended_calls).map(|(number, count)| (number, count.load(Relaxed)));
    let reading = |(number, count)| {
        let code = Code::from_number(number).map_or("OK", |code| code.name());
        Reading::labelled(count, "rpc.response.status_code", code).and("rpc.status_code", code)
    };
    counts.filter(|(number, count)| *number == 0 || *count > 0).map(reading).collect()
}

/// Returns the current usage as a single reading without labels.
fn reading(usage: &Usage) -> Vec<Reading> {
    vec![Reading::alone(usage.current() as u64)]
}
