//! Lays out a trace as a waterfall, for the CLI and the console.

mod gaps;

use std::collections::{BTreeMap, HashSet};

use serde::{Deserialize, Serialize};

use crate::report::SpanInfo;

/// Maximum spans shown for a trace, since spans from other nodes are untrusted. Further spans are omitted,
/// and counted in `left_out`.
const SPANS_MAX: usize = 4096;
/// Maximum nesting of spans shown for a trace. Deeper spans are omitted, and counted in `left_out`.
const DEPTH_MAX: usize = 256;

/// The spans of one trace as rows, each below its parent.
///
/// Node clocks can be skewed. If a span from another node appears to start before its parent starts or after
/// its parent ends, the span and its descendants are shifted into the parent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Waterfall {
    /// The spans. The first is the call that started the trace.
    pub rows: Vec<WaterfallRow>,
    /// The duration of that call in microseconds, until its caller received the reply or abandoned it. For a
    /// one-way send, the duration of the longest span.
    pub took_us: u64,
    /// Whether clock skew was detected: a call appeared to be served before it was made.
    pub clocks_differ: bool,
    /// The number of omitted spans: beyond the first 4096, nested deeper than 256, or duplicated.
    pub left_out: u64,
    /// Sentences that say what the trace lacks. Empty if it is whole.
    #[serde(default)]
    pub incomplete: Vec<String>,
}

/// A span and its position in the waterfall.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WaterfallRow {
    /// The span.
    #[serde(flatten)]
    pub span: SpanInfo,
    /// The number of ancestors.
    pub depth: usize,
    /// The start, in microseconds since the start of the trace.
    pub from_us: u64,
}

/// A span with its position in the waterfall. `from` is its start in microseconds, by the clock of the node
/// that started the trace.
#[derive(Clone, Copy)]
struct PositionedSpan<'a> {
    span: &'a SpanInfo,
    from: i64,
    depth: usize,
}

struct Tree<'a> {
    /// The spans by parent. The key is `None` if no node retained the parent.
    by_parent: BTreeMap<Option<&'a str>, Vec<&'a SpanInfo>>,
    positioned: Vec<PositionedSpan<'a>>,
    clocks_differ: bool,
}

impl Waterfall {
    /// Builds the waterfall from the spans of one trace, given in any order.
    #[must_use]
    pub fn new(spans: &[SpanInfo]) -> Self {
        // Deduplicate ids, so that no span can be its own ancestor.
        let mut known = HashSet::new();
        let shown: Vec<_> = spans.iter().filter(|span| known.insert(&*span.span)).take(SPANS_MAX).collect();
        let known: HashSet<_> = shown.iter().map(|span| &*span.span).collect();
        let mut tree = Tree { by_parent: BTreeMap::new(), positioned: Vec::new(), clocks_differ: false };
        for span in shown {
            let parent = span.parent.as_deref().filter(|parent| known.contains(parent));
            tree.by_parent.entry(parent).or_default().push(span);
        }
        for children in tree.by_parent.values_mut() {
            // Sort by start time, but put a span that has no parent id first. If spans were lost, the tree
            // has several roots, and the root without a parent id is the call that started the trace.
            children.sort_by_key(|span| (span.parent.is_some(), span.unix_us));
        }
        for root in tree.children(None) {
            tree.position(root, None, 0);
        }
        tree.waterfall(spans.len())
    }
}

impl<'a> Tree<'a> {
    fn children(&self, parent: Option<&str>) -> Vec<&'a SpanInfo> {
        self.by_parent.get(&parent).cloned().unwrap_or_default()
    }

    /// Positions a span and its descendants. `shift` is how far the clock of the span's node is behind the
    /// clock of the node that started the trace.
    fn position(&mut self, span: &'a SpanInfo, ancestor: Option<PositionedSpan<'a>>, mut shift: i64) {
        let depth = ancestor.map_or(0, |ancestor| ancestor.depth + 1);
        if depth > DEPTH_MAX {
            return;
        }
        let mut from = signed(span.unix_us).saturating_add(shift);
        if let Some(ancestor) = ancestor.filter(|ancestor| ancestor.span.node != span.node) {
            self.clocks_differ |= ancestor.is_impossible_child_start(from);
            let moved = ancestor.corrected_start(span, from);
            shift = shift.saturating_add(moved - from);
            from = moved;
        }
        let positioned = PositionedSpan { span, from, depth };
        self.positioned.push(positioned);
        for child in self.children(Some(&span.span)) {
            self.position(child, Some(positioned), shift);
        }
    }

    fn waterfall(self, spans: usize) -> Waterfall {
        let trace_start = self.positioned.iter().map(|positioned| positioned.from).min().unwrap_or_default();
        let row = |positioned: &PositionedSpan<'_>| WaterfallRow {
            span: positioned.span.clone(),
            depth: positioned.depth,
            from_us: positioned.from.abs_diff(trace_start),
        };
        let rows: Vec<_> = self.positioned.iter().map(row).collect();
        let longest = rows.iter().map(|row| row.span.duration_us).max();
        let took = match rows.first() {
            Some(first) if first.span.kind == "client" => Some(first.span.duration_us),
            _ => longest,
        };
        let left_out = (spans - rows.len()) as u64;
        let incomplete = gaps::find(&rows, left_out);
        Waterfall {
            took_us: took.unwrap_or_default(),
            clocks_differ: self.clocks_differ,
            left_out,
            incomplete,
            rows,
        }
    }
}

