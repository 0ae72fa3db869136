//! Answers queries about the retained traces.

use std::time::Duration;

use super::{Recorder, RetainedSpan, store::RetainedTrace};
use crate::{
    report::{SpanInfo, TraceFilter, TraceInfo},
    telemetry::{
        names::{self, Status},
        open_telemetry::trace::{SpanKind, TraceId},
    },
};

/// Maximum spans in one response.
const ANSWER_SPANS_MAX: usize = 1024;
/// Maximum traces in one response.
const ANSWER_TRACES_MAX: usize = 1024;
/// Stands for a text that the reader may not see.
const WITHHELD: &str = "withheld, since the service restricts its callers; see `--trace-causes`";

/// Whether the reader may see the data of a service, or else of the work outside all services.
pub(crate) type MayRead<'a> = &'a dyn Fn(Option<&str>) -> bool;

/// A node's part of a trace, as one reader may see it.
struct Part<'a> {
    id: TraceId,
    stored: &'a RetainedTrace,
    /// Whether the reader gets keys, the texts of service errors, and the program's fields and events.
    shows_data: bool,
}

impl Recorder {
    /// The root calls on this node that match the filter, newest first.
    pub(crate) fn traces(&self, filter: &TraceFilter, may_read: MayRead<'_>) -> Vec<TraceInfo> {
        let max = usize::try_from(filter.max).unwrap_or(usize::MAX).min(ANSWER_TRACES_MAX);
        let text = filter.text.as_ref().map(|text| text.to_lowercase());
        let (store, mut found) = (self.store.lock(), Vec::new());
        for (id, stored) in store.traces() {
            if found.len() >= max {
                break;
            }
            let roots = stored.spans.iter().rev().filter(|span| span.is_root && matches_root(filter, span));
            let mut roots = roots.peekable();
            if roots.peek().is_none() {
                continue;
            }
            let part = Part::new(*id, stored, may_read);
            if part.matches(filter, text.as_deref()) {
                found.extend(roots.map(|root| part.summary(root, &self.node)));
            }
        }
        found.truncate(max);
        found
    }

    /// The spans of all traces whose id starts with `prefix`.
    pub(crate) fn spans(&self, prefix: &str, may_read: MayRead<'_>) -> Vec<SpanInfo> {
        let (store, mut found) = (self.store.lock(), Vec::new());
        for (id, stored) in store.traces() {
            if found.len() < ANSWER_SPANS_MAX && id.to_string().starts_with(prefix) {
                let room = ANSWER_SPANS_MAX - found.len();
                found.extend(Part::new(*id, stored, may_read).spans(&self.node, room));
            }
        }
        found
    }
}

// === impl Part ===

impl<'a> Part<'a> {
    fn new(id: TraceId, stored: &'a RetainedTrace, may_read: MayRead<'_>) -> Self {
        let is_served = |span: &RetainedSpan| {
            matches!(span.kind, SpanKind::Server | SpanKind::Consumer) && span.name.contains('/')
        };
        let mut shows_data = true;
        for span in stored.spans.iter().filter(|span| span.is_root || is_served(span)) {
            shows_data &= may_read(is_served(span).then(|| span.method().service));
        }
        // The spans of a running handler do not name their service yet.
        Self { id, stored, shows_data: shows_data && stored.spans.iter().any(|span| span.is_root) }
    }

    /// `text` is the filter's, in lower case. Withheld data matches nothing, or a search would reveal it.
    fn matches(&self, filter: &TraceFilter, text: Option<&str>) -> bool {
        let has_any = |matches: &dyn Fn(&RetainedSpan) -> bool| self.stored.spans.iter().any(matches);
        let has_method = |method| has_any(&|span| span.name == method || span.method().method == method);
        let has_key = |key| self.shows_data && has_any(&|span| span.text(names::KEY).as_deref() == Some(key));
        let has_text = |text| has_any(&|span| (self.shows_data || !span.has_data()) && span.mentions(text));
        filter.trace.as_deref().is_none_or(|prefix| self.id.to_string().starts_with(prefix))
            && filter.method.as_deref().is_none_or(has_method)
            && filter.key.as_deref().is_none_or(has_key)
            && text.is_none_or(has_text)
    }

    fn summary(&self, root: &RetainedSpan, node: &str) -> TraceInfo {
        let mut info = root.summary(self.id, node);
        // The last attempt is the one that has replied.
        let last_child = self.stored.spans.iter().rev().find(|span| span.parent == root.id);
        info.peer = info.peer.or_else(|| last_child?.text(names::PEER));
        // A caller does not know the text of a service's error.
        let is_cause = |span: &&RetainedSpan| span.status == root.status && !span.detail.is_empty();
        if info.detail.is_empty()
            && root.has_failed()
            && let Some(cause) = self.stored.spans.iter().find(is_cause)
        {
            info.detail.clone_from(&cause.detail);
        }
        if !self.shows_data {
            info.key = None;
            if root.has_data() && !info.detail.is_empty() {
                WITHHELD.clone_into(&mut info.detail);
            }
        }
        info
    }

    /// At most `room` spans. The first one says what is missing.
    fn spans(&self, node: &str, room: usize) -> Vec<SpanInfo> {
        let all = &self.stored.spans;
        let mut shown = Vec::new();
        for span in all.iter().filter(|span| self.shows_data || !span.is_event).take(room) {
            let mut info = span.info(self.id, node);
            if !self.shows_data {
                withhold(span, &mut info);
            }
            shown.push(info);
        }
        let left_out = self.stored.left_out + all.len().saturating_sub(room);
        let lacks_parent = |span: &RetainedSpan| !span.is_root && !all.iter().any(|it| it.id == span.parent);
        let notice = if left_out > 0 {
            format!("{node} has left out {left_out} spans and events, since the trace is too large")
        } else if all.iter().any(lacks_parent) {
            format!("some spans on {node} are still running, or were evicted")
        } else if !self.shows_data && all.iter().any(|span| span.is_event) {
            format!("the log events on {node} are {WITHHELD}")
        } else {
            return shown;
        };
        if let Some(first) = shown.first_mut() {
            first.attributes.insert(names::INCOMPLETE.to_owned(), notice.into());
        }
        shown
    }
}

/// Leaves what the mesh itself has recorded.
fn withhold(span: &RetainedSpan, info: &mut SpanInfo) {
    info.attributes.retain(|name, _| {
        let is_of_mesh = ["qmesh.", "messaging.", "network.", "server.", "error."];
        name != names::KEY && is_of_mesh.iter().any(|prefix| name.starts_with(prefix))
    });
    if span.has_data() && !info.detail.is_empty() {
        WITHHELD.clone_into(&mut info.detail);
    }
}

fn matches_root(filter: &TraceFilter, span: &RetainedSpan) -> bool {
    let matches_outcome = match filter.outcome.as_deref() {
        None => true,
        Some("failed") => span.has_failed(),
        Some("mesh_failure") => matches!(span.status, Some(Status::Failed(_))),
        Some(code) => span.status.is_some_and(|status| status.code() == code),
    };
    let (start, end) = span.unix_us();
    matches_outcome
        && filter.service.as_deref().is_none_or(|service| span.method().service == service)
        && span.took >= Duration::from_millis(filter.min_ms)
        && filter.max_ms.is_none_or(|max_ms| span.took <= Duration::from_millis(max_ms))
        && filter.from_unix_us.is_none_or(|from| end >= from)
        && filter.to_unix_us.is_none_or(|to| start <= to)
}
