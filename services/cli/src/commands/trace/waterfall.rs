//! Draws a trace as a waterfall: a tree of spans from all nodes, with timing bars.

use std::collections::BTreeSet;

use qmesh::{SpanInfo, Waterfall};
use qmesh_terminal::{
    output::{self, Shade, bold, faint, shaded},
    text,
};

use crate::branches::branches;

/// Fallback width for a terminal that does not report its size.
const DEFAULT_WIDTH: usize = 80;
/// Below this width, the bars and node names are omitted.
const NARROW_WIDTH: usize = 60;
/// Maximum width of the span tree, in columns.
const LABEL_MAX: usize = 34;
/// Maximum width of node names, in columns.
const NODE_MAX: usize = 12;
/// Minimum width of the bars, in columns.
const BARS_MIN: usize = 12;

/// A span laid out as one line.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Line {
    /// The tree connector and the span's label.
    label: String,
    node: String,
    /// The span's start, in microseconds since the start of the trace.
    from_us: u64,
    took_us: u64,
    /// The status of a failed span, or an empty string.
    failure: String,
}

/// Prints the trace.
///
/// # Errors
/// Standard output cannot be written to.
pub(super) fn print(spans: &[SpanInfo]) -> anyhow::Result<()> {
    let waterfall = Waterfall::new(spans);
    let lines = lines(&waterfall);
    let Some(first) = spans.first() else { return Ok(()) };
    let nodes: BTreeSet<_> = lines.iter().map(|line| line.node.as_str()).collect();
    let (spans_shown, nodes) = (text::count(lines.len(), "span"), text::count(nodes.len(), "node"));
    let summary = format!("{spans_shown} on {nodes}, {}", text::duration_us(waterfall.took_us));
    output::line(format!("trace {}  {}\n", bold(&first.trace), faint(&summary)))?;
    let width = output::terminal_width().map_or(DEFAULT_WIDTH, usize::from);
    for (line, has_failed) in
        render(&lines, width).into_iter().zip(lines.iter().map(|line| !line.failure.is_empty()))
    {
        output::line(if has_failed { shaded(&line, Shade::Bad) } else { line })?;
    }
    let why: BTreeSet<_> = spans.iter().map(|span| &*span.detail).filter(|why| !why.is_empty()).collect();
    for why in why {
        output::line(faint(&format!("\n{why}")))?;
    }
    Ok(())
}

/// The spans as lines of a tree.
fn lines(waterfall: &Waterfall) -> Vec<Line> {
    let rows = &waterfall.rows;
    let branches = branches(rows.iter().map(|row| row.depth));
    // The ancestors of the current span, indexed by depth.
    let mut ancestors: Vec<&SpanInfo> = Vec::new();
    let lines = rows.iter().zip(branches).map(|(row, branch)| {
        ancestors.truncate(row.depth);
        let label = label(&row.span, ancestors.last().copied());
        ancestors.push(&row.span);
        Line {
            label: format!("{branch}{label}"),
            node: row.span.node.clone(),
            from_us: row.from_us,
            took_us: row.span.duration_us,
            failure: failure_text(&row.span),
        }
    });
    lines.collect()
}

/// Labels a span, omitting what its parent already shows.
fn label(span: &SpanInfo, parent: Option<&SpanInfo>) -> String {
    let attempt = span.attributes.get("qmesh.attempt").and_then(serde_json::Value::as_u64);
    let peer = span.attributes.get("qmesh.peer").and_then(serde_json::Value::as_str);
    match (&*span.kind, attempt, peer) {
        (_, Some(number), Some(peer)) => format!("attempt {number} at {peer}"),
        ("server", ..) if parent.is_some_and(|parent| parent.name == span.name) => "served".to_owned(),
        ("consumer", ..) if parent.is_some_and(|parent| parent.name == span.name) => "received".to_owned(),
        ("producer", ..) => format!("{}, one way", span.name),
        _ => span.name.clone(),
    }
}

fn failure_text(span: &SpanInfo) -> String {
    if matches!(&*span.status, "" | "ok") { String::new() } else { span.status.replace('_', " ") }
}

fn render(lines: &[Line], width: usize) -> Vec<String> {
    let widest =
        |of: fn(&Line) -> &str| lines.iter().map(|line| of(line).chars().count()).max().unwrap_or_default();
    let label = widest(|line| &line.label).min(LABEL_MAX);
    if width < NARROW_WIDTH {
        let row = |line: &Line| {
            let (name, took_us) = (fit_to_width(&line.label, label), text::duration_us(line.took_us));
            format!("{name}  {took_us:>6}  {}", line.failure).trim_end().to_owned()
        };
        return lines.iter().map(row).collect();
    }
    let node = widest(|line| &line.node).min(NODE_MAX);
    let failure = widest(|line| &line.failure);
    let other_columns = label + 2 + node + 2 + 6 + 2 + if failure > 0 { failure + 2 } else { 0 };
    let bars = width.saturating_sub(other_columns).max(BARS_MIN);
    let total_us = end_us(lines);
    let row = |line: &Line| {
        let Line { from_us, took_us, failure, .. } = line;
        let bar = bar(*from_us, *took_us, total_us, bars);
        let (name, at) = (fit_to_width(&line.label, label), fit_to_width(&line.node, node));
        let row = format!("{name}  {at}  {:>6}  {bar}  {failure}", text::duration_us(*took_us));
        row.trim_end().to_owned()
    };
    lines.iter().map(row).collect()
}

