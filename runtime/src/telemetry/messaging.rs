//! Spans for queued messages, following OpenTelemetry's messaging conventions.
//!
//! These spans only continue existing traces, so a message without a trace has no overhead.

use std::fmt::Display;

use crate::{
    call::Failure,
    telemetry::{
        Telemetry,
        client::{TraceDecision, decide_sampling},
        moment::Moment,
        names::{self, Status},
        open_telemetry::{Context, KeyValue, trace::SpanKind},
        parent::{TraceParent, Within},
        recorder::RetentionDecision,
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
        let is_creation = self.created.is_none();
        let (parent, links) = match self.kind {
            OperationType::Send | OperationType::Settle if TraceParent::resumable().is_none() => return None,
            OperationType::Send | OperationType::Settle => {
                (Context::current(), [self.created.into_span(), None])
            }
            OperationType::Receive | OperationType::Process => {
                let links = [self.created.clone().into_span(), TraceParent::current().into_span()];
                (self.created.context()?, links)
            }
        };
        let (operation_type, kind) = match self.kind {
            OperationType::Send if is_creation => ("send", SpanKind::Producer),
            OperationType::Send => ("send", SpanKind::Client),
            OperationType::Receive => ("receive", SpanKind::Client),
            OperationType::Process => ("process", SpanKind::Consumer),
            OperationType::Settle => ("settle", SpanKind::Client),
        };
        let new = NewSpan {
            name: format!("{} {}", self.name, self.destination).into(),
            kind,
            attributes: vec![KeyValue::new(names::NODE, node.to_owned())],
            links: links.into_iter().flatten().collect(),
            since: Moment::now(),
        };
        let mut span = start_below(telemetry, parent, RetentionDecision::Inherits, new);
        span.set(names::MESSAGING_SYSTEM, names::SYSTEM);
        span.set(names::OPERATION_NAME, self.name);
        span.set(names::OPERATION_TYPE, operation_type);
        span.set(names::DESTINATION, self.destination.to_owned());
        if let Some(id) = self.id {
            span.set(names::MESSAGE_ID, id.to_owned());
        }
        Some(MessageSpan { span, failed: None })
    }
}

impl MessageSpan {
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
        Some(Self { span, failed: None })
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
        let status = failure.map_or(Status::ServiceError, |failure| Status::Failed(failure.reason()));
        self.span.set(names::ERROR_TYPE, status.code());
        self.failed = Some(status);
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
        self.span.end_internal(self.failed, Moment::now());
    }
}
