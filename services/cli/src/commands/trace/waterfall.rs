//! Draws a trace as a waterfall: a tree of calls from all nodes, with timing bars.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use qmesh::diagnostics::{Outline, OutlineRow, SpanInfo, Waterfall};
use qmesh_terminal::{
    output::{self, Shade, bold, faint, shaded},
    text,
};

use crate::branches::branches;

/// Fallback width for a terminal that does not report its size.
const DEFAULT_WIDTH: usize = 80;
/// Below this width, the bars and node names are omitted.
const NARROW_WIDTH: usize = 60;
/// Maximum width of node names, in columns.
const NODE_MAX: usize = 12;
/// Minimum width of the bars, in columns.
const BARS_MIN: usize = 12;
/// The width of a duration, with the gap before it.
const TOOK_WIDTH: usize = 8;
/// The width of one level in the output of [`branches`].
const LEVEL_WIDTH: usize = 3;

/// Whether calls are unfolded into their attempts, queues and handlers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Detail {
    Calls,
    Spans,
}

/// A row of the tree.
#[derive(Debug)]
struct Line {
    depth: usize,
    label: String,
    shade: Shade,
    /// `None` for a log event, whose message takes the whole width.
    timing: Option<Timing>,
    /// The paragraphs below the label.
    below: Vec<(String, Shade)>,
}

#[derive(Debug)]
struct Timing {
    node: String,
    /// The start, in microseconds since the start of the trace.
    from_us: u64,
    took_us: u64,
}

/// The widths of the columns. Those of `node` and `bars` are 0 on a narrow terminal.
#[derive(Debug)]
struct Layout {
    width: usize,
    /// The indentation of one level.
    level: usize,
    indent_max: usize,
    label: usize,
    node: usize,
    bars: usize,
    total_us: u64,
}

/// Prints the trace.
///
/// # Errors
/// Standard output cannot be written to.
pub(super) fn print(spans: &[SpanInfo], detail: Detail) -> anyhow::Result<()> {
    let Some(first) = spans.first() else { return Ok(()) };
    let waterfall = Waterfall::new(spans);
    let outline = Outline::new(&waterfall);
    let nodes: BTreeSet<_> = spans.iter().map(|span| &*span.node).collect();
    let calls = text::count(outline.rows.iter().filter(|row| row.is_call).count(), "call");
    let (nodes, took) = (text::count(nodes.len(), "node"), text::duration_us(waterfall.took_us));
    output::line(format!("trace {}  {}", bold(&first.trace), faint(&format!("{calls} on {nodes}, {took}"))))?;
    for sentence in &outline.summary {
        output::prose(text::escaped(sentence))?;
    }
    for why in &waterfall.incomplete {
        output::prose(shaded(&format!("incomplete: {}", text::escaped(why)), Shade::Warning))?;
    }
    let width = output::terminal_width().map_or(DEFAULT_WIDTH, usize::from);
    output::line(format!("\n{}\n", render(&lines(&waterfall, &outline, detail), width).join("\n")))?;
    let id: String = first.trace.chars().take(text::TRACE_CHARS).collect();
    let unfold = if detail == Detail::Calls { "attempts and queues: --spans; " } else { "" };
    output::prose(faint(&format!("{unfold}logs: `{} logs --trace {id}`", text::program())))?;
    Ok(())
}

fn lines(waterfall: &Waterfall, outline: &Outline, detail: Detail) -> Vec<Line> {
    let mut lines = Vec::new();
    for row in &outline.rows {
        lines.push(Line::of(row, waterfall));
        for part in row.parts.iter().filter(|_| detail == Detail::Spans) {
            let (span, from_us) = (&waterfall.rows[part.span].span, waterfall.rows[part.span].from_us);
            let has_failed = !matches!(&*span.status, "" | "ok");
            let failure =
                if has_failed { format!(": {}", span.status.replace('_', " ")) } else { String::new() };
            lines.push(Line {
                depth: row.depth + part.depth,
                label: text::escaped(&format!("{}{failure}", part.label)),
                shade: if has_failed { Shade::Bad } else { Shade::Faint },
                timing: Some(Timing { node: span.node.clone(), from_us, took_us: span.duration_us }),
                below: Vec::new(),
            });
        }
    }
    lines
}

fn render(lines: &[Line], width: usize) -> Vec<String> {
    let layout = Layout::of(lines, width);
    let branches = branches(lines.iter().map(|line| line.depth));
    let mut rendered = Vec::new();
    for (at, (line, branch)) in lines.iter().zip(&branches).enumerate() {
        let has_children = lines.get(at + 1).is_some_and(|next| next.depth > line.depth);
        let branch = layout.narrowed(branch, line.depth);
        let rails: String = branch.chars().map(|it| if "│├".contains(it) { '│' } else { ' ' }).collect();
        let rails = format!("{rails}{} ", if has_children { '│' } else { ' ' });
        let mut label = layout.paragraph(&line.label, length(&rails)).into_iter();
        let mut heads = vec![(&branch, label.next().unwrap_or_default())];
        heads.extend(label.map(|rest| (&rails, rest)));
        // A label that is too long for its column is never cut: the columns move to a line of their own.
        let is_long = heads.last().is_some_and(|(before, text)| length(before) + length(text) > layout.label);
        if is_long && line.timing.is_some() {
            heads.push((&rails, String::new()));
        }
        for (index, (before, text)) in heads.iter().enumerate() {
            let timing = line.timing.as_ref().filter(|_| index + 1 == heads.len());
            let columns = timing.map(|timing| layout.columns(timing, length(before) + length(text)));
            rendered.push(format!(
                "{before}{}",
                shaded(&format!("{text}{}", columns.unwrap_or_default()), line.shade)
            ));
        }
        for (paragraph, shade) in &line.below {
            let below = layout.paragraph(paragraph, length(&rails));
            rendered.extend(below.iter().map(|text| format!("{rails}{}", shaded(text, *shade))));
        }
    }
    rendered
}

