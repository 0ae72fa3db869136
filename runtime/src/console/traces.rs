//! The trace list: the calls that the nodes of the mesh have retained.

use std::sync::Arc;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use crate::{
    control::{
        query::{Answer, Query},
        questions,
    },
    node::NodeInner,
    report::{TraceFilter, TraceRow},
};

/// Maximum traces requested from each node. The page shows when the list is truncated.
const TRACES_PER_NODE_MAX: u32 = 100;

/// A page's filter for the trace list.
#[derive(Debug, Deserialize)]
pub(super) struct ListFilter {
    /// A prefix of the trace id.
    trace: Option<String>,
    service: Option<String>,
    method: Option<String>,
    key: Option<String>,
    /// A part of the error's text.
    text: Option<String>,
    /// The outcome to select, or `None` for all.
    outcome: Option<String>,
    /// The minimum duration of a listed call, in milliseconds.
    min_ms: u64,
    max_ms: Option<u64>,
    from_unix_us: Option<u64>,
    to_unix_us: Option<u64>,
    /// Only calls that failed or were slow.
    is_notable: bool,
}

/// The traces from all responding nodes.
#[derive(Debug, Serialize)]
pub(super) struct TraceList {
    traces: Vec<TraceRow>,
    /// Whether a node may have more traces than are listed.
    has_more: bool,
}

/// Queries all nodes for their traces.
pub(super) async fn list(node: &Arc<NodeInner>, list_filter: ListFilter) -> TraceList {
    let ListFilter {
        trace,
        service,
        method,
        key,
        text,
        outcome,
        min_ms,
        max_ms,
        from_unix_us,
        to_unix_us,
        is_notable,
    } = list_filter;
    let max = TRACES_PER_NODE_MAX;
    let filter = TraceFilter {
        trace,
        service,
        method,
        key,
        text,
        outcome,
        min_ms,
        max_ms,
        from_unix_us,
        to_unix_us,
        max,
    };
    let filters = if is_notable { filter.failed_or_slow().into() } else { vec![filter] };
    let queries: Vec<_> = filters.into_iter().map(Query::Traces).collect();
    let answers = join_all(queries.iter().map(|query| questions::everywhere(node, query))).await;
    let reports: Vec<_> = answers
        .into_iter()
        .flat_map(|answers| answers.into_values())
        .filter_map(|answer| if let Answer::Traces(reports) = answer { Some(reports) } else { None })
        .collect();
    let has_more = reports.iter().any(|reports| reports.len() as u64 >= u64::from(TRACES_PER_NODE_MAX));
    TraceList { traces: TraceRow::merge(reports.into_iter().flatten()), has_more }
}
