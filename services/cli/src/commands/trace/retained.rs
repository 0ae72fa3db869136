//! Fetches retained traces from all nodes.

use std::collections::{BTreeMap, BTreeSet};

use qmesh::{
    Failure,
    diagnostics::{ControlClient, SpanInfo, TraceFilter, TraceInfo},
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{OutputFormat, notice},
};

/// Fetches the retained calls.
///
/// # Errors
/// The connected node does not respond.
pub(crate) async fn traces(
    client: &mut ControlClient,
    filter: &TraceFilter,
    output: OutputFormat,
) -> anyhow::Result<Vec<TraceInfo>> {
    Ok(merge_responses(client.traces(filter).await?, output))
}

/// Fetches the spans of the trace whose id starts with `id`.
///
/// # Errors
/// No node has retained a matching trace, or several traces match.
pub(crate) async fn spans(
    client: &mut ControlClient,
    id: &str,
    output: OutputFormat,
) -> anyhow::Result<Vec<SpanInfo>> {
    let spans = merge_responses(client.trace(id).await?, output);
    let ids: BTreeSet<_> = spans.iter().map(|span| span.trace.as_str()).collect();
    match ids.len() {
        0 => {
            let what = format!("no node keeps a trace whose id begins with {id}");
            let hint =
                "nodes keep traces in memory until newer ones replace them: `qmesh trace --all` lists them";
            Err(Problem::new(Exit::Failed, what).hint(hint).into())
        }
        1 => Ok(spans),
        count => {
            let what = format!("the ids of {count} traces begin with {id}");
            Err(Problem::usage(what).hint(ids.into_iter().collect::<Vec<_>>().join("\n")).into())
        }
    }
}

/// Merges the responses of all nodes, and reports the nodes that did not respond.
fn merge_responses<T>(responses: BTreeMap<String, Result<Vec<T>, Failure>>, output: OutputFormat) -> Vec<T> {
    let responses = responses.into_iter().filter_map(|(node, response)| {
        response.inspect_err(|failure| notice(&format!("no answer from {node}: {failure}"), output)).ok()
    });
    responses.flatten().collect()
}
