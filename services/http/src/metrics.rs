//! Counts requests by service, method, route and status.

use std::{collections::BTreeMap, sync::Arc};

use http::StatusCode;
use parking_lot::Mutex;
use qmesh::{
    NodeRef,
    metrics::{Metric, MetricKind, Reading},
};

/// The counters of a node.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    pub(crate) client: Arc<Counters>,
    pub(crate) server: Arc<Counters>,
}

/// Counts by service.
#[derive(Debug, Default)]
pub(crate) struct Counters(Mutex<BTreeMap<String, ByMethodAndStatus>>);

/// A method is a verb, or a verb and a route.
type ByMethodAndStatus = BTreeMap<(Arc<str>, StatusCode), u64>;

impl Metrics {
    pub(crate) fn of(node: &NodeRef) -> Arc<Self> {
        node.extension(|| {
            let metrics = Self::default();
            for (counters, name, description) in [
                (
                    &metrics.client,
                    "qmesh.http.client.requests",
                    "Requests to HTTP services, by their final status.",
                ),
                (
                    &metrics.server,
                    "qmesh.http.server.requests",
                    "Requests that this node's HTTP services have served.",
                ),
            ] {
                let counters = Arc::clone(counters);
                let metric = Metric { name, unit: "{request}", kind: MetricKind::Counter, description };
                node.observe(&metric, move || counters.readings());
            }
            metrics
        })
    }
}

impl Counters {
    /// Counts a request. A service gets its label only once it `exists`, because clients can make up names.
    pub(crate) fn count(
        &self,
        service: &str,
        method: &Arc<str>,
        status: StatusCode,
        exists: impl FnOnce() -> bool,
    ) {
        let mut services = self.0.lock();
        let counts = match services.get_mut(service) {
            Some(counts) => counts,
            None => services.entry(if exists() { service } else { "_OTHER" }.to_owned()).or_default(),
        };
        *counts.entry((Arc::clone(method), status)).or_default() += 1;
    }

    fn readings(&self) -> Vec<Reading> {
        let mut readings = Vec::new();
        for (service, counts) in &*self.0.lock() {
            readings.extend(counts.iter().map(|((method, status), count)| {
                let (verb, route) =
                    method.split_once(':').map_or((&**method, None), |(it, route)| (it, Some(route)));
                let reading = Reading::labelled(*count, "qmesh.service", service)
                    .and("http.request.method", verb.replace("other", "_other").to_uppercase())
                    .and("http.response.status_code", status.as_str());
                route.into_iter().fold(reading, |reading, route| reading.and("qmesh.route", route))
            }));
        }
        readings
    }
}
