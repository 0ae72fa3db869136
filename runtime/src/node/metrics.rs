//! The metrics that are read from a node: its sessions, queues, directory, gossip and counters.

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use qmesh_discovery::Rejection;
use tokio::time::Instant;

use crate::{
    limit::Limiter,
    node::{NodeInner, peers::gossip},
    report::StoreReport,
    service::Endpoint,
    supervisor::ActorInfo,
    telemetry::{
        names,
        observe::{
            Metric,
            MetricKind::{self, Counter, Gauge, Seconds},
            Reading,
        },
    },
    time::{duration::millis, wall_clock::unix_secs},
};

/// A metric, with the function that reads its values from a node.
pub(crate) struct Observed {
    metric: Metric,
    read: fn(&NodeInner) -> Vec<Reading>,
}

pub(crate) const fn observed(
    name: &'static str,
    unit: &'static str,
    kind: MetricKind,
    description: &'static str,
    read: fn(&NodeInner) -> Vec<Reading>,
) -> Observed {
    Observed { metric: Metric { name, unit, kind, description }, read }
}

const OBSERVED: &[Observed] = &[
    observed("qmesh.calls.retries", "{attempt}", Counter, "Retries of calls.", |node| {
        unlabelled(node.counters().read().retries)
    }),
    observed(
        "qmesh.calls.retries.refused",
        "{attempt}",
        Counter,
        "Retries denied by a retry budget.",
        |node| unlabelled(node.counters().read().refused_retries),
    ),
    observed(
        "qmesh.calls.retries.left",
        "{attempt}",
        Gauge,
        "Retries left in the most depleted retry budget of any service.",
        |node| node.routes().retries_left().map_or_else(Vec::new, unlabelled),
    ),
    observed(
        "qmesh.calls.ran_cancelled",
        "{call}",
        Counter,
        "Calls that ran to completion after their caller abandoned them.",
        |node| unlabelled(node.counters().read().ran_cancelled),
    ),
    observed(
        "qmesh.instances.ejected",
        "{instance}",
        Gauge,
        "Instances that this node has ejected.",
        |node| unlabelled(node.routes().ejections(&node.snapshot()).len() as u64),
    ),
    observed("qmesh.limit.reached", "{event}", Counter, "How often a named limit was reached.", |node| {
        let reading = |limiter: &Limiter| {
            Reading::labelled(limiter.times_reached(), "qmesh.limit", limiter.limit().name())
        };
        node.limiters.all().iter().map(reading).collect()
    }),
    observed("qmesh.calls.refused", "{call}", Counter, "Calls that a policy refused.", |node| {
        unlabelled(node.counters().read().refused_calls)
    }),
    observed(
        "qmesh.one_way.ended",
        "{message}",
        Counter,
        "One-way sends to other nodes, by outcome, counted when their channel closes.",
        |node| {
            let one_way = node.counters().read().one_way;
            let outcomes = [
                ("handled", one_way.handled),
                ("refused", one_way.refused),
                ("unknown", one_way.unknown),
                ("lost", one_way.lost),
            ];
            outcomes.map(|(end, count)| Reading::labelled(count, names::END, end)).into()
        },
    ),
    observed("qmesh.sessions", "{session}", Gauge, "Sessions with peers, by transport.", |node| {
        count_by_label(names::PATH, node.links().iter().map(|link| link.path_name().to_owned()))
    }),
    observed(
        "qmesh.sessions.refused",
        "{session}",
        Counter,
        "Incoming sessions that were refused.",
        |node| unlabelled(node.counters().read().refused_sessions),
    ),
    observed(
        "qmesh.sessions.retired",
        "{session}",
        Counter,
        "Sessions that a newer session replaced.",
        |node| unlabelled(node.counters().read().retired_sessions),
    ),
    observed(
        "qmesh.sessions.cut",
        "{session}",
        Counter,
        "Replaced sessions that were forcibly closed.",
        |node| unlabelled(node.counters().read().cut_sessions),
    ),
    observed("qmesh.relay.sessions", "{session}", Gauge, "Sessions that this node is relaying.", |node| {
        unlabelled(node.relay_usage.sessions.lock().len() as u64)
    }),
    observed("qmesh.relay.io", "By", Counter, "Bytes that this node has relayed.", |node| {
        unlabelled(node.relay_usage.bytes.load(Relaxed))
    }),
    observed(
        "qmesh.relay.refused",
        "{session}",
        Counter,
        "Sessions rejected because the relay was at capacity.",
        |node| unlabelled(node.relay_usage.refused.load(Relaxed)),
    ),
    observed("qmesh.channels", "{channel}", Gauge, "Open channels, in both directions.", |node| {
        unlabelled(node.tree().list().iter().filter(|actor| actor.kind == "channel").count() as u64)
    }),
    observed(
        "qmesh.channels.broken",
        "{channel}",
        Counter,
        "Channels that were closed because the peer broke the protocol or did not answer.",
        |node| unlabelled(node.counters().read().broken_channels),
    ),
    observed("qmesh.service.queue.depth", "{call}", Gauge, "Calls queued or running at a service.", |node| {
        per_service(node, |endpoint| endpoint.depth() as u64)
    }),
    observed(
        "qmesh.service.queue.limit",
        "{call}",
        Gauge,
        "Maximum number of calls queued or running at a service.",
        |node| per_service(node, |endpoint| endpoint.capacity() as u64),
    ),
    observed(
        "qmesh.service.queue.oldest",
        "s",
        Seconds,
        "How long the oldest call has waited at a service.",
        |node| per_service(node, |endpoint| millis(endpoint.oldest_wait(Instant::now()))),
    ),
    observed("qmesh.service.ready", "1", Gauge, "Whether a service is ready to accept calls.", |node| {
        // Unlike the endpoints, the actors include the services that have failed permanently.
        let is_ready = |name: &str| node.service(name).is_some() && node.lockout().is_none();
        let reading = |name: String| Reading::labelled(is_ready(&name).into(), names::SERVICE, name);
        node.service_actors().map(|(name, _)| reading(name)).collect()
    }),
    observed("qmesh.service.restarts", "{restart}", Counter, "How often a service was restarted.", |node| {
        let restarts =
            |(name, actor): (String, ActorInfo)| Reading::labelled(actor.restarts, names::SERVICE, name);
        node.service_actors().map(restarts).collect()
    }),
    observed("qmesh.state.active", "{entity}", Gauge, "Active entities of a durable service.", |node| {
        per_store(node, |store| store.active)
    }),
    observed("qmesh.state.commits", "{commit}", Counter, "Group commits of a durable service.", |node| {
        per_store(node, |store| store.commits)
    }),
    observed("qmesh.state.commit.time", "us", Counter, "Total duration of the group commits.", |node| {
        per_store(node, |store| store.commit_us)
    }),
    observed("qmesh.state.writes", "{entity}", Counter, "Entity records that the commits wrote.", |node| {
        per_store(node, |store| store.writes)
    }),
    observed(
        "qmesh.state.fenced",
        "{activation}",
        Counter,
        "Activations that the store has fenced.",
        |node| per_store(node, |store| store.fenced),
    ),
    observed(
        "qmesh.state.repeats",
        "{call}",
        Counter,
        "Calls that got the stored reply of an earlier call.",
        |node| per_store(node, |store| store.repeats),
    ),
    observed("qmesh.state.failures", "{request}", Counter, "Failed requests to the store.", |node| {
        per_store(node, |store| store.failures)
    }),
    observed("qmesh.directory.nodes", "{node}", Gauge, "Nodes that are alive, by state.", |node| {
        let snapshot = node.snapshot();
        count_by_label(
            names::STATE,
            snapshot.nodes().map(|record| format!("{:?}", record.state).to_lowercase()),
        )
    }),
    observed(
        "qmesh.directory.age",
        "s",
        Seconds,
        "Time since this node last saw a sign of life from any other node.",
        |node| {
            // `GopherMap` is the component that gossips the directory.
            let heard = node.gopher_map().stats().heard_ago;
            heard.map_or_else(Vec::new, |ago| unlabelled(millis(ago)))
        },
    ),
    observed("qmesh.directory.services", "{service}", Gauge, "Services that have an endpoint.", |node| {
        unlabelled(node.snapshot().service_names().len() as u64)
    }),
    observed("qmesh.directory.changes", "{change}", Counter, "How often the directory changed.", |node| {
        unlabelled(node.snapshot().version())
    }),
    observed("qmesh.gossip.messages", "{message}", Counter, "Gossip messages, by direction.", |node| {
        let stats = node.gopher_map().stats();
        directions(stats.messages_in, stats.messages_out)
    }),
    observed("qmesh.gossip.io", "By", Counter, "Gossip bytes, by direction.", |node| {
        let stats = node.gopher_map().stats();
        directions(stats.bytes_in, stats.bytes_out)
    }),
    observed("qmesh.gossip.roll_calls", "{roll_call}", Counter, "Mesh-wide liveness checks.", |node| {
        unlabelled(node.gopher_map().stats().roll_calls)
    }),
    observed("qmesh.gossip.rejected", "{rejection}", Counter, "Rejected gossip items, by reason.", |node| {
        let stats = node.gopher_map().stats();
        let rejections =
            |reason| Reading::labelled(stats.rejections(reason), names::ERROR_TYPE, gossip::label(reason));
        Rejection::ALL.map(rejections).into()
    }),
    observed(
        "qmesh.certificate.expiry",
        "s",
        Gauge,
        "When the node's certificate expires, in seconds since 1970.",
        |node| unlabelled(unix_secs(node.current_credentials().expires_at())),
    ),
    observed("qmesh.export.failing", "1", Gauge, "1 while the OTLP export of a signal fails.", |node| {
        let signals = node.telemetry().exporters.iter().flat_map(|exporters| exporters.signals());
        signals
            .map(|state| Reading::labelled(state.failure.is_some().into(), names::SIGNAL, state.signal))
            .collect()
    }),
    observed(
        "qmesh.tasks",
        "{task}",
        Gauge,
        "Live tasks of the tokio runtime that started the node.",
        |node| {
            unlabelled(
                node.runtime_metrics.iter().map(|runtime| runtime.num_alive_tasks() as u64).sum::<u64>(),
            )
        },
    ),
    observed("qmesh.traces.size", "By", Gauge, "Estimated memory of the retained traces.", |node| {
        unlabelled(node.telemetry().recorder().map_or(0, |recorder| recorder.retained_bytes() as u64))
    }),
];

