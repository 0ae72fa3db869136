//! The caller's side of a trace: one span for the whole call, and one for each attempt.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering::Relaxed},
};

use opentelemetry::{
    Context,
    baggage::BaggageExt as _,
    trace::{SpanKind, TraceContextExt as _},
};
use tokio::time::Instant;

use crate::{
    call::{
        Caller, Failure, Method, Reason,
        inherited::{self, Traced},
    },
    contract::Code,
    telemetry::{
        Telemetry,
        history::Sample,
        meter::CallMetrics,
        moment::Moment,
        names::{self, MethodName, Status},
        recorder::{RetentionDecision, TracePosition},
        span::{Span, SpanParent, value_of},
        summary::CallSummary,
        trace::{Attempts, Trace, TraceContext, Unsampled, is_decided},
        tracer::{Decided, Tracer},
        watch::WatchedCall,
    },
};

/// A traced or measured call, from its first poll to its completion. Dropping it earlier records a
/// cancellation.
#[derive(Default)]
pub(crate) struct RecordedCall {
    span: Option<Box<Span>>,
    /// If the call is measured: its start time, the service's metrics, and the index of its method.
    measured: Option<(Instant, Arc<CallMetrics>, usize)>,
    /// Set while a control client is watching the node's calls.
    watched_call: Option<Arc<WatchedCall>>,
    /// Set if the node's history measures the call.
    sample: Option<Sample>,
    /// The text of its [`CallSummary`], or empty.
    summary: String,
}

/// The span of one attempt of a recorded call.
pub(crate) struct Attempt(Span);

/// Whether a call has a reply, which determines its span kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallShape {
    /// A call with a reply.
    Call,
    /// A one-way send.
    Send,
}

/// The trace context sent with a call, and its span if the call is recorded here.
struct CallSpan {
    trace: Trace,
    span: Option<Box<Span>>,
}

/// The trace context sent with a call, and the call's `RecordedCall` if it is traced or measured.
pub(crate) struct CallTrace {
    pub(crate) trace: Trace,
    pub(crate) recorded: Option<RecordedCall>,
}

/// A recorded attempt, and the trace context sent with it.
pub(crate) struct TracedAttempt {
    pub(crate) trace: Trace,
    pub(crate) attempt: Attempt,
}

impl CallShape {
    pub(crate) const fn of(method: &Method) -> Self {
        if method.one_way { Self::Send } else { Self::Call }
    }

    /// Returns the span kind for the serving side if `is_served`, and otherwise for the calling side.
    ///
    /// A one-way send uses producer and consumer spans, because a client span implies waiting for a reply.
    /// The service's span starts after the sender's span has ended. Under a client span, tools would misread
    /// that as clock skew, and the gap as network time.
    pub(crate) const fn kind(self, is_served: bool) -> SpanKind {
        match (self, is_served) {
            (Self::Call, false) => SpanKind::Client,
            (Self::Call, true) => SpanKind::Server,
            (Self::Send, false) => SpanKind::Producer,
            (Self::Send, true) => SpanKind::Consumer,
        }
    }
}

/// The sampling decision for a call.
pub(crate) enum TraceDecision {
    /// The call propagates the trace context of the handler that makes it, and is not recorded.
    Inherited,
    /// There is no trace, and nothing else to propagate.
    Unsampled,
    /// The trace is propagated, but not recorded here.
    Unrecorded(SpanParent),
    /// The trace is recorded here, under this parent. The flag is set if the trace is also exported.
    Recorded(SpanParent, bool),
}

/// The metrics of a service's client side, and the index of the called method in those metrics.
pub(crate) struct MeasuredMethod<'a> {
    pub(crate) metrics: &'a Arc<CallMetrics>,
    pub(crate) number: usize,
}

/// Starts the trace of a call, with a span if it is recorded.
#[cold]
pub(crate) fn begin(
    telemetry: &Telemetry,
    target: MethodName<'_>,
    shape: CallShape,
    metered: Option<MeasuredMethod<'_>>,
    retention: RetentionDecision,
) -> CallTrace {
    let CallSpan { trace, span } = match telemetry.tracer() {
        Some(tracer) => begin_span(tracer, target.service, target.method, shape, retention),
        None => CallSpan { trace: Trace::inherited(), span: None },
    };
    let measured = metered.map(|MeasuredMethod { metrics, number }| {
        metrics.totals().start();
        (Instant::now(), Arc::clone(metrics), number)
    });
    let is_recorded = span.is_some() || measured.is_some();
    CallTrace {
        trace,
        recorded: is_recorded.then(|| RecordedCall {
            span,
            measured,
            watched_call: None,
            sample: None,
            summary: String::new(),
        }),
    }
}

