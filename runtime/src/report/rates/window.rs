//! A sliding window over the traffic reports of all nodes.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use crate::{
    call::Failure,
    report::{
        Flow, NodeInfo, Traffic,
        rates::{
            rows::MeshRates,
            sums::{self, FlowDelta, NodeMeasurement},
        },
    },
};

/// Length of the window for rates, in microseconds: long enough for stable numbers, short enough to follow
/// changes.
const WINDOW_US: u64 = 5_000_000;
/// Minimum interval between retained samples, in microseconds, so that a window holds about ten.
const SPACING_US: u64 = 500_000;
/// Minimum time for which a node must have measured before its rates are computed, in microseconds.
const MEASURED_US_MIN: u64 = 100_000;
/// Number of missed queries for which an unresponsive node keeps its rates.
const MISSED_MAX: u32 = 3;

/// A sliding window of traffic reports from all nodes, from which rates are computed.
///
/// [`ControlClient::rates`](crate::diagnostics::ControlClient::rates) adds one report per node. Rates cover
/// the last five seconds, so query about once per second. An unresponsive node keeps its rates for three
/// queries.
#[derive(Debug, Default)]
pub struct Window {
    nodes: BTreeMap<String, Samples>,
}

/// The responses of all nodes to one query.
#[derive(Clone, Debug, Default)]
pub(crate) struct Answers {
    /// The node that was queried.
    pub(crate) asked: String,
    /// The nodes of the mesh, as the queried node sees them.
    pub(crate) nodes: Vec<NodeInfo>,
    pub(crate) traffic: BTreeMap<String, Result<Traffic, Failure>>,
}

/// The responses of one node, newest last.
#[derive(Debug, Default)]
struct Samples {
    answers: VecDeque<Traffic>,
    /// The number of consecutive queries without a response.
    missed: u32,
}

// === impl Window ===

impl Window {
    /// Creates an empty window.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the responses to one query, and returns the rates.
    pub(crate) fn add(&mut self, answers: Answers) -> MeshRates {
        let Answers { asked, nodes: known, traffic } = answers;
        self.nodes.retain(|name, _| traffic.contains_key(name));
        let (mut responded, mut silent) = (BTreeSet::new(), BTreeMap::new());
        for (name, answer) in traffic {
            match answer {
                Ok(traffic) => {
                    self.nodes.entry(name.clone()).or_default().add(traffic);
                    responded.insert(name);
                }
                Err(_) if self.nodes.get_mut(&name).is_some_and(Samples::record_miss) => {}
                Err(why) => {
                    self.nodes.remove(&name);
                    silent.insert(name, why.detail().to_owned());
                }
            }
        }
        let measured = self
            .nodes
            .iter()
            .filter_map(|(name, samples)| samples.measured(name, responded.contains(name)))
            .collect::<Vec<_>>();
        sums::rates(asked, &known, &measured, &silent)
    }
}

// === impl Samples ===

impl Samples {
    fn add(&mut self, traffic: Traffic) {
        self.missed = 0;
        let has_restarted = self.answers.back().is_some_and(|newest| newest.since_us != traffic.since_us);
        if has_restarted {
            self.answers.clear();
        }
        let clock_us = traffic.clock_us;
        // Ignore a stale response: responses to concurrent queries may arrive out of order.
        if self.answers.back().is_some_and(|newest| newest.clock_us >= clock_us) {
            return;
        }
        let mut newest = self.answers.iter().rev().map(|answer| answer.clock_us);
        if let (Some(newest), Some(second)) = (newest.next(), newest.next())
            && newest - second < SPACING_US
        {
            self.answers.pop_back();
        }
        self.answers.push_back(traffic);
        while self.answers.len() > 2 && self.answers[1].clock_us <= clock_us.saturating_sub(WINDOW_US) {
            self.answers.pop_front();
        }
    }

    /// Records a missed response. Returns whether the earlier responses are still usable.
    const fn record_miss(&mut self) -> bool {
        self.missed += 1;
        self.missed <= MISSED_MAX
    }

    fn measured<'a>(&'a self, node: &'a str, has_answered: bool) -> Option<NodeMeasurement<'a>> {
        let newest = self.answers.back()?;
        let first = self.answers.front().filter(|_| self.answers.len() > 1);
        let us = newest.clock_us.saturating_sub(first.map_or(newest.since_us, |first| first.clock_us));
        // A single response yields rates only if the node started measuring recently.
        let has_rates = us >= MEASURED_US_MIN && (first.is_some() || us <= WINDOW_US);
        let seconds = if has_rates { us as f64 / 1_000_000.0 } else { 0.0 };
        Some(NodeMeasurement {
            node,
            newest,
            seconds,
            has_answered,
            made: flow_deltas(first.map(|first| &*first.flows), &newest.flows),
            served: flow_deltas(first.map(|first| &*first.served), &newest.served),
        })
    }
}

/// Returns each flow of a response with its increase since an earlier response.
fn flow_deltas<'a>(earlier: Option<&'a [Flow]>, now: &'a [Flow]) -> Vec<FlowDelta<'a>> {
    let key = |flow: &'a Flow| (&*flow.from, &*flow.node, &*flow.service, &*flow.method);
    let earlier: HashMap<_, _> = earlier.unwrap_or_default().iter().map(|flow| (key(flow), flow)).collect();
    now.iter()
        .map(|flow| FlowDelta { flow, increase: flow.since(earlier.get(&key(flow)).copied()) })
        .collect()
}

#[cfg(test)]
mod tests;
