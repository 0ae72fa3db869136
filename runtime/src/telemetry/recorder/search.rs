//! Answers queries about the retained traces.

use std::time::Duration;

use opentelemetry::trace::{SpanKind, TraceId};

use super::{Recorder, RetainedSpan, TEXT_BYTES_MAX, store::RetainedTrace};
use crate::{
    report::{SpanInfo, TraceFilter, TraceInfo, WITHHELD},
    telemetry::{
        names::{self, Status},
        text::truncated,
    },
};

/// Maximum spans in one response.
const ANSWER_SPANS_MAX: usize = 1024;
/// Maximum traces in one response.
const ANSWER_TRACES_MAX: usize = 1024;

/// Whether the reader may see the data of a service, or else of the work outside all services.
pub(crate) type MayRead<'a> = &'a dyn Fn(Option<&str>) -> bool;

/// A node's part of a trace, as one reader may see it.
struct Part<'a> {
    id: TraceId,
    node: &'a str,
    stored: &'a RetainedTrace,
    may_read: MayRead<'a>,
}

impl Recorder {
    /// The calls on this node that match the filter, newest first.
    pub(crate) fn traces(&self, filter: &TraceFilter, may_read: MayRead<'_>) -> Vec<TraceInfo> {
        let max = usize::try_from(filter.max).unwrap_or(usize::MAX).min(ANSWER_TRACES_MAX);
        let text = filter.text.as_ref().map(|text| text.to_lowercase());
        let (store, mut found) = (self.store.lock(), Vec::new());
        for (id, stored) in store.traces() {
            if found.len() >= max {
                break;
            }
            let calls = matching_calls(filter, stored);
            if calls.is_empty() {
                continue;
            }
            let part = Part { id: *id, node: &self.node, stored, may_read };
            if part.matches(filter, text.as_deref()) {
                found.extend(calls.into_iter().map(|call| part.summary(call)));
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
                found.extend(Part { id: *id, node: &self.node, stored, may_read }.spans(room));
            }
        }
        found
    }
}

// === impl Part ===

