//! Reports of the traces that a node retains.

use std::{cmp::Reverse, collections::BTreeMap};

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Stands for a text that the reader may not see.
pub(crate) const WITHHELD: &str = "withheld, since the service may refuse some callers; see `--trace-causes`";

/// A retained call: the first call of its trace on the reporting node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TraceInfo {
    /// The id of its trace: 32 hexadecimal digits.
    pub trace: String,
    /// The start, as Unix time in microseconds by the reporting node's clock.
    pub unix_us: u64,
    /// The duration, in microseconds.
    pub duration_us: u64,
    /// The service that was called.
    pub service: String,
    /// The method that is called.
    pub method: String,
    /// `client` or `producer` if the node made the call or send, `server` or `consumer` if the node
    /// served it.
    pub kind: String,
    /// `ok`, `service_error`, or the reason of the failure.
    pub status: String,
    /// The outcome, if the call failed: `not_sent`, `not_executed` or `unknown`.
    #[serde(default)]
    pub outcome: Option<String>,
    /// The explanation of the failure, or the text of the service's error.
    #[serde(default)]
    pub detail: String,
    /// The code of the service's error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// The key of the call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The node that reports the call.
    pub node: String,
    /// The node at the other end, if known.
    #[serde(default)]
    pub peer: Option<String>,
}

/// One row of a trace list, merged from the reports of all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct TraceRow {
    /// The call as reported by the calling node or, if that node did not retain it, by a serving node.
    #[serde(flatten)]
    pub call: TraceInfo,
    /// All participating nodes that the reports mention.
    pub nodes: Vec<String>,
    /// The other reports of the same trace.
    #[serde(skip)]
    pub others: Vec<TraceInfo>,
}

/// A span that a node has retained.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SpanInfo {
    /// The id of its trace: 32 hexadecimal digits.
    pub trace: String,
    /// The span id: 16 hexadecimal digits.
    pub span: String,
    /// The parent span, which may be on another node. `None` for a root span.
    pub parent: Option<String>,
    /// The node that retained the span.
    pub node: String,
    /// The name of the method that is called, the literal `queue` or `handler`, the name of a program's own
    /// span, or the message of an event.
    pub name: String,
    /// `client`, `server`, `producer`, `consumer`, `internal`, or `event` for a log event.
    pub kind: String,
    /// The start, as Unix time in microseconds by the reporting node's clock.
    pub unix_us: u64,
    /// The duration, in microseconds.
    pub duration_us: u64,
    /// The call's status: `ok`, `service_error`, or the failure reason. Empty if the span does not represent
    /// a call.
    pub status: String,
    /// The explanation of the failure, or the text of the service's error.
    #[serde(default)]
    pub detail: String,
    /// Further attributes.
    #[serde(default)]
    pub attributes: BTreeMap<String, Value>,
}

/// A filter for listing traces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default = "TraceFilter::default")]
#[non_exhaustive]
pub struct TraceFilter {
    /// Only calls of this service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// Only calls with this result: `ok`, `failed` for any other, `service_error`, `mesh_failure` for
    /// the rest, or the reason of such a failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<String>,
    /// Only calls that took at least this long, in milliseconds.
    pub min_ms: u64,
    /// Only calls that took at most this long, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_ms: Option<u64>,
    /// Only traces whose id starts with this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trace: Option<String>,
    /// Only traces with a call of this method on the node, given as `METHOD` or `SERVICE/METHOD`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub method: Option<String>,
    /// Only traces with a call of this key on the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Only traces with an error or a log event on the node that contains this, in any case.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// Only calls that ended at or after this Unix time, in microseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from_unix_us: Option<u64>,
    /// Only calls that started at or before this Unix time, in microseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to_unix_us: Option<u64>,
    /// The maximum number of calls per node. A node returns at most 1024.
    pub max: u32,
}

/// Latency above which a call is listed as slow.
const SLOW_MS: u64 = 100;

// === impl TraceInfo, TraceRow ===

impl TraceInfo {
    /// Whether the node that reports the call also made it.
    #[must_use]
    pub fn is_from_caller(&self) -> bool {
        matches!(&*self.kind, "client" | "producer")
    }

    /// Whether the call has returned a value. All tools count any other call as failed.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.status == "ok"
    }

    /// The code and the text of the failure, joined. Empty if neither is known.
    #[must_use]
    pub fn cause(&self) -> String {
        super::outline::cause(self.code.as_deref(), &self.detail)
    }

    /// Whether the mesh has failed the call, which excludes the service's own errors.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        !matches!(&*self.status, "ok" | "service_error")
    }
}

