//! Selects the traces that `qmesh trace` lists, preferring failed calls to slow ones. Does no I/O.

use std::cmp::Reverse;

use qmesh::diagnostics::TraceRow;

/// The traces to list, latest first.
#[derive(Debug)]
pub(super) struct Selection {
    pub(super) traces: Vec<TraceRow>,
    /// Whether the list was truncated.
    pub(super) has_more: bool,
}

/// Selects the latest `max` traces. With `failed_first`, failed calls take priority over newer successful
/// ones.
pub(super) fn select(mut traces: Vec<TraceRow>, max: usize, failed_first: bool) -> Selection {
    traces.sort_by_key(|row| (failed_first && row.call.is_ok(), Reverse(row.call.unix_us)));
    let has_more = traces.len() > max;
    traces.truncate(max);
    traces.sort_by_key(|row| Reverse(row.call.unix_us));
    Selection { traces, has_more }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn traces(ids: impl Iterator<Item = u64>) -> Vec<TraceRow> {
        let call = |id| {
            json!({
                "trace": format!("{id:032x}"), "unix_us": id, "duration_us": 1, "service": "a.B", "method": "c",
                "kind": "client", "status": if id == 1 { "panicked" } else { "ok" }, "node": "a",
            })
        };
        TraceRow::merge(ids.map(|id| serde_json::from_value(call(id)).unwrap()))
    }

    #[test]
    fn slow_calls_do_not_displace_failed_calls() {
        let select = |max, failed_first| {
            let selection = select(traces((1..2).chain(10..100)), max, failed_first);
            let times: Vec<_> = selection.traces.iter().map(|row| row.call.unix_us).collect();
            (times, selection.has_more)
        };
        assert_eq!(select(3, true), (vec![99, 98, 1], true));
        assert_eq!(select(3, false), (vec![99, 98, 97], true));
        assert!(!select(91, true).1);
    }
}