/// Like [`begin`], for a call that this node makes on behalf of another caller. `incoming` is that caller's
/// trace context.
pub(crate) fn begin_on_behalf(
    telemetry: &Telemetry,
    incoming: Trace,
    target: MethodName<'_>,
    metered: Option<MeasuredMethod<'_>>,
) -> CallTrace {
    match &incoming {
        Trace::Undecided => begin(telemetry, target, CallShape::Call, metered, telemetry.retention()),
        Trace::Of(trace) if telemetry.tracer().is_some() => {
            let _attached = trace.span_parent.clone().into_context().attach();
            // The nodes also retain a trace that the caller's own sampler has declined.
            let is_new = trace.span_parent.position().is_none()
                && telemetry.retention() == RetentionDecision::StartsTrace;
            let retention = if is_new { RetentionDecision::StartsTrace } else { RetentionDecision::Inherits };
            begin(telemetry, target, CallShape::Call, metered, retention)
        }
        Trace::Unsampled | Trace::Of(_) => {
            let CallTrace { recorded, .. } =
                begin(&telemetry.untraced(), target, CallShape::Call, metered, RetentionDecision::No);
            CallTrace { trace: incoming, recorded }
        }
    }
}

/// Makes the sampling decision for a call.
pub(crate) fn decide_sampling(
    tracer: &Tracer,
    context: &Context,
    retained: Option<TracePosition>,
    retention: RetentionDecision,
) -> TraceDecision {
    // `retained` is the call's position in a trace that the flight recorder retains, if any. `Decided` and
    // `Unsampled` below are marker values that store the decision in the context.
    let is_undecided = !is_decided(context);
    let starts_sampled = is_undecided && tracer.samples();
    let is_sampled = || context.span().span_context().is_sampled();
    let is_exported = tracer.exports() && (starts_sampled || is_sampled());
    let is_retained = || {
        retained.is_some()
            || retention == RetentionDecision::StartsTrace
            || TracePosition::sampled(context).is_some()
    };
    let span_parent = |context| SpanParent { context, retained };
    if is_exported || (tracer.recorder().is_some() && is_retained()) {
        let context = if starts_sampled {
            context.with_value(Decided)
        } else if is_undecided && tracer.exports() {
            context.with_value(Unsampled)
        } else {
            context.clone()
        };
        return TraceDecision::Recorded(span_parent(context), is_exported);
    }
    if !tracer.exports() {
        return TraceDecision::Inherited;
    }
    if !is_undecided {
        return TraceDecision::Unrecorded(span_parent(context.clone()));
    }
    if retained.is_some() || !context.baggage().is_empty() {
        return TraceDecision::Unrecorded(span_parent(context.with_value(Unsampled)));
    }
    TraceDecision::Unsampled
}

fn begin_span(
    tracer: &Arc<Tracer>,
    service: &str,
    method: &str,
    shape: CallShape,
    retention: RetentionDecision,
) -> CallSpan {
    if inherited::traced() == Traced::Unsampled && retention != RetentionDecision::StartsTrace {
        return CallSpan { trace: Trace::Unsampled, span: None };
    }
    let decision = Context::map_current(|current| {
        // If retention starts with this call, reuse the trace id of the current OpenTelemetry span, so that
        // the trace has the same id everywhere.
        let current_position =
            || TracePosition::of_span(current).filter(|_| retention == RetentionDecision::StartsTrace);
        decide_sampling(tracer, current, current.get().copied().or_else(current_position), retention)
    });
    match decision {
        TraceDecision::Inherited => CallSpan { trace: Trace::inherited(), span: None },
        TraceDecision::Unsampled => CallSpan { trace: Trace::Unsampled, span: None },
        TraceDecision::Unrecorded(span_parent) => {
            CallSpan { trace: Trace::of(span_parent, None), span: None }
        }
        TraceDecision::Recorded(span_parent, is_exported) => {
            let kind = shape.kind(false);
            let method = names::method(service, method);
            let span = tracer.start_call(method.clone(), kind, Moment::now(), &span_parent, is_exported);
            let tracer = Arc::clone(tracer);
            let attempts = Attempts { tracer, is_exported, method, count: AtomicU32::new(0) };
            CallSpan {
                trace: Trace::of(span.as_parent().clone(), Some(attempts)),
                span: Some(Box::new(span)),
            }
        }
    }
}

impl RecordedCall {
    /// Adds live monitoring to a call, if a control client is watching.
    pub(crate) fn watched(recorded: Option<Self>, watched_call: Option<Arc<WatchedCall>>) -> Option<Self> {
        let Some(watched_call) = watched_call else { return recorded };
        let mut recorded = recorded.unwrap_or_default();
        recorded.watched_call = Some(watched_call);
        Some(recorded)
    }

