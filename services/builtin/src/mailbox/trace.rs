//! Trace propagation for messages, through the headers `traceparent` and `tracestate`.

use qmesh::{
    NodeRef,
    trace::{MessageOperation, MessageSpan, OperationType, TraceParent},
};

use crate::mailbox::{Envelope, MailboxError, Message};

/// Starts the span of a send, if the current code runs in a trace. The span is written to the message's
/// headers as its *creation context* (OpenTelemetry's term), unless the message already has a context, is
/// signed, or has no space for the headers.
pub(super) fn begin_send(node: &NodeRef, message: &mut Message) -> Option<Box<MessageSpan>> {
    if TraceParent::resumable().is_none() {
        return None;
    }
    let operation = MessageOperation::new(OperationType::Send, "send", &message.recipient);
    let span = node.message_span(operation.id(&message.id).created(message.trace_parent()))?;
    if can_add_context(message) {
        message.add_headers_if_they_fit(span.as_parent().headers().collect());
    }
    Some(Box::new(span))
}

/// Like [`begin_send`], for the message of an external client or the CLI. It gets headers only if its sender traces:
/// the nodes may retain the call that carries it, which can also carry the messages of others.
pub(super) fn begin_send_for_caller(node: &NodeRef, message: &mut Message) -> Option<Box<MessageSpan>> {
    let is_traced = !TraceParent::current().is_none();
    if is_traced && can_add_context(message) { begin_send(node, message) } else { None }
}

fn can_add_context(message: &Message) -> bool {
    message.signature.is_none()
        && message.trace_parent().is_none()
        && !message.headers.keys().any(|name| name.eq_ignore_ascii_case("traceparent"))
}

/// Begins the span of a receiver, if the message has a creation context.
pub(super) fn begin_receiving(
    node: &NodeRef,
    kind: OperationType,
    name: &'static str,
    envelope: &Envelope,
) -> Option<Box<MessageSpan>> {
    let created = Some(envelope.trace_parent()).filter(|created| !created.is_none())?;
    let operation = MessageOperation::new(kind, name, &envelope.recipient);
    node.message_span(operation.id(&envelope.id).created(created)).map(Box::new)
}

/// Runs `work` inside the span, and ends the span with the result.
pub(super) async fn run<T>(
    span: Box<MessageSpan>,
    work: impl Future<Output = Result<T, MailboxError>>,
) -> Result<T, MailboxError> {
    let result = span.within(work).await;
    end(Some(span), result)
}

/// Ends a span with the result of its operation.
pub(super) fn end<T>(
    span: Option<Box<MessageSpan>>,
    result: Result<T, MailboxError>,
) -> Result<T, MailboxError> {
    match (span, &result) {
        (Some(mut span), Err(MailboxError::Failed(failure))) => span.fail(Some(failure)),
        (Some(mut span), Err(_)) => span.fail(None),
        _ => {}
    }
    result
}
