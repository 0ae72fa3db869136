//! Counts runs and attempts by workflow.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use qmesh::{
    NodeRef,
    metrics::{Metric, MetricKind, Reading},
};

use crate::contract::RunStatus;

/// The counters of one workflow on one node.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) started: AtomicU64,
    /// By status.
    pub(crate) ended: [AtomicU64; RunStatus::ALL.len()],
    /// Those that have succeeded, and those that have failed.
    pub(crate) attempts: [AtomicU64; 2],
    /// Of the whole store.
    pub(crate) blocked: AtomicU64,
}

/// The counters of a node, by workflow.
#[derive(Clone, Default)]
struct Metrics(Arc<Mutex<BTreeMap<String, Arc<Counters>>>>);

impl Counters {
    pub(crate) fn of(node: &NodeRef, workflow: &str) -> Arc<Self> {
        Arc::clone(node.extension(|| Metrics::new(node)).0.lock().entry(workflow.to_owned()).or_default())
    }
}

impl Metrics {
    fn new(node: &NodeRef) -> Self {
        let metrics = Self::default();
        let observe = |metric, read: fn(&Counters) -> Vec<Reading>| {
            let Self(all) = metrics.clone();
            node.observe(&metric, move || {
                let of = |(name, it): (&String, &Arc<Counters>)| {
                    Vec::from_iter(read(it).into_iter().map(|it| it.and("qmesh.service", name)))
                };
                all.lock().iter().flat_map(of).collect()
            });
        };
        let runs = |name, description| Metric { name, unit: "{run}", kind: MetricKind::Counter, description };
        observe(runs("qmesh.workflow.runs.started", "Runs that this node has started."), |it| {
            vec![Reading::alone(it.started.load(Relaxed))]
        });
        observe(runs("qmesh.workflow.runs.ended", "Runs that have ended on this node, by status."), |it| {
            let ends = RunStatus::ALL.iter().zip(&it.ended).filter(|(status, _)| status.has_ended());
            ends.map(|(status, it)| Reading::labelled(it.load(Relaxed), "qmesh.status", status.to_string()))
                .collect()
        });
        let blocked = runs("qmesh.workflow.runs.blocked", "Blocked runs in the store, up to 1000.");
        observe(Metric { kind: MetricKind::Gauge, ..blocked }, |it| {
            vec![Reading::alone(it.blocked.load(Relaxed))]
        });
        let attempts = runs("qmesh.workflow.attempts", "Attempts of steps, calls and compensations.");
        observe(Metric { unit: "{attempt}", ..attempts }, |it| {
            let results = ["ok", "failed"].into_iter().zip(&it.attempts);
            results.map(|(result, it)| Reading::labelled(it.load(Relaxed), "qmesh.status", result)).collect()
        });
        metrics
    }
}
