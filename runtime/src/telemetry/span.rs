//! An open span, which goes to the program's tracer (it is *exported*), to the node's recorder (it is
//! *retained*), or to both.

use std::{
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use opentelemetry::{
    Array, Context, KeyValue, StringValue, Value,
    trace::{Status as SpanStatus, TraceContextExt as _},
};

use crate::{
    call::{Failure, handler_notes::AttributeValue},
    telemetry::{
        moment::Moment,
        names::{self, Status},
        recorder::{OpenSpan, Recorder, TEXT_BYTES_MAX, TracePosition},
        text::truncated,
    },
};

/// The parent of further spans.
#[derive(Clone, Debug, Default)]
pub(crate) struct SpanParent {
    /// The OpenTelemetry context.
    pub(crate) context: Context,
    /// The position in the recorder's trace. If `None`, the position of the span in `context` is used,
    /// provided that the span is sampled.
    pub(crate) retained: Option<TracePosition>,
}

/// An open span. It is lost if it is dropped before its end.
#[derive(Debug)]
pub(crate) struct Span {
    /// This span as the parent of further spans.
    as_parent: SpanParent,
    /// Whether this span is exported, and is therefore the context's span.
    pub(crate) is_exported: bool,
    /// The start of an exported span. It ends no earlier, even if the clock is set back.
    started: SystemTime,
    /// The recorder's copy of the span, if the trace is retained and the span has not ended.
    retained: Option<RecorderSpan>,
}

/// An open span, and the recorder that stores it when it ends.
#[derive(Debug)]
pub(crate) struct RecorderSpan {
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) open: OpenSpan,
}

impl SpanParent {
    /// Creates a parent from an OpenTelemetry context of this process, including any recorder position that
    /// is stored in the context.
    pub(crate) fn of(context: Context) -> Self {
        Self { retained: context.get().copied(), context }
    }

    /// The id of the trace as a string, if there is one.
    pub(crate) fn trace_id(&self) -> Option<String> {
        let span = self.context.span().span_context().clone();
        let uses_context_id = span.is_valid() && (span.is_sampled() || self.retained.is_none());
        let id = if uses_context_id {
            Some(span.trace_id())
        } else {
            self.retained.map(|position| position.trace)
        };
        id.map(|id| id.to_string())
    }

    /// The position in the retained trace, if there is one.
    pub(crate) fn position(&self) -> Option<TracePosition> {
        self.retained.or_else(|| TracePosition::sampled(&self.context))
    }

    /// The parent as an OpenTelemetry context, to make it current.
    pub(crate) fn into_context(self) -> Context {
        match self.retained {
            Some(position) => self.context.with_value(position),
            None => self.context,
        }
    }
}

impl Span {
    /// `exported_since` is the start of the span, if it is exported.
    pub(crate) fn new(
        as_parent: SpanParent,
        exported_since: Option<SystemTime>,
        retained: Option<RecorderSpan>,
    ) -> Self {
        let started = exported_since.unwrap_or(UNIX_EPOCH);
        Self { as_parent, is_exported: exported_since.is_some(), started, retained }
    }

    pub(crate) const fn as_parent(&self) -> &SpanParent {
        &self.as_parent
    }

    pub(crate) fn set(&mut self, key: &'static str, value: impl Into<Value>) {
        self.set_attribute(KeyValue::new(key, value));
    }

    pub(crate) fn set_attribute(&mut self, attribute: KeyValue) {
        if let Some(RecorderSpan { open, .. }) = &mut self.retained {
            open.span.attributes.push(attribute.clone());
        }
        if self.is_exported {
            self.as_parent.context.span().set_attribute(attribute);
        }
    }

    pub(crate) fn set_texts(&mut self, key: &'static str, texts: impl Iterator<Item = String>) {
        self.set(key, Value::Array(Array::String(texts.map(StringValue::from).collect())));
    }

    /// Ends the span with the call's result at the given time. Ending it again has no effect.
    pub(crate) fn end(&mut self, status: Status, at: Moment) {
        self.end_with_cause(status, "", at);
    }

    /// Like [`end`](Self::end), with the text of an error, which may be empty.
    pub(crate) fn end_with_cause(&mut self, status: Status, cause: &str, at: Moment) {
        let cause = truncated(cause, TEXT_BYTES_MAX);
        if let Some(RecorderSpan { open, .. }) = &mut self.retained {
            cause.clone_into(&mut open.span.detail);
        }
        if self.is_exported {
            let span = self.as_parent.context.span();
            for key in names::RPC_STATUS {
                span.set_attribute(KeyValue::new(key, status.code()));
            }
            // As in the metrics, every status but `Ok` is an error, including the service's own error.
            if status != Status::Ok {
                span.set_attribute(KeyValue::new(names::ERROR_TYPE, status.code()));
                let description = if cause.is_empty() { status.code() } else { cause };
                span.set_status(SpanStatus::error(description.to_owned()));
            }
            span.end_with_timestamp(at.wall.max(self.started));
        }
        self.store_in_recorder(Some(status), at);
    }

    /// Records the failure of the call.
    pub(crate) fn end_failed(&mut self, failure: &Failure) {
        self.set(names::OUTCOME, failure.outcome().name());
        if let Some(code) = failure.code() {
            self.set(names::ERROR_CODE, code.to_string());
        }
        self.end_with_cause(Status::of_failure(failure), failure.detail(), Moment::now());
    }

    /// Ends a span that is not itself a call, such as the queue or handler span, at the given time.
    pub(crate) fn end_internal(&mut self, failed: Option<Status>, at: Moment) {
        if self.is_exported {
            let span = self.as_parent.context.span();
            if let Some(status) = failed {
                span.set_status(SpanStatus::error(status.code()));
            }
            span.end_with_timestamp(at.wall.max(self.started));
        }
        self.store_in_recorder(failed, at);
    }

    /// Like [`end_internal`](Self::end_internal), for work that has failed with the text `error`.
    pub(crate) fn end_internal_with_error(&mut self, status: Status, error: &str, at: Moment) {
        let error = truncated(error, TEXT_BYTES_MAX);
        if let Some(RecorderSpan { open, .. }) = &mut self.retained {
            error.clone_into(&mut open.span.detail);
        }
        if self.is_exported {
            let span = self.as_parent.context.span();
            span.set_status(SpanStatus::error(error.to_owned()));
            span.end_with_timestamp(at.wall.max(self.started));
        }
        self.store_in_recorder(Some(status), at);
    }

    fn store_in_recorder(&mut self, status: Option<Status>, at: Moment) {
        if let Some(RecorderSpan { recorder, mut open }) = self.retained.take() {
            open.span.status = status;
            open.span.took = at.since(open.span.since);
            recorder.store_span(open);
        }
    }
}

/// Converts an attribute that a program has added.
pub(super) fn value_of(value: &AttributeValue) -> Value {
    match value {
        AttributeValue::Text(text) => text.clone().into(),
        AttributeValue::Number(number) => (*number).into(),
    }
}