/// Draws a span's bar within `width` columns. The bar is never empty.
fn bar(from_us: u64, took_us: u64, total_us: u64, width: usize) -> String {
    let column = |time: u64| {
        let column = u128::from(time) * width as u128 / u128::from(total_us.max(1));
        usize::try_from(column).unwrap_or(width).min(width)
    };
    let (begin, end) = (column(from_us), column(from_us.saturating_add(took_us)));
    let start = begin.min(width - 1);
    let bar = if end > begin { "█".repeat(end - start) } else { "▏".to_owned() };
    let after = width - start - bar.chars().count();
    format!("{}{bar}{}", " ".repeat(start), " ".repeat(after))
}

/// Pads or truncates a string to exactly `width` characters.
fn fit_to_width(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return format!("{text:width$}");
    }
    let prefix: String = text.chars().take(width.saturating_sub(1)).collect();
    format!("{prefix}…")
}

/// Returns the end time of the last span.
fn end_us(lines: &[Line]) -> u64 {
    lines.iter().map(|line| line.from_us.saturating_add(line.took_us)).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn span(
        id: &str,
        parent: Option<&str>,
        node: &str,
        summary: (&str, &str),
        times: (u64, u64),
    ) -> SpanInfo {
        let ((kind, name), (unix_us, duration_us)) = (summary, times);
        let status = if kind == "internal" { "" } else { "ok" };
        let attributes = if id == "2" { json!({"qmesh.attempt": 1, "qmesh.peer": "far"}) } else { json!({}) };
        let info = json!({
            "trace": "0", "span": id, "parent": parent, "node": node, "name": name, "kind": kind,
            "unix_us": unix_us, "duration_us": duration_us, "status": status, "attributes": attributes,
        });
        serde_json::from_value::<SpanInfo>(info).unwrap()
    }

    fn spans_of_one_call() -> Vec<SpanInfo> {
        let mut spans = vec![
            span("4", Some("3"), "far", ("internal", "queue"), (1020, 20)),
            span("5", Some("3"), "far", ("internal", "handler"), (1040, 40)),
            span("3", Some("2"), "far", ("server", "a.B/c"), (1020, 60)),
            span("1", Some("a client's"), "near", ("client", "a.B/c"), (1000, 100)),
            span("2", Some("1"), "near", ("client", "a.B/c"), (1010, 80)),
        ];
        spans[2].status = "panicked".to_owned();
        spans
    }

    #[test]
    fn spans_of_all_nodes_are_one_tree_and_fit_on_a_terminal() {
        let lines = lines(&Waterfall::new(&spans_of_one_call()));
        let labels: Vec<_> = lines.iter().map(|line| line.label.as_str()).collect();
        assert_eq!(
            labels,
            ["a.B/c", "└─ attempt 1 at far", "   └─ served", "      ├─ queue", "      └─ handler"]
        );
        let narrow = render(&lines, 40);
        assert!(narrow.iter().all(|row| row.chars().count() <= 40), "{narrow:#?}");
        let rows = render(&lines, DEFAULT_WIDTH);
        assert!(rows.iter().all(|row| row.chars().count() <= DEFAULT_WIDTH), "{rows:#?}");
        let root_width = rows[0].chars().filter(|letter| *letter == '█').count();
        let server_width = rows[2].chars().filter(|letter| *letter == '█').count();
        assert!(root_width >= BARS_MIN && server_width.abs_diff(root_width * 6 / 10) <= 1, "{rows:#?}");
        assert!(rows[2].ends_with("panicked") && rows[2].contains("  far "), "{rows:#?}");
    }

    #[test]
    fn a_bar_is_positioned_by_its_time() {
        assert_eq!(bar(0, 100, 100, 10), "██████████");
        assert_eq!(bar(50, 25, 100, 10), "     ██   ");
        assert_eq!(bar(100, 0, 100, 10), "         ▏");
        assert_eq!(bar(0, 0, 0, 4), "▏   ");
        assert_eq!(bar(0, u64::MAX, u64::MAX, 4), "████");
    }

    #[test]
    fn long_text_is_truncated() {
        assert_eq!(
            (fit_to_width("abc", 5), fit_to_width("abcdef", 5)),
            ("abc  ".to_owned(), "abcd…".to_owned())
        );
    }
}
