//! An open span, which goes to the program's tracer, the node's recorder, or both.

use std::sync::Arc;

use crate::{
    call::Failure,
    telemetry::{
        moment::Moment,
        names::{self, Status},
        open_telemetry::{
            Array, Context, KeyValue, StringValue, Value,
            trace::{Status as SpanStatus, TraceContextExt as _},
        },
        recorder::{OpenSpan, Recorder, TracePosition},
    },
};

/// The parent of further spans.
#[derive(Clone, Debug, Default)]
pub(crate) struct SpanParent {
    /// The OpenTelemetry context.
    pub(crate) context: Context,
    /// The position in the recorder's trace, if it differs from the context's.
    pub(crate) kept: Option<TracePosition>,
}

/// An open span. It is lost if it is dropped before its end.
#[derive(Debug)]
pub(crate) struct Span {
    /// This span as the parent of further spans.
    below: SpanParent,
    /// Whether this span is exported, and is therefore the context's span.
    pub(crate) is_exported: bool,
    kept: Option<RecorderSpan>,
}

/// An open span, and the recorder that stores it when it ends.
#[derive(Debug)]
pub(crate) struct RecorderSpan {
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) open: OpenSpan,
}

impl SpanParent {
    /// The parent for spans below a context of this process.
    pub(crate) fn of(context: Context) -> Self {
        Self { kept: context.get().copied(), context }
    }

    /// The id of the trace as a string, if there is one.
    pub(crate) fn trace_id(&self) -> Option<String> {
        let span = self.context.span().span_context().clone();
        let own = span.is_valid() && (span.is_sampled() || self.kept.is_none());
        let id = if own { Some(span.trace_id()) } else { self.kept.map(|position| position.trace) };
        id.map(|id| id.to_string())
    }

    /// The position in the retained trace, if there is one.
    pub(crate) fn position(&self) -> Option<TracePosition> {
        self.kept.or_else(|| TracePosition::sampled(&self.context))
    }

    /// The parent as an OpenTelemetry context, to make it current.
    pub(crate) fn into_context(self) -> Context {
        match self.kept {
            Some(position) => self.context.with_value(position),
            None => self.context,
        }
    }
}

impl Span {
    pub(crate) const fn new(below: SpanParent, is_exported: bool, kept: Option<RecorderSpan>) -> Self {
        Self { below, is_exported, kept }
    }

    pub(crate) const fn below(&self) -> &SpanParent {
        &self.below
    }

    pub(crate) fn set(&mut self, key: &'static str, value: impl Into<Value>) {
        let attribute = KeyValue::new(key, value);
        if let Some(RecorderSpan { open, .. }) = &mut self.kept {
            open.span.attributes.push(attribute.clone());
        }
        if self.is_exported {
            self.below.context.span().set_attribute(attribute);
        }
    }

    pub(crate) fn set_texts(&mut self, key: &'static str, texts: impl Iterator<Item = String>) {
        self.set(key, Value::Array(Array::String(texts.map(StringValue::from).collect())));
    }

    /// Ends the span with the call's result at the given time. Ending it again has no effect.
    pub(crate) fn end(&mut self, status: Status, at: Moment) {
        if self.is_exported {
            let span = self.below.context.span();
            span.set_attribute(KeyValue::new(names::RPC_STATUS, status.code()));
            // As in the metrics, every status but `Ok` is an error, including the service's own error.
            if status != Status::Ok {
                span.set_attribute(KeyValue::new(names::ERROR_TYPE, status.code()));
                span.set_status(SpanStatus::error(status.code()));
            }
            span.end_with_timestamp(at.wall);
        }
        self.keep(Some(status), at);
    }

    /// Records the failure of the call.
    pub(crate) fn end_failed(&mut self, failure: &Failure) {
        let status = Status::Failed(failure.reason());
        let outcome = names::outcome_code(failure.outcome());
        if self.is_exported {
            let span = self.below.context.span();
            span.set_attribute(KeyValue::new(names::RPC_STATUS, status.code()));
            span.set_attribute(KeyValue::new(names::ERROR_TYPE, status.code()));
            span.set_attribute(KeyValue::new(names::OUTCOME, outcome));
            span.set_status(SpanStatus::error(failure.detail().to_owned()));
            span.end();
        }
        if let Some(RecorderSpan { open, .. }) = &mut self.kept {
            open.span.attributes.push(KeyValue::new(names::OUTCOME, outcome));
            failure.detail().clone_into(&mut open.span.detail);
        }
        self.keep(Some(status), Moment::now());
    }

    /// Ends a span that is not itself a call, such as the queue or handler span, at the given time.
    pub(crate) fn end_internal(&mut self, failed: Option<Status>, at: Moment) {
        if self.is_exported {
            let span = self.below.context.span();
            if let Some(status) = failed {
                span.set_status(SpanStatus::error(status.code()));
            }
            span.end_with_timestamp(at.wall);
        }
        self.keep(failed, at);
    }

    fn keep(&mut self, status: Option<Status>, at: Moment) {
        if let Some(RecorderSpan { recorder, mut open }) = self.kept.take() {
            open.span.status = status;
            open.span.took = at.since(open.span.since);
            recorder.keep(open);
        }
    }
}
