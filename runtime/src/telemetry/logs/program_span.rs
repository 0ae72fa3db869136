//! A `tracing` span of the program, as a span of a trace.

use std::sync::Arc;

use opentelemetry::{Context, KeyValue, trace::TraceContextExt as _};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{fields::Fields, node_log::NodeLog};
use crate::telemetry::{
    moment::Moment,
    names::{self, Status},
    span::{Span, SpanParent},
    tracer::NewSpan,
};

/// A span that the program has created within a trace. It starts when it is first needed as a parent, because only
/// then has every other layer seen it.
#[derive(Debug)]
pub(super) struct ProgramSpan {
    node: Arc<NodeLog>,
    pub(super) since: Instant,
    /// The tracer may log, so this is never locked while the tracer runs.
    state: Mutex<State>,
}

/// Who exports a span.
#[derive(Debug)]
pub(super) enum Exporter {
    Node,
    /// Another layer, with its context for this span if that is known.
    OtherLayer(Option<Context>),
}

#[derive(Debug, Default)]
struct State {
    /// The span and its parent, until it starts.
    unstarted: Option<(NewSpan, Context)>,
    /// The parent for whatever happens in the span, once it has started.
    context: Option<Context>,
    /// `None` if the trace is only propagated.
    span: Option<Span>,
    fields: Fields,
    error: Option<String>,
}

impl ProgramSpan {
    pub(super) fn new(node: Arc<NodeLog>, name: &'static str, fields: Fields, parent: Context) -> Self {
        let attributes = vec![KeyValue::new(names::NODE, node.name.to_string())];
        let new = NewSpan { attributes, ..NewSpan::internal(name, Moment::now()) };
        Self {
            node,
            since: Instant::now(),
            state: Mutex::new(State { unstarted: Some((new, parent)), fields, ..State::default() }),
        }
    }

    /// Starts the span if necessary. Returns `None` while `exporter` runs, which may enter the span again.
    pub(super) fn context(&self, exporter: &dyn Fn() -> Exporter) -> Option<Context> {
        let unstarted = self.state.lock().unstarted.take();
        if let Some((new, parent)) = unstarted {
            self.start(new, SpanParent::of(parent), exporter());
        }
        self.state.lock().context.clone()
    }

    fn start(&self, new: NewSpan, mut parent: SpanParent, exporter: Exporter) {
        let position = parent.position();
        let is_exported = match exporter {
            Exporter::Node => parent.context.span().span_context().is_sampled(),
            Exporter::OtherLayer(Some(context)) => {
                parent = SpanParent { context, retained: position };
                false
            }
            Exporter::OtherLayer(None) => false,
        };
        let tracer = self.node.tracer.as_ref().filter(|_| position.is_some());
        let span = tracer.map(|tracer| tracer.start(new, &parent, is_exported));
        let context = span.as_ref().map_or(parent, |span| span.as_parent().clone()).into_context();
        let mut state = self.state.lock();
        (state.context, state.span) = (Some(context), span);
    }

    pub(super) fn update(&self, fields: Fields) {
        self.state.lock().fields.update(fields);
    }

    pub(super) fn fail(&self, error: String) {
        self.state.lock().error = Some(error);
    }

    /// Ends the span, which must have started.
    pub(super) fn end(&self) {
        let State { span, fields, mut error, .. } = std::mem::take(&mut *self.state.lock());
        let Some(mut span) = span else { return };
        if self.node.records_causes {
            let message = fields.message.map(|message| KeyValue::new("message", message));
            for attribute in fields.others.into_iter().chain(message) {
                span.set_attribute(attribute);
            }
        } else {
            error = error.map(|_| String::new());
        }
        match error {
            Some(error) => span.end_internal_with_error(Status::ServiceError, &error, Moment::now()),
            None => span.end_internal(None, Moment::now()),
        }
    }
}
