//! Aggregates the nodes' measurements by service, node and caller.

use std::collections::{BTreeMap, BTreeSet};

use crate::report::{
    Flow, Latency, NodeInfo, Traffic, deadlocks,
    rates::rows::{
        CallerRow, Calls, EdgeRow, EndpointRow, FlowRow, MeshRates, MethodRow, NodeRow, PairRow, ServiceRow,
    },
};

/// A node's measurements within the window.
pub(super) struct NodeMeasurement<'a> {
    pub(super) node: &'a str,
    pub(super) newest: &'a Traffic,
    /// The length of the measurement. 0 if the node has not measured for long enough.
    pub(super) seconds: f64,
    /// Whether `newest` is the response to the latest query.
    pub(super) has_answered: bool,
    /// The calls that the node made.
    pub(super) made: Vec<FlowDelta<'a>>,
    /// The calls that the node's services served.
    pub(super) served: Vec<FlowDelta<'a>>,
}

/// A flow (the calls to one method between two nodes), and the increase of its counts within the window.
pub(super) struct FlowDelta<'a> {
    pub(super) flow: &'a Flow,
    pub(super) increase: Flow,
}

/// The sum of several flows.
#[derive(Debug, Default)]
struct Sum {
    rate: f64,
    failed: BTreeMap<String, f64>,
    latency: Vec<(u16, u64)>,
    in_flight: u64,
}

/// The same calls from the service's and the callers' point of view.
#[derive(Debug, Default)]
struct BothSides {
    served: Sum,
    called: Sum,
}

