//! The trace list: the calls that the nodes of the mesh have retained.

use std::{collections::BTreeMap, sync::Arc};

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
    /// Its `max` is ignored.
    filter: TraceFilter,
    /// Only calls that failed or were slow.
    is_notable: bool,
}

/// The traces from all responding nodes.
#[derive(Debug, Serialize)]
pub(super) struct TraceList {
    traces: Vec<TraceRow>,
    /// Whether a node may have more traces than are listed.
    has_more: bool,
    /// The nodes whose traces are missing, each with the reason.
    silent: BTreeMap<String, String>,
}

/// Queries all nodes for their traces.
pub(super) async fn list(node: &Arc<NodeInner>, list_filter: ListFilter) -> TraceList {
    let ListFilter { filter, is_notable } = list_filter;
    let filter = TraceFilter { max: TRACES_PER_NODE_MAX, ..filter };
    let filters = if is_notable { filter.failed_or_slow().into() } else { vec![filter] };
    let queries: Vec<_> = filters.into_iter().map(Query::Traces).collect();
    let answers = join_all(queries.iter().map(|query| questions::everywhere(node, query))).await;
    let mut reports = Vec::new();
    let mut silent = BTreeMap::new();
    for (name, answer) in answers.into_iter().flatten() {
        let why = match answer {
            Answer::Traces(calls) => {
                reports.push(calls);
                continue;
            }
            Answer::Failed(failure) => failure.detail().to_owned(),
            Answer::Unknown(why) => why,
            _ => "it sent an unexpected response".to_owned(),
        };
        silent.insert(name, why);
    }
    let has_more = reports.iter().any(|reports| reports.len() as u64 >= u64::from(TRACES_PER_NODE_MAX));
    TraceList { traces: TraceRow::merge(reports.into_iter().flatten()), has_more, silent }
}