impl Part<'_> {
    /// Whether the reader gets a span's key, error text and fields. The service of the nearest call decides that.
    fn shows_data(&self, span: &RetainedSpan) -> bool {
        let mut span = span;
        // The limit ends a cycle, which the ids of another node could form.
        for _ in &self.stored.spans {
            if span.kind != SpanKind::Internal && span.name.contains('/') && !span.has(names::DESTINATION) {
                // Another node's instance may have rules that this node's lacks, so it counts as unknown.
                let service = if self.is_sent_elsewhere(span) { "" } else { span.method().service };
                return (self.may_read)(Some(service));
            }
            if span.is_root {
                return (self.may_read)(None);
            }
            let Some(parent) = self.stored.spans.iter().find(|it| it.id == span.parent) else { break };
            span = parent;
        }
        // The spans of a running handler do not name their service yet, which counts like an unknown service.
        (self.may_read)(Some(""))
    }

    /// Whether this is a call or an attempt that went to another node.
    fn is_sent_elsewhere(&self, call: &RetainedSpan) -> bool {
        let is_outgoing = |span: &RetainedSpan| matches!(span.kind, SpanKind::Client | SpanKind::Producer);
        let is_remote = |span: &RetainedSpan| {
            is_outgoing(span) && span.text(names::PEER).is_some_and(|peer| peer != self.node)
        };
        let mut attempts = self.stored.spans.iter().filter(|span| span.parent == call.id);
        is_outgoing(call) && (is_remote(call) || attempts.any(is_remote))
    }

    /// `text` is the filter's, in lower case. Withheld data matches nothing, or a search would reveal it.
    fn matches(&self, filter: &TraceFilter, text: Option<&str>) -> bool {
        let has_any = |matches: &dyn Fn(&RetainedSpan) -> bool| self.stored.spans.iter().any(matches);
        let has_method = |method| has_any(&|span| span.name == method || span.method().method == method);
        let has_key =
            |key| has_any(&|span| span.text(names::KEY).as_deref() == Some(key) && self.shows_data(span));
        let has_text =
            |text| has_any(&|span| span.mentions(text) && (!span.has_data() || self.shows_data(span)));
        filter.trace.as_deref().is_none_or(|prefix| self.id.to_string().starts_with(prefix))
            && filter.method.as_deref().is_none_or(has_method)
            && filter.key.as_deref().is_none_or(has_key)
            && text.is_none_or(has_text)
    }

    /// Whether `ancestor` is among the ancestors of `span`.
    fn is_below(&self, span: &RetainedSpan, ancestor: &RetainedSpan) -> bool {
        let all = &self.stored.spans;
        let parents = std::iter::successors(Some(span.parent), |id| {
            all.iter().find(|it| it.id == *id).map(|it| it.parent)
        });
        // The limit ends a cycle.
        parents.take(all.len()).any(|id| id == ancestor.id)
    }

    /// The span's detail with the message of its uncaught exception, if the reader may see that. A worker tells
    /// its caller only the class, and logs the rest.
    fn detail_with_exception(&self, span: &RetainedSpan) -> Option<String> {
        if span.detail.is_empty() {
            return None;
        }
        let is_named = |class: String| class.rsplit('.').next().is_some_and(|it| span.detail.ends_with(it));
        let event = self.stored.spans.iter().rev().find(|event| {
            event.is_event
                && event.text(names::EXCEPTION_TYPE).is_some_and(is_named)
                && self.is_below(event, span)
        })?;
        let message = event.text(names::EXCEPTION_MESSAGE)?;
        let detail = format!("{}: {message}", span.detail);
        (!message.is_empty() && self.shows_data(event)).then(|| truncated(&detail, TEXT_BYTES_MAX).to_owned())
    }

    fn summary(&self, root: &RetainedSpan) -> TraceInfo {
        let mut info = root.summary(self.id, self.node);
        // The last attempt is the one that has replied.
        let last_child = self.stored.spans.iter().rev().find(|span| span.parent == root.id);
        info.peer = info.peer.or_else(|| last_child?.text(names::PEER));
        // A caller does not know the text of a service's error.
        let is_cause = |span: &&RetainedSpan| span.status == root.status && !span.detail.is_empty();
        let cause = if root.has_failed() {
            [root].into_iter().chain(&self.stored.spans).find(is_cause)
        } else {
            None
        };
        if let Some(cause) = cause {
            let is_shown = !cause.has_data() || self.shows_data(cause);
            if is_shown { &cause.detail } else { WITHHELD }.clone_into(&mut info.detail);
            if is_shown && let Some(detail) = self.detail_with_exception(cause) {
                info.detail = detail;
            }
        }
        info.key = info.key.filter(|_| self.shows_data(root));
        info
    }

    /// At most `room` spans. The first one says what is missing.
    fn spans(&self, room: usize) -> Vec<SpanInfo> {
        let node = self.node;
        let all = &self.stored.spans;
        let (mut shown, mut lacks_events) = (Vec::new(), false);
        for span in all.iter().take(room) {
            let mut info = span.info(self.id, node);
            if let Some(detail) = self.detail_with_exception(span) {
                info.detail = detail;
            }
            if !self.shows_data(span) {
                if span.is_event {
                    lacks_events = true;
                    continue;
                }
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
        } else if lacks_events {
            format!("some log events on {node} are {WITHHELD}")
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

/// The root calls that match, or else one that was served inside them. A call to a service on the same node is no root.
fn matching_calls<'a>(filter: &TraceFilter, stored: &'a RetainedTrace) -> Vec<&'a RetainedSpan> {
    let matching = || stored.spans.iter().rev().filter(|span| matches_call(filter, span));
    let mut calls: Vec<_> = matching().filter(|span| span.is_root).collect();
    let selects_calls =
        filter.service.is_some() || filter.outcome.is_some() || filter.min_ms > 0 || filter.max_ms.is_some();
    if calls.is_empty() && selects_calls {
        calls.extend(matching().find(|span| matches!(span.kind, SpanKind::Server | SpanKind::Consumer)));
    }
    calls
}

fn matches_call(filter: &TraceFilter, span: &RetainedSpan) -> bool {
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