pub(crate) fn unlabelled(count: u64) -> Vec<Reading> {
    vec![Reading::alone(count)]
}

fn count_by_label(key: &'static str, values: impl Iterator<Item = String>) -> Vec<Reading> {
    let mut counts = BTreeMap::new();
    for value in values {
        *counts.entry(value).or_insert(0) += 1;
    }
    counts.into_iter().map(|(value, count)| Reading::labelled(count, key, value)).collect()
}

fn directions(received: u64, sent: u64) -> Vec<Reading> {
    let of = |count, direction| Reading::labelled(count, names::DIRECTION, direction);
    vec![of(received, "receive"), of(sent, "transmit")]
}

pub(crate) fn per_service(node: &NodeInner, read: impl Fn(&Endpoint) -> u64) -> Vec<Reading> {
    let reading =
        |endpoint: Arc<Endpoint>| Reading::labelled(read(&endpoint), names::SERVICE, endpoint.name());
    node.endpoints().into_iter().map(reading).collect()
}

fn per_store(node: &NodeInner, read: fn(&StoreReport) -> u64) -> Vec<Reading> {
    node.stores()
        .into_iter()
        .map(|(name, store)| Reading::labelled(read(&store), names::SERVICE, name))
        .collect()
}

/// Registers the node's metrics with the application's OpenTelemetry meter. They report values for as long as
/// the node runs. `more` has those of higher layers.
pub(crate) fn observe(node: &Arc<NodeInner>, more: &'static [Observed]) {
    let Some(meter) = node.telemetry().meter() else { return };
    meter.observe_totals();
    for Observed { metric, read } in OBSERVED.iter().chain(more) {
        observe_one(node, metric, Box::new(*read));
    }
}

type ReadMetric = Box<dyn Fn(&NodeInner) -> Vec<Reading> + Send + Sync>;

/// Registers one metric. A panic of `read` costs only its readings. In OpenTelemetry's SDK, it would end the reader's
/// thread, and poison the lock of all metrics.
pub(crate) fn observe_one(node: &Arc<NodeInner>, metric: &Metric, read: ReadMetric) {
    let Some(meter) = node.telemetry().meter() else { return };
    let node = Arc::downgrade(node);
    meter.observe(metric, move || {
        let Some(node) = node.upgrade().filter(|node| !node.has_ended()) else { return Vec::new() };
        catch_unwind(AssertUnwindSafe(|| read(&node))).unwrap_or_else(|payload| {
            node.tree().group("metrics").report_panic(&*payload);
            Vec::new()
        })
    });
}
