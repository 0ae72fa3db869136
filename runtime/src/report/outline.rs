//! Folds a waterfall into one row for each call, for the CLI and the console.

#[cfg(test)]
mod tests;

use std::time::Duration;

use serde::Serialize;
use serde_json::Value;

use crate::{
    report::{SpanInfo, Waterfall, WaterfallRow},
    telemetry::names,
    time::duration::HumanDuration,
};

/// The prefixes of the attributes that describe the mesh, and not the program. They are not a row's fields.
const MESH_ATTRIBUTES: [&str; 7] =
    ["qmesh.", "rpc.", "messaging.", "network.", "server.", "client.", names::ERROR_TYPE];
/// The summary quotes this many characters of a cause. Its row has the rest.
const SUMMARY_CAUSE_CHARS: usize = 160;
/// A wait in the queue is notable from this duration in microseconds, if it is also a quarter of the call.
const NOTABLE_WAIT_US: u64 = 10_000;

/// A trace with one row for each call, each of the program's own spans, and each log event.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Outline {
    /// The rows, each below its parent.
    pub rows: Vec<OutlineRow>,
    /// Sentences that say where the trace failed, and where it spent most of its time.
    pub summary: Vec<String>,
}

/// A call with everything that its caller and its service recorded, or another span, or a log event.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct OutlineRow {
    /// The index of the row's own span in [`Waterfall::rows`].
    pub span: usize,
    /// The number of rows that it is nested in.
    pub depth: usize,
    /// Whether it is a call or a message.
    pub is_call: bool,
    /// The level, if it is a log event.
    pub level: Option<String>,
    /// The node that served the call, if that is known, or else the node of the span.
    pub node: String,
    /// The duration in microseconds. A one-way call lasts until its handler has ended.
    pub duration_us: u64,
    /// `service_error` or the reason of the failure. Empty if it did not fail.
    pub failure: String,
    /// The code and text of the failure. Empty if they are unknown, or if a child row has the same.
    pub cause: String,
    /// What is notable about a call: its key, its retries, and a long wait in the queue.
    pub notes: Vec<String>,
    /// The names and values of the program's own attributes. A value may have several lines.
    pub fields: Vec<(String, String)>,
    /// The spans that are folded into a call.
    pub parts: Vec<CallPart>,
}

/// A span that is folded into its call: an attempt, the service's side of it, or a phase of that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct CallPart {
    /// The index in [`Waterfall::rows`].
    pub span: usize,
    /// The depth below the call, from 1.
    pub depth: usize,
    /// Its name, without what the call's row already says.
    pub label: String,
}

// === impl Outline ===

impl Outline {
    /// Folds a waterfall.
    #[must_use]
    pub fn new(waterfall: &Waterfall) -> Self {
        let spans = &waterfall.rows[..];
        let mut rows = fold(spans);
        for row in &mut rows {
            row.describe(spans);
        }
        let mut outline = Self { rows, summary: Vec::new() };
        outline.drop_repeated_causes();
        outline.summary.extend(outline.failure_sentence(spans));
        outline.summary.extend(outline.time_sentence(spans));
        outline
    }

    /// The indices of the rows directly below a row.
    fn children(&self, parent: usize) -> Vec<usize> {
        let depth = self.rows[parent].depth;
        let below = (parent + 1..self.rows.len()).take_while(|at| self.rows[*at].depth > depth);
        below.filter(|at| self.rows[*at].depth == depth + 1).collect()
    }

    /// An error that callers pass on is shown only where it began.
    fn drop_repeated_causes(&mut self) {
        for at in 0..self.rows.len() {
            if self.children(at).iter().any(|child| self.rows[*child].cause == self.rows[at].cause) {
                self.rows[at].cause.clear();
            }
        }
    }

    /// Follows the first failure down to the innermost call that failed.
    fn failure_sentence(&self, spans: &[WaterfallRow]) -> Option<String> {
        let has_failed = |row: &OutlineRow| !row.failure.is_empty();
        let first = self.rows.iter().position(has_failed)?;
        let below = self.rows[first + 1..].iter().take_while(|row| row.depth > self.rows[first].depth);
        let mut origin = &self.rows[first];
        for row in below.filter(|row| row.is_call && has_failed(row)) {
            if row.depth > origin.depth {
                origin = row;
            }
        }
        let why = origin.cause.lines().next().map_or_else(|| origin.failure.replace('_', " "), str::to_owned);
        let why = match why.char_indices().nth(SUMMARY_CAUSE_CHARS) {
            Some((end, _)) => format!("{}…", &why[..end]),
            None => why,
        };
        Some(format!("{} failed: {why}", origin.title(spans)))
    }

