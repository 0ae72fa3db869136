//! Spans for queued messages, following OpenTelemetry's messaging conventions.
//!
//! These spans only continue existing traces, except for the late span of a consumer that has failed or was slow.

use std::fmt::Display;

use opentelemetry::{Context, KeyValue, trace::SpanKind};
use tokio::time::Instant;

use crate::{
    call::Failure,
    telemetry::{
        Telemetry,
        client::{TraceDecision, decide_sampling},
        moment::Moment,
        names::{self, MethodName, Status},
        parent::{TraceParent, Within},
        recorder::{LateCall, RetentionDecision},
        span::{Span, SpanParent},
        trace::Unsampled,
        tracer::NewSpan,
    },
};

/// The type of an operation on a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OperationType {
    /// The message is sent or published. The span is a child of the current span.
    Send,
    /// The message is delivered to a program that requested it. The span is a child of the message's creation
    /// context.
    Receive,
    /// The message is processed. The span is a child of the message's creation context.
    Process,
    /// The message's delivery is settled. The span is a child of the current span.
    Settle,
}

/// An operation on one message, for [`NodeRef::message_span`](crate::NodeRef::message_span).
#[derive(Clone, Debug)]
#[must_use]
pub struct MessageOperation<'a> {
    kind: OperationType,
    name: &'static str,
    destination: &'a str,
    id: Option<&'a str>,
    /// The creation context: the trace context that the message carries from its producer.
    created: TraceParent,
}

/// The span of a [`MessageOperation`], or of [other work](crate::NodeRef::span). It ends when it is dropped. If the
/// trace is not recorded on this node, the value only propagates the trace.
#[derive(Debug)]
pub struct MessageSpan {
    span: Span,
    /// The status to record if the operation was marked as failed.
    failed: Option<Status>,
    /// The text of the error, or empty.
    cause: String,
    records_causes: bool,
}

impl<'a> MessageOperation<'a> {
    /// Creates an operation with a name such as `publish` or `ack`, on a message of this queue or topic.
    pub fn new(kind: OperationType, name: &'static str, destination: &'a str) -> Self {
        Self { kind, name, destination, id: None, created: TraceParent::default() }
    }

    /// Sets the id of the message.
    pub const fn id(mut self, id: &'a str) -> Self {
        self.id = Some(id);
        self
    }

    /// Sets the creation context that the message carries. The span links to it.
    pub fn created(self, created: TraceParent) -> Self {
        Self { created, ..self }
    }

    /// Starts the span, if there is a trace to continue.
    pub(crate) fn begin(self, telemetry: &Telemetry, node: &str) -> Option<MessageSpan> {
        let (parent, links) = match self.kind {
            OperationType::Send | OperationType::Settle if TraceParent::resumable().is_none() => return None,
            OperationType::Send | OperationType::Settle => {
                (Context::current(), [self.created.clone().into_span(), None])
            }
            OperationType::Receive | OperationType::Process => {
                let links = [self.created.clone().into_span(), TraceParent::current().into_span()];
                (self.created.clone().context()?, links)
            }
        };
        let new = NewSpan {
            name: self.span_name().into(),
            kind: self.span_kind(),
            attributes: vec![KeyValue::new(names::NODE, node.to_owned())],
            links: links.into_iter().flatten().collect(),
            since: Moment::now(),
        };
        let mut span = start_below(telemetry, parent, RetentionDecision::Inherits, new);
        for attribute in self.attributes() {
            span.set_attribute(attribute);
        }
        Some(MessageSpan::new(telemetry, span))
    }

    /// Stores the span of an operation that was not recorded, if it has failed or was slow.
    pub(crate) fn store_late(&self, telemetry: &Telemetry, since: Instant, error: Option<&str>) {
        let status = if error.is_some() { Status::ServiceError } else { Status::Ok };
        let Some(recorder) = telemetry.recorder().filter(|recorder| recorder.is_notable(status, since))
        else {
            return;
        };
        let name = self.span_name();
        let late = LateCall {
            method: MethodName { service: &name, method: "" },
            kind: self.span_kind(),
            since,
            status,
            code: None,
            detail: error.filter(|_| telemetry.records_causes()).unwrap_or_default(),
            trace: None,
        };
        recorder.store_late(&late, &|attributes| attributes.extend(self.attributes()));
    }

    fn span_name(&self) -> String {
        format!("{} {}", self.name, self.destination)
    }