    /// Measures a call for the node's history.
    pub(crate) fn add_sample(recorded: &mut Option<Box<Self>>, sample: Option<Sample>) {
        recorded.get_or_insert_default().sample = sample;
    }

    /// Marks the call as requested by the control client `guest`.
    pub(crate) fn requested_by(mut self, guest: &Caller) -> Self {
        if let Some(span) = &mut self.span {
            span.set(names::GUEST, guest.to_string());
        }
        self
    }

    /// Adds the key of the call, and the code of its error, to its span.
    pub(crate) fn describe(&mut self, telemetry: &Telemetry, key: Option<&str>, code: Option<Code>) {
        let Some(span) = &mut self.span else { return };
        if let Some(key) = key.filter(|_| telemetry.records_causes()) {
            span.set(names::KEY, key.to_owned());
        }
        if let Some(code) = code {
            span.set(names::ERROR_CODE, code.to_string());
        }
    }

    /// Adds the caller's own description to the call's span, and to its taps if they may show it to every member.
    pub(crate) fn summarize(&mut self, summarize: &dyn Fn() -> CallSummary, is_shown: &dyn Fn() -> bool) {
        if self.span.is_none() && self.watched_call.is_none() {
            return;
        }
        let CallSummary { text, attributes } = summarize();
        if let Some(watched_call) = self.watched_call.as_ref().filter(|_| is_shown()) {
            watched_call.set_summary(&text);
        }
        self.summary = text;
        let Some(span) = &mut self.span else { return };
        for (name, value) in &attributes {
            span.set(name, value_of(value));
        }
    }

    /// Records the duration in other metrics than those that the call has started with.
    pub(crate) fn measure_in(&mut self, other: Arc<CallMetrics>) {
        if let Some((_, metrics, _)) = &mut self.measured {
            *metrics = other;
        }
    }

    /// Whether the call has a span.
    pub(crate) const fn has_span(&self) -> bool {
        self.span.is_some()
    }

    /// Records the end of the call.
    pub(crate) fn end<T, E>(mut self, answer: &Result<Result<T, E>, Failure>) {
        self.finish(Status::of(answer));
    }

    fn finish(&mut self, status: Result<Status, &Failure>) {
        if let Some((since, metered, method)) = self.measured.take() {
            metered.totals().end(names::end_of(status));
            let recorded_status = status.unwrap_or_else(Status::of_failure);
            metered.record_duration(method, recorded_status, since.elapsed());
        }
        if let Some(watched_call) = self.watched_call.take() {
            watched_call.end(status.unwrap_or_else(Status::of_failure), status.err());
        }
        let Some(mut span) = self.span.take() else { return };
        match status {
            Ok(status) => span.end_with_cause(status, &self.summary, Moment::now()),
            Err(failure) => {
                if let Some(node) = failure.endpoint() {
                    span.set(names::PEER, node.to_owned());
                }
                span.end_failed(failure);
            }
        }
    }
}

impl Attempt {
    /// Starts the next attempt of a recorded call, and returns the trace context to send with it. `describe`
    /// adds the attempt's destination to the span.
    #[cold]
    pub(crate) fn begin(
        trace: &TraceContext,
        retries_left: u32,
        describe: impl FnOnce(&mut Span),
    ) -> Option<TracedAttempt> {
        let Attempts { tracer, is_exported, method, count } = trace.attempts.as_ref()?;
        let mut span = tracer.start_call(
            method.clone(),
            SpanKind::Client,
            Moment::now(),
            &trace.span_parent,
            *is_exported,
        );
        span.set(names::ATTEMPT, i64::from(count.fetch_add(1, Relaxed) + 1));
        span.set(names::RETRIES_LEFT, i64::from(retries_left));
        describe(&mut span);
        Some(TracedAttempt { trace: Trace::of(span.as_parent().clone(), None), attempt: Self(span) })
    }

    /// Records that the attempt has completed.
    pub(crate) fn end(mut self, status: Result<Status, &Failure>) {
        match status {
            Ok(status) => self.0.end(status, Moment::now()),
            Err(failure) => self.0.end_failed(failure),
        }
    }
}

// === impl RecordedCall, Attempt ===

impl Drop for RecordedCall {
    fn drop(&mut self) {
        self.finish(Ok(Status::Failed(Reason::Cancelled)));
    }
}

impl Drop for Attempt {
    /// Records a cancellation, unless the span has already ended.
    fn drop(&mut self) {
        self.0.end(Status::Failed(Reason::Cancelled), Moment::now());
    }
}

impl_debug!(RecordedCall, it => { measured: it.measured });

impl_debug!(Attempt, it => it.0);