    /// Names the row that took longest apart from its children, if that explains half of the trace.
    fn time_sentence(&self, spans: &[WaterfallRow]) -> Option<String> {
        let (own_us, at) = (0..self.rows.len()).map(|at| (self.own_us(at, spans), at)).max()?;
        let longest_us = self.rows.iter().map(|row| row.duration_us).max()?;
        let is_telling = self.rows.iter().filter(|row| row.level.is_none()).count() > 1;
        (is_telling && own_us > longest_us / 2).then(|| {
            format!("Most of the time, {}, was spent in {}", human(own_us), self.rows[at].title(spans))
        })
    }

    /// The time of a row during which none of its children ran.
    fn own_us(&self, at: usize, spans: &[WaterfallRow]) -> u64 {
        let row = &self.rows[at];
        let (mut covered_until, mut own_us) = (spans[row.span].from_us, 0);
        let end = covered_until.saturating_add(row.duration_us);
        for child in self.children(at).into_iter().map(|child| &self.rows[child]) {
            let from_us = spans[child.span].from_us;
            own_us += from_us.min(end).saturating_sub(covered_until);
            covered_until = covered_until.max(from_us.saturating_add(child.duration_us));
        }
        own_us + end.saturating_sub(covered_until)
    }
}

/// Gives each span a row, or adds it to the row of its call.
fn fold(spans: &[WaterfallRow]) -> Vec<OutlineRow> {
    let mut rows: Vec<OutlineRow> = Vec::new();
    // For each ancestor of the current span: its index, and the index of its row.
    let mut ancestors: Vec<(usize, usize)> = Vec::new();
    for (at, WaterfallRow { span, depth, .. }) in spans.iter().enumerate() {
        ancestors.truncate(*depth);
        let parent = ancestors.last().copied();
        if let Some((parent, owner)) = parent
            && let Some(label) = part_label(span, &spans[parent].span)
        {
            let depth = depth.saturating_sub(spans[rows[owner].span].depth);
            rows[owner].parts.push(CallPart { span: at, depth, label });
            ancestors.push((at, owner));
        } else {
            let depth = parent.map_or(0, |(_, owner)| rows[owner].depth + 1);
            ancestors.push((at, rows.len()));
            rows.push(OutlineRow { span: at, depth, ..OutlineRow::default() });
        }
    }
    rows
}

/// Labels a span that belongs to the same call as its parent.
fn part_label(span: &SpanInfo, parent: &SpanInfo) -> Option<String> {
    if let Some(number) = span.attributes.get(names::ATTEMPT).filter(|_| is_calling(parent)) {
        let peer = attribute(span, names::PEER).map(|peer| format!(" at {peer}"));
        return Some(format!("attempt {number}{}", peer.unwrap_or_default()));
    }
    let is_same_call = is_attempt(parent) || (is_calling(parent) && parent.name == span.name);
    let label = match (&*span.kind, &*span.name) {
        ("server", _) if is_same_call => "served",
        ("consumer", _) if is_same_call => "received",
        ("internal", names::QUEUE_SPAN | names::HANDLER_SPAN) if is_serving(parent) => &span.name,
        ("internal", names::COMMIT_SPAN) if is_serving(parent) || parent.name == names::HANDLER_SPAN => {
            &span.name
        }
        _ => return None,
    };
    Some(label.to_owned())
}

// === impl OutlineRow ===

