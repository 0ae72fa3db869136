//! Counts the calls of a route for the node's history.

use std::sync::Arc;

use tokio::time::Instant;

use crate::{
    client::Route,
    node::NodeInner,
    report::history::Side,
    telemetry::{
        MethodName,
        history::{Sample, Series},
        names::OTHER,
    },
};

/// A method of a contract. A reference can carry any service name, so its calls count under the contract's name.
#[derive(Clone, Copy)]
pub(super) struct TypedMethod {
    pub(super) contract: &'static str,
    pub(super) number: usize,
}

/// How a call by name has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Value,
    /// The handler returned an error or panicked, so the method exists.
    HandlerFailure,
    Failure,
}

impl Route {
    /// Starts to measure a typed call that `MethodHistories::skips` has not skipped.
    #[cold]
    pub(super) fn sample(&self, node: &NodeInner, method: TypedMethod) -> Option<Sample> {
        let series = self.history.for_sample(method.number, &|| self.find_series(node, method))?;
        Some(series.sample(Instant::now()))
    }

    /// Counts a typed call that returned no value. One-way sends are otherwise only counted by their service.
    #[cold]
    pub(super) fn count_failure(&self, node: &NodeInner, method: TypedMethod, is_one_way: bool) {
        if let Some(series) = self.history.get_or_find(method.number, &|| self.find_series(node, method)) {
            series.add_calls(is_one_way.into());
            series.add_failure();
        }
    }

    fn find_series(&self, node: &NodeInner, TypedMethod { contract, number }: TypedMethod) -> Arc<Series> {
        let service = if self.spec.target.is_some() { contract } else { &self.spec.service };
        let method = self.spec.methods.get(number).map_or(OTHER, |method| &method.name);
        node.history().series(Side::Called, MethodName { service, method })
    }

    /// Counts a call by name that has ended. External callers can send any name, so a method gets a series of its
    /// own only once its service has answered it.
    pub(super) fn count_by_name(
        &self,
        node: &NodeInner,
        name: MethodName<'_>,
        since: Instant,
        ending: Ending,
    ) {
        let unanswered;
        let series = if ending == Ending::Failure && self.history.get(0).is_none() {
            unanswered = series_without_answer(node, name);
            Some(&unanswered)
        } else {
            self.history.get_or_find(0, &|| node.history().series(Side::Called, name))
        };
        let Some(series) = series else { return };
        if !series.skips() {
            drop(series.sample(since));
        }
        if ending != Ending::Value {
            series.add_failure();
        }
    }
}

fn series_without_answer(node: &NodeInner, name: MethodName<'_>) -> Arc<Series> {
    node.history().known_series(Side::Called, name).unwrap_or_else(|| {
        let service = if node.snapshot().endpoints(name.service).is_empty() { OTHER } else { name.service };
        node.history().series(Side::Called, MethodName { service, method: OTHER })
    })
}
