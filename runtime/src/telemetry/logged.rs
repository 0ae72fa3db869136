//! Runs a call's handler within a `tracing` span that identifies the call in the log.

use std::sync::Arc;

use opentelemetry::{
    Context,
    trace::{SpanContext, TraceContextExt as _},
};
use tokio::time::Instant;

use crate::{
    call::{
        LogSpan, SharedLogSpan,
        handler_notes::HandlerNotes,
        inherited::{HandlerEnd, Observer, Traced},
    },
    telemetry::{server::QueuedCall, span::SpanParent, trace::Unsampled},
};

/// A running handler whose log lines identify its call.
#[derive(Debug)]
pub(super) struct LoggedHandler {
    log_span: Arc<LogSpan>,
    is_shared: bool,
    /// Observes the handler for traces and metrics.
    observer: Option<Box<dyn Observer>>,
}

impl LoggedHandler {
    /// Creates the span for a handler that starts now, and returns an observer that wraps `observer` and runs
    /// the handler in that span. Returns `observer` unchanged if no subscriber is interested in the span.
    #[cold]
    pub(super) fn begin(
        call: &QueuedCall<'_>,
        shared: &SharedLogSpan,
        traced: Traced,
        observer: Option<Box<dyn Observer>>,
    ) -> Option<Box<dyn Observer>> {
        if traced != Traced::Context && LogSpan::is_shareable() {
            let log_span = shared.of_method(call.method.0, || span_of_call(call, None));
            return Some(Box::new(Self { log_span, is_shared: true, observer }));
        }
        let mut log_span = None;
        let mut begin = || {
            let current = Context::current();
            let trace = (traced == Traced::Context).then(|| current.clone());
            // A program may export its `tracing` spans. Those spans belong to the call's trace, so if that
            // trace is not sampled, attach an empty span context to keep them from being exported as part of
            // it.
            let is_unsampled = traced == Traced::Unsampled || current.get::<Unsampled>().is_some();
            let _unsampled =
                is_unsampled.then(|| current.with_remote_span_context(SpanContext::NONE).attach());
            log_span = Some(span_of_call(call, trace));
        };
        match &observer {
            Some(observer) => observer.poll_within(&mut begin),
            None => begin(),
        }
        match log_span.filter(|span| !span.is_empty()) {
            Some(log_span) => {
                Some(Box::new(Self { log_span: Arc::new(log_span), is_shared: false, observer }))
            }
            None => observer,
        }
    }
}

/// `context` is the call's trace, if it has one.
#[cfg_attr(
    not(feature = "tracing-layer"),
    expect(clippy::needless_pass_by_value, reason = "the layer keeps it")
)]
fn span_of_call(call: &QueuedCall<'_>, context: Option<Context>) -> LogSpan {
    let (service, method) = (&call.service.service, call.method.1.name);
    let trace = context.as_ref().and_then(|context| SpanParent::of(context.clone()).trace_id());
    let span = LogSpan::of_call(service, method, call.caller, trace);
    #[cfg(feature = "tracing-layer")]
    if let Some(log) = &call.service.sink.log {
        super::logs::TracingLayer::describe(&span, log, (service, method), context);
    }
    span
}

// === impl LoggedHandler ===

impl Observer for LoggedHandler {
    fn poll_within(&self, poll: &mut dyn FnMut()) {
        let mut poll = || self.log_span.run(&mut *poll);
        match &self.observer {
            Some(observer) => observer.poll_within(&mut poll),
            None => poll(),
        }
    }

    fn is_reusable(&self) -> bool {
        self.is_shared && self.observer.is_none()
    }

    fn answered(&mut self, at: Instant) {
        if let Some(observer) = &mut self.observer {
            observer.answered(at);
        }
    }

    fn ended(self: Box<Self>, how: HandlerEnd, notes: Option<&HandlerNotes>) {
        if let Some(observer) = self.observer {
            observer.ended(how, notes);
        }
    }
}
