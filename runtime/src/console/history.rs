//! The history of the mesh, for the console's charts.

use std::{sync::Arc, time::Duration};

use hyper::body::Bytes;
use serde::Deserialize;

use crate::{console::texts::with_texts, control, node::NodeInner, report::history::HistoryRequest};

/// A page's [`HistoryRequest`], in seconds.
#[derive(Debug, Deserialize)]
pub(super) struct Range {
    service: Option<String>,
    since_s: u64,
    step_s: u64,
}

/// Returns the history as JSON.
pub(super) async fn json(node: &Arc<NodeInner>, range: Range) -> serde_json::Result<Bytes> {
    let [since, step] = [range.since_s, range.step_s].map(Duration::from_secs);
    let history =
        control::history::of_mesh(node, &HistoryRequest { service: range.service, since, step }).await;
    serde_json::to_vec(&with_texts(&history)?).map(Bytes::from)
}