impl OutlineRow {
    /// Fills the row in from its span and its parts.
    fn describe(&mut self, spans: &[WaterfallRow]) {
        let WaterfallRow { span: own, from_us, .. } = &spans[self.span];
        let all = self.spans(spans);
        let served = all.iter().rev().find(|span| is_serving(span)).copied();
        let target = all.iter().rev().find(|span| is_attempt(span)).and_then(|it| attribute(it, names::PEER));
        self.is_call = is_calling(own) || is_serving(own);
        self.level =
            (own.kind == "event").then(|| attribute(own, names::LEVEL).unwrap_or_default().to_uppercase());
        self.node = target.or_else(|| served.map(|span| &*span.node)).unwrap_or(&own.node).to_owned();
        self.duration_us = own.duration_us;
        // The sender of a one-way call learns neither how it ended nor when.
        let mut outcome = own;
        if let Some(part) = self.parts.iter().find(|part| spans[part.span].span.kind == "consumer") {
            let received = &spans[part.span];
            let end_us = received.from_us.saturating_add(received.span.duration_us);
            self.duration_us = self.duration_us.max(end_us.saturating_sub(*from_us));
            outcome = &received.span;
        }
        // An HTTP error status fails only the service's span.
        let failed_service = served.filter(|span| span.status == "service_error");
        if let Some(failed) = Some(outcome).filter(|span| has_failed(span)).or(failed_service) {
            self.failure.clone_from(&failed.status);
            // The service knows more than its caller, unless the caller gave up first.
            let is_informed = |span: &&SpanInfo| span.status == failed.status && !span.detail.is_empty();
            let informed = served.filter(is_informed).unwrap_or(failed);
            let code = all.iter().find_map(|span| attribute(span, names::ERROR_CODE));
            self.cause = cause(code.filter(|_| failed.status == "service_error"), &informed.detail);
        }
        self.notes = notes(&all, self.duration_us);
        self.fields = fields(&all);
    }

    /// The row's own span, and then its parts.
    fn spans<'a>(&self, spans: &'a [WaterfallRow]) -> Vec<&'a SpanInfo> {
        let mut all = vec![&spans[self.span].span];
        all.extend(self.parts.iter().map(|part| &spans[part.span].span));
        all
    }

    /// The row's name, node and notes, for a sentence.
    fn title(&self, spans: &[WaterfallRow]) -> String {
        let notes =
            if self.notes.is_empty() { String::new() } else { format!(" ({})", self.notes.join(", ")) };
        format!("{} on {}{notes}", spans[self.span].span.name, self.node)
    }
}

/// Joins the code and the text of an error.
pub(super) fn cause(code: Option<&str>, text: &str) -> String {
    match code {
        Some(code) if text.is_empty() => code.to_owned(),
        Some(code) if !text.starts_with(code) => format!("{code}: {text}"),
        _ => text.to_owned(),
    }
}

fn notes(all: &[&SpanInfo], duration_us: u64) -> Vec<String> {
    let mut notes = Vec::new();
    if let Some(key) = all.iter().find_map(|span| attribute(span, names::KEY)) {
        notes.push(format!("key {key}"));
    }
    if all[0].kind == "producer" && !all[0].attributes.contains_key(names::DESTINATION) {
        notes.push("one way".to_owned());
    }
    let attempts = all.iter().filter(|span| is_attempt(span)).count();
    if attempts > 1 {
        notes.push(format!("{attempts} attempts"));
    }
    let waits = all[1..].iter().filter(|span| span.name == names::QUEUE_SPAN).map(|span| span.duration_us);
    if let Some(wait_us) = waits.max().filter(|wait_us| *wait_us >= NOTABLE_WAIT_US.max(duration_us / 4)) {
        notes.push(format!("queued {}", human(wait_us)));
    }
    notes
}

fn fields(all: &[&SpanInfo]) -> Vec<(String, String)> {
    let mut fields = Vec::new();
    for span in all {
        for (name, value) in &span.attributes {
            let is_level = span.kind == "event" && name == names::LEVEL;
            if is_level || MESH_ATTRIBUTES.iter().any(|prefix| name.starts_with(prefix)) {
                continue;
            }
            let field = (name.clone(), value.as_str().map_or_else(|| value.to_string(), str::to_owned));
            if !fields.contains(&field) {
                fields.push(field);
            }
        }
    }
    fields
}

fn attribute<'a>(span: &'a SpanInfo, name: &str) -> Option<&'a str> {
    span.attributes.get(name).and_then(Value::as_str)
}

fn is_attempt(span: &SpanInfo) -> bool {
    span.attributes.contains_key(names::ATTEMPT)
}

fn is_calling(span: &SpanInfo) -> bool {
    matches!(&*span.kind, "client" | "producer")
}

fn is_serving(span: &SpanInfo) -> bool {
    matches!(&*span.kind, "server" | "consumer")
}

fn has_failed(span: &SpanInfo) -> bool {
    !matches!(&*span.status, "" | "ok")
}

fn human(us: u64) -> HumanDuration {
    HumanDuration(Duration::from_micros(us))
}
