//! A node's flight recorder, which retains the spans of some traces in memory, so that they can be viewed
//! without external tools.
//!
//! At the start of a trace, it decides whether to record it, and limits the number of such traces per second. It also
//! records every trace that OpenTelemetry samples. After the result, it decides how long to retain the trace: a
//! failed or slow one is *notable*. A notable call that was not recorded gets a *late* span (`recorder/late.rs`).

mod bucket;
mod dependencies;
pub(crate) mod fair;
mod kept;
mod late;
mod search;
mod sharing;
mod store;

use std::time::Duration;

use bucket::Bucket;
use fair::Class;
#[cfg(feature = "tracing-layer")]
pub(crate) use kept::{ALLOCATION_OVERHEAD_BYTES, json};
pub(crate) use kept::{RetainedSpan, TEXT_BYTES_MAX};
use late::LateLimit;
pub(crate) use late::{LateCall, UnretainedFailure};
use opentelemetry::{
    Context, KeyValue,
    trace::{SpanId, SpanKind, TraceContextExt as _, TraceId},
};
use parking_lot::Mutex;
pub(crate) use search::MayRead;
pub(crate) use sharing::KeptTrace;
use sharing::Unshared;
use store::TraceStore;
use tokio::time::Instant;
use tracing::Level;

use crate::{
    call::inherited::{self, Traced},
    config::{Config, deadline_after},
    random::Random,
    telemetry::{moment::Moment, names, text::truncated},
};

/// The recorder of a node.
pub(crate) struct Recorder {
    node: String,
    /// A call that takes at least this long counts as slow, and its trace is retained for longer.
    slow: Duration,
    /// Limits the rate of new retained traces.
    new_traces: Bucket,
    late_limit: LateLimit,
    /// Generates trace ids and span ids.
    ids: Random,
    store: Mutex<TraceStore>,
    unshared: Unshared,
}

/// A position in a retained trace: the trace id, and the parent for the next span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TracePosition {
    pub(crate) trace: TraceId,
    /// The parent for the next span. Invalid if the trace has an id but no span yet.
    pub(crate) span: SpanId,
    /// Whether that span is stored on this node.
    pub(crate) is_local: bool,
}

/// The decision whether to retain the trace of a new call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetentionDecision {
    No,
    /// The call starts a new, retained trace.
    StartsTrace,
    /// The call is retained if it is made by a handler whose trace is retained.
    Inherits,
}

/// An open span that will be stored when it ends.
#[derive(Debug)]
pub(crate) struct OpenSpan {
    pub(crate) position: TracePosition,
    pub(crate) span: RetainedSpan,
}

impl TracePosition {
    /// The position that the recorder has stored in `context`, or else the position of the context's span if
    /// that span is sampled.
    pub(crate) fn of(context: &Context) -> Option<Self> {
        context.get::<Self>().copied().or_else(|| Self::sampled(context))
    }

    /// The position of a sampled span.
    pub(crate) fn sampled(context: &Context) -> Option<Self> {
        Self::of_span(context).filter(|_| context.span().span_context().is_sampled())
    }

    /// The position of a span, sampled or not.
    pub(crate) fn of_span(context: &Context) -> Option<Self> {
        let span = context.span();
        let span = span.span_context();
        let position = Self { trace: span.trace_id(), span: span.span_id(), is_local: false };
        span.is_valid().then_some(position)
    }
}

impl Recorder {
    /// The recorder of the named node, if the configuration enables it.
    pub(crate) fn new(node: &str, config: &Config, random: &Random) -> Option<Self> {
        let per_second = config.kept_traces_per_second;
        (per_second > 0).then(|| Self {
            node: node.to_owned(),
            slow: config.slow_call,
            new_traces: Bucket::new(per_second),
            late_limit: LateLimit::new(),
            ids: Random::seeded(random.next()),
            store: Mutex::default(),
            unshared: Unshared::default(),
        })
    }

