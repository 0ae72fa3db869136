//! Finds out what a trace lacks.

use super::WaterfallRow;
use crate::{report::SpanInfo, telemetry::names};

/// Maximum notices for one trace. Further ones are dropped.
const NOTICES_MAX: usize = 16;
/// The usual reasons for which a node's part is missing.
const WHY_MISSING: &str = "that node has restarted, has evicted it, retains no traces, or did not answer";

/// Returns a sentence for each gap. `left_out` counts the spans that are not among the rows.
pub(super) fn find(rows: &[WaterfallRow], left_out: u64) -> Vec<String> {
    let mut notices = Vec::new();
    let mut add = |notice: String| {
        if notices.len() < NOTICES_MAX && !notices.contains(&notice) {
            notices.push(notice);
        }
    };
    if left_out > 0 {
        add(format!("{left_out} spans are left out, since the trace is too large"));
    }
    for (index, row @ WaterfallRow { span, .. }) in rows.iter().enumerate() {
        if let Some(notice) = text(span, names::INCOMPLETE) {
            add(notice.to_owned());
        }
        if span.attributes.contains_key(names::ALONE) {
            add(format!(
                "this call was not sampled, so only {} has recorded it, after its result: its callers and its \
                 successful calls are missing",
                span.node
            ));
        } else if let Some(notice) = missing_parent(row, &rows[0]) {
            add(notice);
        }
        let has_child = rows.get(index + 1).is_some_and(|next| next.depth > row.depth);
        if let Some(peer) = text(span, names::PEER).filter(|_| !has_child && may_have_been_served(span)) {
            add(format!("the part of {peer} is missing: it is still running, or {WHY_MISSING}"));
        }
    }
    notices
}

/// A trace may start outside the mesh. Its first spans then share one parent that no node has.
fn missing_parent(row: &WaterfallRow, first: &WaterfallRow) -> Option<String> {
    let span = &row.span;
    if row.depth > 0 || span.parent.is_none() {
        return None;
    }
    let is_served = matches!(&*span.kind, "server" | "consumer");
    match text(span, names::PEER) {
        Some(peer) if is_served && text(span, names::GUEST).is_none() => {
            Some(format!("the part of the caller {peer} is missing: it is still running, or {WHY_MISSING}"))
        }
        _ if span.kind == "consumer" || span.kind == "event" || span.parent != first.span.parent => {
            Some(format!("what has led to some spans on {} is missing", span.node))
        }
        _ => None,
    }
}

/// Whether the span is an attempt whose handler may have run.
fn may_have_been_served(span: &SpanInfo) -> bool {
    span.attributes.contains_key(names::ATTEMPT)
        && span.status != "cancelled"
        && text(span, names::OUTCOME).is_none_or(|outcome| outcome == "unknown")
}

fn text<'a>(span: &'a SpanInfo, attribute: &str) -> Option<&'a str> {
    span.attributes.get(attribute)?.as_str()
}