impl PositionedSpan<'_> {
    const fn end(&self) -> i64 {
        self.from.saturating_add(signed(self.span.duration_us))
    }

    /// Whether the caller waited for the reply. False for one-way sends and abandoned calls.
    fn has_reply(&self) -> bool {
        self.span.kind == "client" && matches!(&*self.span.status, "ok" | "service_error")
    }

    /// Whether a child span cannot have started at `from`, which proves clock skew. A call is served after it
    /// is made and before its reply arrives.
    fn is_impossible_child_start(&self, from: i64) -> bool {
        from < self.from || (self.has_reply() && from > self.end())
    }

    /// Returns the start of a child span from another node, corrected to this span's clock. If clock skew is
    /// proven, the child is centred in this span. A child that appears to end after the reply arrived is
    /// shifted to end with this span.
    fn corrected_start(&self, span: &SpanInfo, from: i64) -> i64 {
        let slack = signed(self.span.duration_us).saturating_sub(signed(span.duration_us)).max(0);
        if self.is_impossible_child_start(from) {
            self.from.saturating_add(slack / 2)
        } else if self.has_reply() {
            from.min(self.from.saturating_add(slack))
        } else {
            from
        }
    }
}

/// Converts a time to a signed number. Timestamps from other nodes are untrusted, so it is clamped.
const fn signed(time: u64) -> i64 {
    /// An eighth of the range, which keeps sums from overflowing.
    const TIME_MAX: u64 = u64::MAX >> 3;
    (if time < TIME_MAX { time } else { TIME_MAX }).cast_signed()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn span(id: &str, parent: Option<&str>, node: &str, kind: &str, times: (u64, u64)) -> SpanInfo {
        let (unix_us, duration_us) = times;
        let status = if kind == "internal" { "" } else { "ok" };
        let info = json!({
            "trace": "0", "span": id, "parent": parent, "node": node, "name": "a.B/c", "kind": kind,
            "unix_us": unix_us, "duration_us": duration_us, "status": status,
        });
        serde_json::from_value::<SpanInfo>(info).unwrap()
    }

    fn call_spans(skew_us: u64) -> Vec<SpanInfo> {
        vec![
            span("4", Some("3"), "far", "internal", (1020 + skew_us, 20)),
            span("5", Some("3"), "far", "internal", (1040 + skew_us, 40)),
            span("3", Some("2"), "far", "server", (1020 + skew_us, 60)),
            span("1", Some("a client's"), "near", "client", (1000, 100)),
            span("2", Some("1"), "near", "client", (1010, 80)),
        ]
    }

    fn positions(waterfall: &Waterfall) -> Vec<(&str, usize, u64)> {
        waterfall.rows.iter().map(|row| (&*row.span.span, row.depth, row.from_us)).collect()
    }

    #[test]
    fn spans_of_all_nodes_are_one_tree_in_the_order_of_time() {
        let waterfall = Waterfall::new(&call_spans(0));
        let expected = [("1", 0, 0), ("2", 1, 10), ("3", 2, 20), ("4", 3, 20), ("5", 3, 40)];
        assert_eq!((positions(&waterfall), waterfall.took_us), (expected.to_vec(), 100));
        assert!(!waterfall.clocks_differ && waterfall.left_out == 0);
    }

    #[test]
    fn clock_skew_is_corrected_and_reported() {
        let unskewed = Waterfall::new(&call_spans(0));
        for skew_us in [3_000_000, 100] {
            let waterfall = Waterfall::new(&call_spans(skew_us));
            assert_eq!(positions(&waterfall), positions(&unskewed), "{skew_us}");
            assert!(waterfall.clocks_differ, "{skew_us}");
        }
        // A small clock skew is indistinguishable from network delay.
        for (skew_us, from) in [(5, 25), (17, 30)] {
            let waterfall = Waterfall::new(&call_spans(skew_us));
            assert_eq!((waterfall.rows[2].from_us, waterfall.clocks_differ), (from, false), "{skew_us}");
        }
    }

    #[test]
    fn a_handler_that_outlives_its_caller_is_not_clock_skew() {
        let mut caller = span("1", None, "asked", "client", (1000, 400));
        caller.status = "deadline_exceeded".to_owned();
        let waterfall = Waterfall::new(&[caller, span("2", Some("1"), "far", "server", (1100, 900))]);
        assert_eq!((positions(&waterfall)[1], waterfall.clocks_differ), (("2", 1, 100), false));
    }

    #[test]
    fn a_waterfall_is_bounded_for_any_input() {
        let cycle = [
            span("1", Some("2"), "a", "server", (u64::MAX, u64::MAX)),
            span("2", Some("1"), "b", "server", (0, u64::MAX)),
            span("3", None, "a", "client", (0, u64::MAX)),
            span("3", None, "a", "client", (0, 1)),
            span("4", Some("3"), "b", "server", (u64::MAX, 1)),
        ];
        let waterfall = Waterfall::new(&cycle);
        assert_eq!((waterfall.rows.len(), waterfall.left_out), (2, 3));
        let ids: Vec<_> = (0..300)
            .map(|id: u64| (id.to_string(), id.checked_sub(1).map(|ancestor| ancestor.to_string())))
            .collect();
        let deep: Vec<_> =
            ids.iter().map(|(id, ancestor)| span(id, ancestor.as_deref(), "a", "internal", (1, 1))).collect();
        assert_eq!(Waterfall::new(&deep).rows.len(), DEPTH_MAX + 1);
        assert_eq!(Waterfall::new(&[]), Waterfall::default());
    }
}