    /// Decides whether to retain the trace of a new call.
    #[inline]
    pub(crate) fn retention(&self) -> RetentionDecision {
        if !inherited::is_in_handler() && self.new_traces.take() {
            return RetentionDecision::StartsTrace;
        }
        match inherited::traced() {
            Traced::Context => RetentionDecision::Inherits,
            Traced::Undecided | Traced::Unsampled => RetentionDecision::No,
        }
    }

    /// Whether a call that ran for this time is notable. Adding to an instant is cheaper than subtracting two.
    #[inline]
    pub(crate) fn is_slow(&self, since: Instant, until: Instant) -> bool {
        until >= deadline_after(since, self.slow)
    }

    /// Decides whether work without a caller, such as a reminder, starts a recorded trace.
    pub(crate) fn admits_trace(&self) -> bool {
        self.new_traces.take()
    }

    /// Returns the position of a new child span of `parent_position`. If that is `None`, returns the position
    /// of the root span of a new trace.
    pub(crate) fn child_position(&self, parent_position: Option<TracePosition>) -> TracePosition {
        let trace =
            parent_position.map_or_else(|| new_trace(&self.ids), |parent_position| parent_position.trace);
        TracePosition { trace, span: self.new_span(), is_local: true }
    }

    /// Stores a finished span.
    pub(crate) fn store_span(&self, open: OpenSpan) {
        let OpenSpan { position, span } = open;
        let class = self.class_of(&span);
        self.add(position.trace, Some(span), class);
    }

    /// Stores a log event below `parent`. An error makes the trace notable.
    #[cfg_attr(not(feature = "tracing-layer"), expect(dead_code, reason = "only the layer has events"))]
    pub(crate) fn event(
        &self,
        parent: TracePosition,
        level: Level,
        message: String,
        mut fields: Vec<KeyValue>,
    ) {
        fields.insert(0, KeyValue::new(names::LEVEL, level.as_str()));
        let class = (level == Level::ERROR).then(|| Class::of_event(&["logged"], &message, &fields));
        let event = RetainedSpan {
            id: self.new_span(),
            parent: parent.span,
            name: message.into(),
            kind: SpanKind::Internal,
            is_root: false,
            is_event: true,
            since: Moment::now(),
            took: Duration::ZERO,
            status: None,
            detail: String::new(),
            attributes: fields,
        };
        self.add(parent.trace, Some(event), class);
    }

    /// The class in which a span makes its trace notable, if it does.
    fn class_of(&self, span: &RetainedSpan) -> Option<Class> {
        // A retry or a hedge may make up for a failed attempt.
        if let Some(status) = span.status.filter(|_| span.has_failed() && !span.has(names::ATTEMPT)) {
            let code = span.text(names::ERROR_CODE).unwrap_or_default();
            return Some(Class::new(&[&span.name, status.code(), &code], &span.detail));
        }
        if span.is_root && span.took >= self.slow {
            // Calls that are far slower than the usual slow ones are a shape of their own.
            let shape = span.took.as_millis().max(1).ilog2().into();
            return Some(Class { shape, ..Class::new(&[&span.name, "slow"], "") });
        }
        // The CLI prints the trace id of its call for a later lookup.
        (span.is_root && span.has(names::GUEST)).then(|| Class::new(&["requested"], ""))
    }

    #[cfg(feature = "opentelemetry")]
    pub(crate) fn retained_bytes(&self) -> usize {
        self.store.lock().bytes()
    }

    fn add(&self, trace: TraceId, span: Option<RetainedSpan>, class: Option<Class>) {
        let becomes_notable = self.store.lock().add(trace, span.map(RetainedSpan::bounded), class);
        if let Some(class) = class.filter(|_| becomes_notable) {
            self.unshared.add(trace, class);
        }
    }

    fn new_span(&self) -> SpanId {
        SpanId::from(self.ids.next().max(1))
    }
}

/// A new trace id.
pub(crate) fn new_trace(ids: &Random) -> TraceId {
    TraceId::from((u128::from(ids.next()) << 64 | u128::from(ids.next())).max(1))
}

impl_debug!(Recorder, it => { node: it.node });

#[cfg(test)]
mod tests;