    const fn span_kind(&self) -> SpanKind {
        match self.kind {
            OperationType::Send if self.created.is_none() => SpanKind::Producer,
            OperationType::Process => SpanKind::Consumer,
            OperationType::Send | OperationType::Receive | OperationType::Settle => SpanKind::Client,
        }
    }

    fn attributes(&self) -> Vec<KeyValue> {
        let operation_type = match self.kind {
            OperationType::Send => "send",
            OperationType::Receive => "receive",
            OperationType::Process => "process",
            OperationType::Settle => "settle",
        };
        let mut attributes = vec![
            KeyValue::new(names::MESSAGING_SYSTEM, names::SYSTEM),
            KeyValue::new(names::OPERATION_NAME, self.name),
            KeyValue::new(names::OPERATION_TYPE, operation_type),
            KeyValue::new(names::DESTINATION, self.destination.to_owned()),
        ];
        attributes.extend(self.id.map(|id| KeyValue::new(names::MESSAGE_ID, id.to_owned())));
        attributes
    }
}

impl MessageSpan {
    const fn new(telemetry: &Telemetry, span: Span) -> Self {
        Self { span, failed: None, cause: String::new(), records_causes: telemetry.records_causes() }
    }

    pub(crate) fn resume(
        telemetry: &Telemetry,
        node: &str,
        name: &dyn Display,
        parent: &TraceParent,
    ) -> Option<Self> {
        let parent = parent.clone().context()?;
        let new = NewSpan {
            name: name.to_string().into(),
            attributes: vec![KeyValue::new(names::NODE, node.to_owned())],
            ..NewSpan::internal("", Moment::now())
        };
        let span = start_below(telemetry, parent, RetentionDecision::Inherits, new);
        Some(Self::new(telemetry, span))
    }

    /// Returns this span as a trace parent, for message headers or another process.
    #[must_use]
    pub fn as_parent(&self) -> TraceParent {
        TraceParent::of(self.span.as_parent())
    }

    /// Runs `work` so that its calls and messages are children of this span.
    pub fn within<F: Future>(&self, work: F) -> Within<F> {
        Within::new(Some(self.span.as_parent().clone().into_context()), work)
    }

    /// Marks the operation as failed, with a call's failure, or with a service error if `failure` is `None`.
    pub fn fail(&mut self, failure: Option<&Failure>) {
        if let Some(code) = failure.and_then(Failure::code) {
            self.span.set(names::ERROR_CODE, code.to_string());
        }
        let status = failure.map_or(Status::ServiceError, Status::of_failure);
        self.mark_failed(status, failure.map_or("", Failure::detail));
    }

    /// Marks the operation as failed with the program's own error. The text is subject to
    /// [`trace_causes`](crate::Config::trace_causes).
    pub fn fail_with(&mut self, error: &str) {
        self.mark_failed(Status::ServiceError, error);
    }

    fn mark_failed(&mut self, status: Status, cause: &str) {
        self.span.set(names::ERROR_TYPE, status.code());
        self.failed = Some(status);
        if self.records_causes {
            cause.clone_into(&mut self.cause);
        }
    }

    /// Returns `true` if the span belongs to a trace that the nodes record.
    #[must_use]
    pub const fn is_recorded(&self) -> bool {
        self.span.as_parent().retained.is_some()
    }
}

/// Starts a span for work that is not a call. If this node does not record the trace, the span only propagates it.
pub(super) fn start_below(
    telemetry: &Telemetry,
    parent: Context,
    retention: RetentionDecision,
    new: NewSpan,
) -> Span {
    let parent = SpanParent::of(parent);
    let Some(tracer) = telemetry.tracer() else { return Span::new(parent, None, None) };
    match decide_sampling(tracer, &parent.context, parent.retained, retention) {
        TraceDecision::Recorded(parent, is_exported) => tracer.start(new, &parent, is_exported),
        TraceDecision::Unrecorded(parent) => Span::new(parent, None, None),
        TraceDecision::Unsampled => {
            Span::new(SpanParent::of(parent.context.with_value(Unsampled)), None, None)
        }
        TraceDecision::Inherited => Span::new(parent, None, None),
    }
}

// === impl MessageSpan ===

impl Drop for MessageSpan {
    fn drop(&mut self) {
        match self.failed.filter(|_| !self.cause.is_empty()) {
            Some(status) => self.span.end_internal_with_error(status, &self.cause, Moment::now()),
            None => self.span.end_internal(self.failed, Moment::now()),
        }
    }
}
