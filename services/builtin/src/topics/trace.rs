//! Trace propagation for messages, through the headers `traceparent` and `tracestate`.

use qmesh::trace::{MessageOperation, OperationType, TraceParent};

use crate::topics::{
    Item, Message, Publication, Published, TopicError, Topics,
    hub::{Hub, Phase},
};

impl Topics {
    /// Publishes the message of an external client or an operator. It gets headers only if its sender traces.
    pub(super) async fn publish_for_caller(
        &self,
        publication: &Publication,
    ) -> Result<Published, TopicError> {
        if TraceParent::current().is_none() {
            return self.publish_unchanged(publication).await;
        }
        Box::pin(self.publish_in_trace(publication)).await
    }

    /// Publishes a message inside a new child of the current span, and writes the new span into the message's
    /// trace headers. The headers stay unchanged if the message already has a trace context, or would become
    /// too large.
    pub(super) async fn publish_in_trace(&self, publication: &Publication) -> Result<Published, TopicError> {
        let (parts, node) = (publication.parts()?, self.0.node().await?);
        // `created`, below, links the span to the trace context that the message already carries.
        let operation = MessageOperation::new(OperationType::Send, "publish", parts.topic);
        let created = TraceParent::from_headers(parts.fields());
        let has_context =
            !created.is_none() || parts.fields().any(|(name, _)| name.eq_ignore_ascii_case("traceparent"));
        let Some(mut span) = node.message_span(operation.created(created)) else {
            return self.publish_unchanged(publication).await;
        };
        let add = |publication: Publication, (name, value): (&str, String)| publication.header(name, &value);
        let traced = (!has_context).then(|| span.as_parent().headers().fold(publication.clone(), add));
        let traced = traced.filter(|traced| traced.parts().is_ok_and(|parts| parts.check().is_ok()));
        self.publish_unchanged(traced.as_ref().unwrap_or(publication)).await.inspect_err(|_| span.fail(None))
    }
}

impl Message {
    /// The span in which the message was published. [`qmesh::trace::within`] continues its trace.
    #[must_use]
    pub fn trace_parent(&self) -> TraceParent {
        TraceParent::from_headers(self.headers())
    }
}

impl Hub {
    /// Records a receive span if the item is a message with a trace context.
    pub(super) fn trace_receipt(&self, item: &Item) {
        let Item::Message(message) = item else { return };
        if !message.has_headers() {
            return;
        }
        let created = message.trace_parent();
        if created.is_none() {
            return;
        }
        let node = match &self.publishing.lock().phase {
            Phase::Running { node, .. } => node.clone(),
            Phase::Starting | Phase::Stopped => return,
        };
        let operation = MessageOperation::new(OperationType::Receive, "receive", message.topic());
        drop(node.message_span(operation.created(created)));
    }
}