/// Computes the rates of a mesh.
///
/// `asked` is the name of the queried node, and `known` lists the nodes in its directory. `silent` lists the
/// nodes that did not respond, with the reasons.
pub(super) fn rates(
    asked: String,
    known: &[NodeInfo],
    measured: &[NodeMeasurement<'_>],
    silent: &BTreeMap<String, String>,
) -> MeshRates {
    let mut all = BothSides::default();
    for node in measured {
        node.served.iter().for_each(|delta| all.served.add(delta, node.seconds));
        node.made.iter().for_each(|delta| all.called.add(delta, node.seconds));
    }
    let served = all.served.calls();
    // Search only the latest responses for deadlocks, because an older response may list calls that have
    // since finished.
    let current = measured.iter().filter(|node| node.has_answered).map(|node| node.newest);
    MeshRates {
        asked,
        seconds: measured.iter().map(|node| node.seconds).fold(0.0, f64::max),
        rate: served.rate,
        errors: served.errors,
        calls: all.called.calls(),
        services: services(measured),
        nodes: nodes(known, measured, silent),
        edges: edges(measured),
        pairs: pairs(measured),
        deadlocks: deadlocks(current),
    }
}

fn services(measured: &[NodeMeasurement<'_>]) -> Vec<ServiceRow> {
    let mut rows: BTreeMap<&str, ServiceRow> = BTreeMap::new();
    let mut services: BTreeMap<&str, BothSides> = BTreeMap::new();
    let mut methods: BTreeMap<(&str, &str), BothSides> = BTreeMap::new();
    let mut callers: BTreeMap<(&str, &str, &str), Sum> = BTreeMap::new();
    let mut ejections: BTreeMap<(&str, &str), Vec<String>> = BTreeMap::new();
    for NodeMeasurement { node, newest, .. } in measured {
        for ejection in &newest.ejections {
            ejections.entry((&ejection.service, &ejection.node)).or_default().push((*node).to_owned());
        }
    }
    for NodeMeasurement { node, newest, seconds, made, served, .. } in measured {
        for load in &newest.services {
            let row = rows.entry(&load.service).or_default();
            row.depth += load.depth;
            row.oldest_ms = row.oldest_ms.max(load.oldest_ms);
            row.restarts += load.restarts;
            let ejected_by = ejections.remove(&(load.service.as_str(), *node)).unwrap_or_default();
            row.endpoints.push(EndpointRow { node: (*node).to_owned(), load: load.clone(), ejected_by });
        }
        for delta in served {
            let flow = delta.flow;
            services.entry(&flow.service).or_default().served.add(delta, *seconds);
            methods.entry((&flow.service, &flow.method)).or_default().served.add(delta, *seconds);
        }
        for delta in made {
            let flow = delta.flow;
            services.entry(&flow.service).or_default().called.add(delta, *seconds);
            methods.entry((&flow.service, &flow.method)).or_default().called.add(delta, *seconds);
            callers.entry((&flow.service, &flow.from, node)).or_default().add(delta, *seconds);
        }
    }
    for (service, BothSides { served, called }) in services {
        // A service that has callers and no endpoint gets a row here.
        let row = rows.entry(service).or_default();
        (row.served, row.called) = (served.calls(), called.calls());
    }
    for ((service, method), BothSides { served, called }) in methods {
        let method = method.to_owned();
        let row = MethodRow { method, served: served.calls(), called: called.calls() };
        rows.entry(service).or_default().methods.push(row);
    }
    for ((service, from, node), sum) in callers {
        let row = CallerRow { from: from.to_owned(), node: node.to_owned(), calls: sum.calls() };
        rows.entry(service).or_default().callers.push(row);
    }
    rows.into_iter().map(|(service, row)| ServiceRow { service: service.to_owned(), ..row }).collect()
}

/// Builds a row for each node that is in the directory, has responded, or has failed to respond.
fn nodes(
    known: &[NodeInfo],
    measured: &[NodeMeasurement<'_>],
    silent: &BTreeMap<String, String>,
) -> Vec<NodeRow> {
    let known: BTreeMap<_, _> = known.iter().map(|node| (&*node.name, node)).collect();
    let measured: BTreeMap<_, _> = measured.iter().map(|node| (node.node, node)).collect();
    let names: BTreeSet<_> =
        known.keys().chain(measured.keys()).copied().chain(silent.keys().map(String::as_str)).collect();
    let row = |name: &str| NodeRow {
        node: name.to_owned(),
        state: known.get(name).map(|node| node.state.clone()).unwrap_or_default(),
        silent: silent.get(name).cloned(),
        ..measured.get(name).map_or_else(NodeRow::default, |measured| node(measured))
    };
    names.into_iter().map(row).collect()
}

fn node(measured: &NodeMeasurement<'_>) -> NodeRow {
    let NodeMeasurement { newest, seconds, made, served, .. } = measured;
    let sum = |flows: &[FlowDelta<'_>]| {
        let mut sum = Sum::default();
        flows.iter().for_each(|delta| sum.add(delta, *seconds));
        sum.calls()
    };
    let row = |delta: &FlowDelta<'_>| FlowRow {
        from: delta.flow.from.clone(),
        node: delta.flow.node.clone(),
        service: delta.flow.service.clone(),
        method: delta.flow.method.clone(),
        calls: sum(std::slice::from_ref(delta)),
    };
    let handled = sum(served);
    NodeRow {
        seconds: *seconds,
        serves: handled.rate,
        makes: sum(made).rate,
        services: newest.services.len() as u64,
        round_trip_us: newest.sessions.iter().filter_map(|session| session.round_trip_us).max(),
        sessions: newest.sessions.clone(),
        served: handled,
        served_flows: served.iter().map(row).collect(),
        made_flows: made.iter().map(row).collect(),
        waiting: newest.waiting.clone(),
        ..NodeRow::default()
    }
}

fn edges(measured: &[NodeMeasurement<'_>]) -> Vec<EdgeRow> {
    let mut sums: BTreeMap<(&str, &str, &str, &str), Sum> = BTreeMap::new();
    for NodeMeasurement { node, seconds, made, .. } in measured {
        for delta in made {
            let flow = delta.flow;
            let key = (&*flow.from, *node, &*flow.service, &*flow.node);
            sums.entry(key).or_default().add(delta, *seconds);
        }
    }
    let rows = sums.into_iter().map(|((from, from_node, service, node), sum)| EdgeRow {
        from: from.to_owned(),
        from_node: from_node.to_owned(),
        service: service.to_owned(),
        node: node.to_owned(),
        calls: sum.calls(),
    });
    rows.collect()
}

fn pairs(measured: &[NodeMeasurement<'_>]) -> Vec<PairRow> {
    let mut sums: BTreeMap<(&str, &str), Sum> = BTreeMap::new();
    for NodeMeasurement { node, seconds, made, .. } in measured {
        for delta in made {
            sums.entry((node, &delta.flow.node)).or_default().add(delta, *seconds);
        }
    }
    let rows = sums.into_iter().map(|((from_node, node), sum)| PairRow {
        from_node: from_node.to_owned(),
        node: node.to_owned(),
        calls: sum.calls(),
    });
    rows.collect()
}

// === impl Sum ===

impl Sum {
    fn add(&mut self, FlowDelta { increase, .. }: &FlowDelta<'_>, seconds: f64) {
        self.in_flight += increase.in_flight;
        if seconds == 0.0 {
            return;
        }
        self.rate += increase.calls as f64 / seconds;
        for (status, count) in &increase.failed {
            *self.failed.entry(status.clone()).or_default() += *count as f64 / seconds;
        }
        Latency::add(&mut self.latency, &increase.latency);
    }

    fn calls(self) -> Calls {
        let failures: f64 = self.failed.values().sum();
        Calls {
            rate: self.rate,
            errors: if failures > 0.0 { failures / self.rate } else { 0.0 },
            p50_us: Latency::quantile_us(&self.latency, 0.5),
            p99_us: Latency::quantile_us(&self.latency, 0.99),
            in_flight: self.in_flight,
            failed: self.failed,
        }
    }
}
