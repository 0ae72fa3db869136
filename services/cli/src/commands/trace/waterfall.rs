//! Draws a trace as a waterfall: a tree of spans from all nodes, with timing bars.

use std::collections::BTreeSet;

use qmesh::{SpanInfo, Waterfall};

use crate::{
    branches::branches,
    output::{self, Shade, bold, faint, shaded},
    text,
};

/// Fallback width for a terminal that does not report its size.
const WIDTH: usize = 80;
/// Below this width, the bars and node names are omitted.
const NARROW: usize = 60;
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
    /// Microseconds from the beginning of the trace.
    from: u64,
    took: u64,
    failed: String,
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
    let about = format!("{spans_shown} on {nodes}, {}", text::duration_us(waterfall.took_us));
    output::line(format!("trace {}  {}\n", bold(&first.trace), faint(&about)))?;
    let width = output::terminal_width().map_or(WIDTH, usize::from);
    for (line, has_failed) in
        rendered(&lines, width).into_iter().zip(lines.iter().map(|line| !line.failed.is_empty()))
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
    // The last span of each depth.
    let mut ancestors: Vec<&SpanInfo> = Vec::new();
    let lines = rows.iter().zip(branches).map(|(row, branch)| {
        ancestors.truncate(row.depth);
        let label = label(&row.span, ancestors.last().copied());
        ancestors.push(&row.span);
        Line {
            label: format!("{branch}{label}"),
            node: row.span.node.clone(),
            from: row.from_us,
            took: row.span.duration_us,
            failed: failed(&row.span),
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

fn failed(span: &SpanInfo) -> String {
    if matches!(&*span.status, "" | "ok") { String::new() } else { span.status.replace('_', " ") }
}

fn rendered(lines: &[Line], width: usize) -> Vec<String> {
    let widest =
        |of: fn(&Line) -> &str| lines.iter().map(|line| of(line).chars().count()).max().unwrap_or_default();
    let label = widest(|line| &line.label).min(LABEL_MAX);
    if width < NARROW {
        let row = |line: &Line| {
            let (name, took) = (fitted(&line.label, label), text::duration_us(line.took));
            format!("{name}  {took:>6}  {}", line.failed).trim_end().to_owned()
        };
        return lines.iter().map(row).collect();
    }
    let node = widest(|line| &line.node).min(NODE_MAX);
    let failed = widest(|line| &line.failed);
    let rest = label + 2 + node + 2 + 6 + 2 + if failed > 0 { failed + 2 } else { 0 };
    let bars = width.saturating_sub(rest).max(BARS_MIN);
    let whole = whole(lines);
    let row = |line: &Line| {
        let Line { from, took, failed, .. } = line;
        let bar = bar(*from, *took, whole, bars);
        let (name, at) = (fitted(&line.label, label), fitted(&line.node, node));
        let row = format!("{name}  {at}  {:>6}  {bar}  {failed}", text::duration_us(*took));
        row.trim_end().to_owned()
    };
    lines.iter().map(row).collect()
}

/// Draws a span's bar within `width` columns. The bar is never empty.
fn bar(from: u64, took: u64, whole: u64, width: usize) -> String {
    let column = |time: u64| {
        let column = u128::from(time) * width as u128 / u128::from(whole.max(1));
        usize::try_from(column).unwrap_or(width).min(width)
    };
    let (begin, end) = (column(from), column(from.saturating_add(took)));
    let start = begin.min(width - 1);
    let bar = if end > begin { "█".repeat(end - start) } else { "▏".to_owned() };
    let after = width - start - bar.chars().count();
    format!("{}{bar}{}", " ".repeat(start), " ".repeat(after))
}

/// Pads or truncates a string to exactly `width` characters.
fn fitted(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return format!("{text:width$}");
    }
    let prefix: String = text.chars().take(width.saturating_sub(1)).collect();
    format!("{prefix}…")
}

/// Returns the end time of the last span.
fn whole(lines: &[Line]) -> u64 {
    lines.iter().map(|line| line.from.saturating_add(line.took)).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn span(id: &str, parent: Option<&str>, node: &str, about: (&str, &str), times: (u64, u64)) -> SpanInfo {
        let ((kind, name), (unix_us, duration_us)) = (about, times);
        let status = if kind == "internal" { "" } else { "ok" };
        let attributes = if id == "2" { json!({"qmesh.attempt": 1, "qmesh.peer": "far"}) } else { json!({}) };
        let info = json!({
            "trace": "0", "span": id, "parent": parent, "node": node, "name": name, "kind": kind,
            "unix_us": unix_us, "duration_us": duration_us, "status": status, "attributes": attributes,
        });
        serde_json::from_value::<SpanInfo>(info).unwrap()
    }

    fn a_call() -> Vec<SpanInfo> {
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
        let lines = lines(&Waterfall::new(&a_call()));
        let labels: Vec<_> = lines.iter().map(|line| line.label.as_str()).collect();
        assert_eq!(
            labels,
            ["a.B/c", "└─ attempt 1 at far", "   └─ served", "      ├─ queue", "      └─ handler"]
        );
        let narrow = rendered(&lines, 40);
        assert!(narrow.iter().all(|row| row.chars().count() <= 40), "{narrow:#?}");
        let rows = rendered(&lines, WIDTH);
        assert!(rows.iter().all(|row| row.chars().count() <= WIDTH), "{rows:#?}");
        let whole = rows[0].chars().filter(|letter| *letter == '█').count();
        let half = rows[2].chars().filter(|letter| *letter == '█').count();
        assert!(whole >= BARS_MIN && half.abs_diff(whole * 6 / 10) <= 1, "{rows:#?}");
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
        assert_eq!((fitted("abc", 5), fitted("abcdef", 5)), ("abc  ".to_owned(), "abcd…".to_owned()));
    }
}
