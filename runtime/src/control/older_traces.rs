//! Searches the traces of nodes without the protocol feature `search`. Pure.
//!
//! Such a node applies only a filter's service, outcome and shortest duration, and ignores the rest. Its `failed`
//! excludes the errors of services. So the requester fetches more calls than it needs, and filters them itself.

use std::cmp::Reverse;

use crate::{
    call::{Failure, Reason},
    collections::SortErased,
    report::{TraceFilter, TraceInfo},
};

/// Maximum calls that an older node returns for one query.
const PAGE_MAX: u32 = 1024;

/// The search of one older node.
#[derive(Debug)]
pub(super) struct OlderSearch<'a> {
    filter: &'a TraceFilter,
    found: Vec<TraceInfo>,
    /// Whether the node may have matching calls that it has not returned.
    has_more: bool,
}

/// The filters to send to an older node in place of `filter`.
///
/// # Errors
/// The filter needs keys or texts, which such a node does not record.
pub(super) fn requests(filter: &TraceFilter) -> Result<Vec<TraceFilter>, Failure> {
    if filter.key.is_some() || filter.text.is_some() {
        return Err(too_old("to search by key or text"));
    }
    let request = |outcome: Option<&str>, max| TraceFilter {
        service: filter.service.clone(),
        outcome: outcome.map(str::to_owned),
        min_ms: filter.min_ms,
        max,
        ..TraceFilter::default()
    };
    let outcome = filter.outcome.as_deref();
    let is_known = *filter == request(outcome, filter.max) && outcome != Some("mesh_failure");
    let max = if is_known { filter.max.min(PAGE_MAX) } else { PAGE_MAX };
    Ok(match outcome {
        Some("failed") => vec![request(outcome, max), request(Some("service_error"), max)],
        Some("mesh_failure") => vec![request(Some("failed"), max)],
        _ => vec![request(outcome, max)],
    })
}

/// The failure of a query that a node's version cannot answer. `what_for` continues "too old".
pub(super) fn too_old(what_for: &str) -> Failure {
    Failure::not_sent(Reason::Incompatible, format!("its version of qmesh is too old {what_for}"))
}

impl<'a> OlderSearch<'a> {
    pub(super) const fn new(filter: &'a TraceFilter) -> Self {
        Self { filter, found: Vec::new(), has_more: false }
    }

    /// Adds the response to one of the [`requests`], which has the newest call first.
    pub(super) fn add(&mut self, request: &TraceFilter, mut calls: Vec<TraceInfo>) {
        let is_full = calls.len() >= request.max as usize;
        self.has_more |= is_full && calls.last().is_some_and(|oldest| !self.has_ended_too_early(oldest));
        // Behind an older node, a current one gets the same requests, and would list a service's error twice.
        let wants_mesh_failures = request.outcome.as_deref() == Some("failed");
        calls.retain(|call| self.matches(call) && (call.has_failed() || !wants_mesh_failures));
        self.found.append(&mut calls);
    }

    /// The matching calls, newest first.
    ///
    /// # Errors
    /// The node has more calls than it returns, and those that it has returned do not fill the list.
    pub(super) fn finish(mut self) -> Result<Vec<TraceInfo>, Failure> {
        let max = self.filter.max.min(PAGE_MAX) as usize;
        if self.has_more && self.found.len() < max {
            return Err(too_old(
                "to search so many calls: give a service, an outcome or a shortest duration",
            ));
        }
        self.found.sort_erased_by_key(|call| Reverse(call.unix_us));
        self.found.truncate(max);
        Ok(self.found)
    }

    fn matches(&self, call: &TraceInfo) -> bool {
        let filter = self.filter;
        let is_method = |name: &str| {
            name == call.method
                || name.rsplit_once('/') == Some((call.service.as_str(), call.method.as_str()))
        };
        filter.trace.as_deref().is_none_or(|prefix| call.trace.starts_with(prefix))
            && filter.method.as_deref().is_none_or(is_method)
            && filter.max_ms.is_none_or(|max_ms| call.duration_us <= max_ms.saturating_mul(1000))
            && filter.to_unix_us.is_none_or(|to| call.unix_us <= to)
            && !self.has_ended_too_early(call)
    }

    fn has_ended_too_early(&self, call: &TraceInfo) -> bool {
        self.filter.from_unix_us.is_some_and(|from| call.unix_us.saturating_add(call.duration_us) < from)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The call with this number starts at that second, and takes as many milliseconds.
    fn call(number: u64) -> TraceInfo {
        let status = match number % 3 {
            0 => "ok",
            1 => "service_error",
            _ => "refused",
        };
        let call = json!({
            "trace": format!("{number:x<32}"), "unix_us": number * 1_000_000, "duration_us": number * 1000,
            "service": "a.B", "method": format!("m{number}"), "kind": "server", "status": status, "node": "old",
        });
        serde_json::from_value(call).unwrap()
    }

    /// Searches a node that has this many calls, and filters as cc31c7e8 does. Returns the numbers of the calls.
    fn search(calls: u64, filter: Value) -> Result<Vec<u64>, Failure> {
        let filter: TraceFilter = serde_json::from_value(filter).unwrap();
        let mut search = OlderSearch::new(&filter);
        for request in requests(&filter)? {
            let matches = |call: &TraceInfo| match request.outcome.as_deref() {
                Some("failed") => call.has_failed(),
                outcome => outcome.is_none_or(|outcome| outcome == call.status),
            };
            let page = (0..calls).rev().map(call).filter(matches).take(request.max as usize);
            search.add(&request, page.collect());
        }
        Ok(search.finish()?.iter().map(|call| call.unix_us / 1_000_000).collect())
    }

    #[test]
    fn the_requester_applies_what_an_older_node_ignores() {
        for (filter, expected) in [
            (json!({ "max": 2 }), vec![5, 4]),
            (json!({ "outcome": "failed", "max": 3 }), vec![5, 4, 2]),
            (json!({ "outcome": "mesh_failure" }), vec![5, 2]),
            (json!({ "method": "m1", "max": 1 }), vec![1]),
            (json!({ "method": "a.B/m2" }), vec![2]),
            (json!({ "trace": "3x" }), vec![3]),
            (json!({ "max_ms": 1 }), vec![1, 0]),
            (json!({ "from_unix_us": 2_000_500, "to_unix_us": 3_000_000 }), vec![3, 2]),
        ] {
            assert_eq!(search(6, filter.clone()).unwrap(), expected, "{filter}");
        }
    }

    #[test]
    fn a_search_that_may_miss_calls_fails() {
        for filter in [json!({ "key": "ada" }), json!({ "text": "checksum" }), json!({ "method": "m1" })] {
            assert!(search(1100, filter).unwrap_err().detail().contains("too old"));
        }
        assert_eq!(search(1100, json!({ "method": "m999", "max": 1 })).unwrap(), [999]);
        assert_eq!(search(1100, json!({ "from_unix_us": 1_100_000_000 })).unwrap(), [1099]);
    }
}