impl TraceRow {
    /// Merges the nodes' reports into one row per trace, newest first.
    #[must_use]
    pub fn merge(reports: impl IntoIterator<Item = TraceInfo>) -> Vec<Self> {
        let mut traces: BTreeMap<String, Vec<TraceInfo>> = BTreeMap::new();
        for report in reports {
            let known = traces.entry(report.trace.clone()).or_default();
            // Skip duplicates: a call that is both failed and slow is returned by two queries.
            if !known.contains(&report) {
                known.push(report);
            }
        }
        let mut rows: Vec<_> = traces.into_values().filter_map(Self::of).collect();
        rows.sort_by_key(|row| Reverse(row.call.unix_us));
        rows
    }

    /// Builds the row of one trace from its reports.
    fn of(mut reports: Vec<TraceInfo>) -> Option<Self> {
        // A program can make several calls in one trace. Prefer the caller's report, then a failed call, then
        // the slowest.
        reports.sort_by_key(|call| {
            (!call.is_from_caller(), call.is_ok(), !call.has_failed(), Reverse(call.duration_us))
        });
        let mut nodes: Vec<String> = Vec::new();
        for name in reports.iter().flat_map(|call| [Some(&call.node), call.peer.as_ref()]).flatten() {
            if !nodes.contains(name) {
                nodes.push(name.clone());
            }
        }
        let mut reports = reports.into_iter();
        let (mut call, others) = (reports.next()?, Vec::from_iter(reports));
        // Only the serving node knows the text of its error, and whether the reader may see the key.
        for server in &others {
            if server.is_from_caller() || (&server.service, &server.method) != (&call.service, &call.method) {
                continue;
            }
            call.key = call.key.or_else(|| server.key.clone());
            if server.status == call.status
                && (call.detail.is_empty() || (call.detail == WITHHELD && !server.detail.is_empty()))
            {
                call.detail.clone_from(&server.detail);
                call.code = server.code.clone().or(call.code);
            }
        }
        call.key = call.key.or_else(|| others.iter().find_map(|other| other.key.clone()));
        Some(Self { call, nodes, others })
    }
}

// === impl TraceFilter ===

impl TraceFilter {
    /// Returns two filters that together select the failed and the slow calls. Each has its own limit, so
    /// that slow calls cannot crowd out failed calls.
    #[must_use]
    pub fn failed_or_slow(self) -> [Self; 2] {
        let min_ms = if self.min_ms == 0 { SLOW_MS } else { self.min_ms };
        [Self { outcome: Some("failed".to_owned()), ..self.clone() }, Self { min_ms, ..self }]
    }

    /// The valid values of [`outcome`](Self::outcome): every call status, `failed` and `mesh_failure`.
    pub const OUTCOMES: &'static [&'static str] = &[
        "ok",
        "failed",
        "mesh_failure",
        "service_error",
        "no_endpoint",
        "deadline_exceeded",
        "idle",
        "cancelled",
        "overloaded",
        "unreachable",
        "connection_lost",
        "panicked",
        "unavailable",
        "unknown_service",
        "unknown_method",
        "incompatible",
        "unknown_codec",
        "bad_arguments",
        "bad_reply",
        "too_large",
        "refused",
        "protocol",
        "too_many_hops",
        "moving",
        "stale",
        "other",
    ];
}

impl Default for TraceFilter {
    /// Selects the latest 100 calls.
    fn default() -> Self {
        Self {
            service: None,
            outcome: None,
            min_ms: 0,
            max_ms: None,
            trace: None,
            method: None,
            key: None,
            text: None,
            from_unix_us: None,
            to_unix_us: None,
            max: 100,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn report(id: u64, kind: &str, [node, peer]: [&str; 2], status: &str) -> TraceInfo {
        let call = json!({
            "trace": format!("{id:032x}"), "unix_us": id, "duration_us": 1, "service": "a.B", "method": "c",
            "kind": kind, "status": status, "node": node, "peer": peer,
        });
        serde_json::from_value(call).unwrap()
    }

    #[test]
    fn a_trace_is_listed_once_as_its_caller_saw_it() {
        let rows = TraceRow::merge([
            // A failed attempt that the runtime retried successfully.
            report(7, "server", ["c", "a"], "panicked"),
            report(7, "client", ["a", "b"], "ok"),
            report(7, "server", ["b", "a"], "ok"),
            report(7, "client", ["a", "b"], "ok"),
            // The caller did not retain this trace.
            report(8, "server", ["b", "d"], "ok"),
        ]);
        let shown: Vec<_> =
            rows.iter().map(|row| (&*row.call.kind, &*row.call.node, row.nodes.join(" "))).collect();
        assert_eq!(shown, [("server", "b", "b d".to_owned()), ("client", "a", "a b c".to_owned())]);
        assert_eq!(rows[1].others.len(), 2);
    }

    #[test]
    fn a_trace_with_several_calls_shows_the_failed_call() {
        let [mut slow, failed] = ["ok", "refused"].map(|status| report(7, "client", ["a", "b"], status));
        slow.duration_us = 1_000_000;
        assert_eq!(TraceRow::merge([slow, failed.clone()])[0].call, failed);
    }
}