// === impl Line ===

impl Line {
    fn of(row: &OutlineRow, waterfall: &Waterfall) -> Self {
        let (name, from_us) = (&waterfall.rows[row.span].span.name, waterfall.rows[row.span].from_us);
        let (blocks, short): (Vec<_>, Vec<_>) =
            row.fields.iter().partition(|(_, value)| value.contains('\n'));
        let short = short.iter().map(|(name, value)| format!("{name}={value}"));
        let notes: Vec<_> = row.notes.iter().cloned().chain(short).collect();
        let mut below = Vec::new();
        if !notes.is_empty() {
            below.push((notes.join(", "), Shade::Faint));
        }
        if !row.failure.is_empty() {
            let colon = if row.cause.is_empty() { "" } else { ": " };
            below.push((format!("{}{colon}{}", row.failure.replace('_', " "), row.cause), Shade::Bad));
        }
        below.extend(blocks.iter().map(|(name, value)| (format!("{name}:\n{value}"), Shade::Faint)));
        let shade = match row.level.as_deref() {
            Some("ERROR") => Shade::Bad,
            Some("WARN") => Shade::Warning,
            None if !row.failure.is_empty() => Shade::Bad,
            _ => Shade::Plain,
        };
        let label = row.level.as_ref().map_or_else(|| text::escaped(name), |level| format!("{level} {name}"));
        let timing = Timing { node: row.node.clone(), from_us, took_us: row.duration_us };
        Self { depth: row.depth, label, shade, timing: row.level.is_none().then_some(timing), below }
    }
}

// === impl Layout ===

impl Layout {
    /// Gives the labels the space that they need, and indents less where that is too much.
    fn of(lines: &[Line], width: usize) -> Self {
        let timings = || lines.iter().filter_map(|line| line.timing.as_ref());
        let is_narrow = width < NARROW_WIDTH;
        let node = timings().map(|timing| length(&timing.node)).max().unwrap_or_default().min(NODE_MAX);
        let (node, beside) = if is_narrow { (0, TOOK_WIDTH) } else { (node, 2 + node + TOOK_WIDTH + 2) };
        let label_max = width.saturating_sub(if is_narrow { beside } else { beside + BARS_MIN });
        let needed = |level: usize| {
            let timed = lines.iter().filter(|line| line.timing.is_some());
            timed.map(|line| line.depth * level + length(&line.label)).max().unwrap_or_default()
        };
        let deepest = lines.iter().map(|line| line.depth).max().unwrap_or_default();
        // One long name is no reason to narrow a shallow tree.
        let fits = |level: &usize| needed(*level) <= label_max || deepest * level <= label_max / 4;
        let level = (2..=LEVEL_WIDTH).rev().find(fits).unwrap_or(1);
        let label = needed(level).min(label_max);
        let bars = if is_narrow { 0 } else { width - label - beside };
        let total_us = timings().map(|timing| timing.from_us.saturating_add(timing.took_us)).max();
        let indent_max = label_max.saturating_sub(4).min(width * 2 / 5);
        Self { width, level, indent_max, label, node, bars, total_us: total_us.unwrap_or_default() }
    }

    /// Narrows the levels of a branch. Where even that takes too much of the label's column, the depth
    /// replaces the outer levels.
    fn narrowed(&self, branch: &str, depth: usize) -> String {
        let is_kept = |column: usize| column == 0 || column + self.level > LEVEL_WIDTH;
        let kept = branch.chars().enumerate().filter(|(at, _)| is_kept(at % LEVEL_WIDTH));
        let kept: Vec<_> = kept.map(|(_, letter)| letter).collect();
        if kept.len() <= self.indent_max {
            return kept.into_iter().collect();
        }
        format!("{:>1$}", format!("{depth}› "), self.indent_max)
    }

    /// Splits a user's text into lines that fit beside an indentation, and escapes its control characters.
    fn paragraph(&self, paragraph: &str, indent: usize) -> Vec<String> {
        let room = self.width.saturating_sub(indent).max(BARS_MIN);
        let mut lines = Vec::new();
        for line in paragraph.lines() {
            let line = text::escaped(&line.replace('\t', "    "));
            for line in output::wrap(&line, 2, u16::try_from(room).ok()).split('\n') {
                let letters: Vec<_> = line.chars().collect();
                lines.extend(letters.chunks(room).map(String::from_iter));
            }
        }
        lines
    }

    /// The node, the duration and the bar, for a line of which `used` columns are taken.
    fn columns(&self, Timing { node, from_us, took_us }: &Timing, used: usize) -> String {
        let (gap, took) = (" ".repeat(self.label.saturating_sub(used)), text::duration_us(*took_us));
        if self.bars == 0 {
            return format!("{gap}{took:>TOOK_WIDTH$}");
        }
        let node = text::shortened(&text::escaped(node), self.node);
        let bar = bar(*from_us, *took_us, self.total_us, self.bars);
        format!("{gap}  {node:0$}{took:>TOOK_WIDTH$}  {bar}", self.node)
    }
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
    format!("{}{bar}", " ".repeat(start))
}

fn length(text: &str) -> usize {
    text.chars().count()
}
