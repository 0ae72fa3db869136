//! The serving side of a trace: one span from a call's arrival to its reply, with child spans for the queue
//! and the handler.
//!
//! While a call is queued, only its arrival time is recorded. The spans are created when its handler starts,
//! or when the call is rejected.

use std::sync::Arc;

use opentelemetry::{Context, KeyValue};
use qmesh_transport::Role;
use tokio::time::Instant;

use crate::{
    call::{
        Caller, Failure, LogSpan, Method, Reason, SharedLogSpan,
        handler_notes::{AttributeValue, HandlerNotes},
        inherited::{FinishedHandler, HandlerEnd, Observer, Traced},
        key::CallKey,
    },
    telemetry::{
        Telemetry,
        client::{CallShape, TraceDecision, decide_sampling},
        logged::LoggedHandler,
        meter::CallMetrics,
        moment::Moment,
        names::{self, MethodName, Status},
        recorder::{LateCall, RetentionDecision, UnretainedFailure},
        span::{Span, SpanParent, value_of},
        trace::Trace,
        tracer::{NewSpan, Tracer},
        watch::FlowGuard,
    },
};

/// A running handler whose call belongs to a trace or is measured.
pub(crate) struct HandlerObserver {
    /// The parent of the handler's calls and spans.
    context: Option<Context>,
    /// The spans of the whole call and of the handler, if the call is recorded here.
    spans: Option<(Span, Span)>,
    one_way: bool,
    records_causes: bool,
    /// If the call is measured: its arrival time, the service's metrics, and the index of its method.
    measured: Option<(Instant, Arc<CallMetrics>, usize)>,
    /// Set if a control client has been watching the node's traffic since the call arrived.
    served_flow: Option<(Instant, FlowGuard)>,
    /// When the handler produced its reply.
    answered: Option<Instant>,
}

/// The telemetry of a service on this node.
#[derive(Clone, Debug)]
pub(crate) struct ServiceTelemetry {
    pub(crate) service: Arc<str>,
    pub(crate) node: String,
    /// The node's telemetry, to which the service reports.
    pub(crate) sink: Telemetry,
    /// The metrics of its calls, if calls are measured.
    pub(crate) metrics: Option<Arc<CallMetrics>>,
}

/// A call that waits or has waited in the queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueuedCall<'a> {
    pub(crate) service: &'a ServiceTelemetry,
    pub(crate) caller: &'a Caller,
    /// The control client on whose behalf the call is made.
    pub(crate) guest: Option<&'a Caller>,
    /// The number of the method, and the method.
    pub(crate) method: (usize, &'a Method),
    pub(crate) key: Option<&'a CallKey>,
    pub(crate) trace: &'a Trace,
    pub(crate) queued_at: Instant,
    /// The number of calls that this call represents in the traffic statistics. Set only if a control client
    /// is watching the node's traffic and this call was sampled.
    pub(crate) weight: Option<u64>,
}

/// A handler's trace state and observer.
pub(crate) struct HandlerTrace {
    /// The tracing decision for the calls that the handler makes.
    pub(crate) traced: Traced,
    pub(crate) observer: Option<Box<dyn Observer>>,
    /// Whether the call has spans on this node.
    pub(crate) is_recorded: bool,
}

/// The part of a handler's notes that its span gets.
struct Noted<'a> {
    code: Option<&'a str>,
    cause: &'a str,
    attributes: &'a [(&'static str, AttributeValue)],
}

/// The span of a served call, and the tracer for its child spans.
struct ServerSpan<'a> {
    tracer: &'a Arc<Tracer>,
    span: Span,
}

impl HandlerObserver {
    /// Records the start of the call's handler.
    #[inline]
    pub(crate) fn begin(call: QueuedCall<'_>, log_span: &SharedLogSpan) -> HandlerTrace {
        let HandlerTrace { traced, observer, is_recorded } =
            if call.trace.is_unsampled() && call.weight.is_none() && call.service.metrics.is_none() {
                HandlerTrace { traced: Traced::Unsampled, observer: None, is_recorded: false }
            } else {
                Self::begin_observed(call)
            };
        let is_logged = LogSpan::is_wanted();
        let observer =
            if is_logged { LoggedHandler::begin(&call, log_span, traced, observer) } else { observer };
        HandlerTrace { traced, observer, is_recorded }
    }

    #[cold]
    fn begin_observed(call: QueuedCall<'_>) -> HandlerTrace {
        let (number, method) = call.method;
        let metrics = call.service.metrics.as_ref();
        let measured = metrics.map(|metrics| (call.queued_at, Arc::clone(metrics), number));
        let served_flow = call.served_flow().map(|flow| (call.queued_at, flow));
        let is_measured = measured.is_some() || served_flow.is_some();
        let records_causes = call.service.sink.records_causes();
        let observer_with = |context, spans| -> Box<dyn Observer> {
            Box::new(Self {
                context,
                spans,
                one_way: method.one_way,
                records_causes,
                measured,
                served_flow,
                answered: None,
            })
        };
        let ServerSpan { tracer, span: server } = match call.server_span() {
            Ok(recorded) => recorded,
            Err(Some(span_parent)) => {
                let observer = Some(observer_with(Some(span_parent.into_context()), None));
                return HandlerTrace { traced: Traced::Context, observer, is_recorded: false };
            }
            Err(None) => {
                let observer = is_measured.then(|| observer_with(None, None));
                return HandlerTrace { traced: call.unrecorded_trace_state(), observer, is_recorded: false };
            }
        };
        let (queued, now) = (Moment::of(call.queued_at), Moment::now());
        let start_child = |name, since| {
            tracer.start(NewSpan::internal(name, since), server.as_parent(), server.is_exported)
        };
        start_child(names::QUEUE_SPAN, queued).end_internal(None, now);
        let handler = start_child(names::HANDLER_SPAN, now);
        let context = handler.as_parent().clone().into_context();
        HandlerTrace {
            traced: Traced::Context,
            observer: Some(observer_with(Some(context), Some((server, handler)))),
            is_recorded: true,
        }
    }
}

impl Observer for HandlerObserver {
    /// Makes the call's trace context the current one while the handler is polled.
    fn poll_within(&self, poll: &mut dyn FnMut()) {
        let _attached = self.context.clone().map(Context::attach);
        #[cfg(feature = "tracing-layer")]
        let _exit = super::logs::ExitGuard::begin();
        poll();
    }

    fn answered(&mut self, at: Instant) {
        self.answered = Some(at);
    }

    fn ended(self: Box<Self>, ended: HandlerEnd, notes: Option<&HandlerNotes>) {
        let status = Status::of_handler(ended, self.one_way, notes);
        let ended_at = self.answered.unwrap_or_else(Instant::now);
        if let Some((since, metrics, method)) = &self.measured {
            metrics.record_duration(*method, status, ended_at.saturating_duration_since(*since));
        }
        if let Some((since, flow)) = self.served_flow {
            flow.end(status, ended_at.saturating_duration_since(since));
        }
        let Some((mut server, mut handler)) = self.spans else { return };
        let ended_at = Moment::of(ended_at);
        handler.end_internal(matches!(status, Status::Failed(_)).then_some(status), ended_at);
        let Noted { code, cause, attributes } = Noted::new(status, notes, self.records_causes);
        if let Some(code) = code {
            server.set(names::ERROR_CODE, code.to_owned());
        }
        for (name, value) in attributes {
            server.set(name, value_of(value));
        }
        server.end_with_cause(status, cause, ended_at);
    }
}

// === impl Noted ===

impl<'a> Noted<'a> {
    fn new(status: Status, notes: Option<&'a HandlerNotes>, records_causes: bool) -> Self {
        let (of_error, of_data) = (notes.filter(|_| status != Status::Ok), notes.filter(|_| records_causes));
        Self {
            code: of_error.and_then(|notes| notes.code.as_deref()),
            cause: of_error.and(of_data).map_or("", |notes| &notes.text),
            attributes: of_data.map_or(&[], |notes| &notes.attributes),
        }
    }
}

// === impl Status ===

impl Status {
    /// The status of a call whose handler has ended.
    pub(crate) fn of_handler(ended: HandlerEnd, is_one_way: bool, notes: Option<&HandlerNotes>) -> Self {
        match ended {
            HandlerEnd::Failed(reason) => Self::Failed(reason),
            HandlerEnd::ServiceError => Self::ServiceError,
            _ if notes.is_some_and(|notes| notes.is_error) => Self::ServiceError,
            HandlerEnd::Answered => Self::Ok,
            HandlerEnd::Done if is_one_way => Self::Ok,
            // The handler never replied, so the call counts as cancelled.
            HandlerEnd::Done | HandlerEnd::Dropped | HandlerEnd::Deferred => Self::Failed(Reason::Cancelled),
        }
    }
}

// === impl QueuedCall ===

impl QueuedCall<'_> {
    /// Records a late span for a failed or slow call, whose handler has started at `started_at`.
    pub(crate) fn store_late(
        &self,
        handler: &FinishedHandler<'_>,
        status: Status,
        started_at: Option<Instant>,
    ) {
        let (sink, (_, method)) = (&self.service.sink, self.method);
        let Some(recorder) = sink.recorder() else { return };
        let Noted { code, cause, attributes } = Noted::new(status, handler.notes, sink.records_causes());
        let call = LateCall {
            method: MethodName { service: &self.service.service, method: method.name },
            kind: CallShape::of(method).kind(true),
            since: self.queued_at,
            status,
            code,
            detail: cause,
            trace: handler.trace,
        };
        let stored = recorder.store_late(&call, &|all| {
            all.push(KeyValue::new(names::PEER, self.caller.name().to_owned()));
            all.extend(self.key().map(|key| KeyValue::new(names::KEY, key.to_string())));
            for (name, value) in attributes {
                all.push(KeyValue::new(*name, value_of(value)));
            }
        });
        if let Some((parent, started_at)) = stored.zip(started_at) {
            recorder.store_late_wait(parent, names::QUEUE_SPAN, self.queued_at..started_at);
        }
    }

    /// The call's key, if spans may have it.
    pub(super) fn key(&self) -> Option<&Arc<str>> {
        self.key.filter(|_| self.service.sink.records_causes()).map(CallKey::text)
    }

    /// Records that the call will not run.
    #[cold]
    pub(crate) fn refused(self, failure: &Failure) {
        let (status, waited) = (Status::Failed(failure.reason()), self.queued_at.elapsed());
        if let Some(metrics) = &self.service.metrics {
            metrics.record_duration(self.method.0, status, waited);
        }
        if let Some(flow) = self.served_flow() {
            flow.end(status, waited);
        }
        match self.server_span() {
            Ok(ServerSpan { span: mut server, .. }) => server.end_failed(failure),
            Err(_) => self.record_unretained_failure(failure),
        }
    }

    /// Starts counting the call in its traffic flow, if a control client is watching.
    fn served_flow(&self) -> Option<FlowGuard> {
        let (weight, service) = (self.weight?, self.service);
        let watch = service.sink.watched()?;
        let from = self.guest().map(Caller::to_string).unwrap_or_default();
        // A control client's call through this node is attributed to this node.
        let node = if self.caller.role() == Role::Client { &service.node } else { self.caller.name() };
        Some(watch.serve(from, node, &service.service, self.method.1.name, weight))
    }

    /// The control client that requested the call, directly or through another node.
    fn guest(&self) -> Option<&Caller> {
        self.guest.or_else(|| (self.caller.role() == Role::Client).then_some(self.caller))
    }

    /// Records the failure of a call that is not recorded otherwise.
    fn record_unretained_failure(&self, failure: &Failure) {
        let (_, method) = self.method;
        self.service.sink.failed(UnretainedFailure {
            method: MethodName { service: &self.service.service, method: method.name },
            shape: CallShape::of(method),
            is_served: true,
            since: Some(self.queued_at),
            peer: Some(self.caller.name()),
            key: self.key().map(|key| &**key),
            failure,
        });
    }

    /// Starts the call's server span. If the call is not recorded here, returns `Err` with the trace context
    /// to propagate, if any.
    fn server_span(&self) -> Result<ServerSpan<'_>, Option<SpanParent>> {
        let Some(tracer) = self.tracer() else {
            return Err(match self.trace {
                Trace::Of(trace) => Some(trace.span_parent.clone()),
                Trace::Undecided | Trace::Unsampled => None,
            });
        };
        let decision = match self.trace {
            Trace::Unsampled => return Err(None),
            Trace::Undecided => decide_sampling(tracer, &Context::new(), None, RetentionDecision::No),
            Trace::Of(trace) => decide_sampling(
                tracer,
                &trace.span_parent.context,
                trace.span_parent.retained,
                RetentionDecision::Inherits,
            ),
        };
        let (span_parent, is_exported) = match (decision, self.trace) {
            (TraceDecision::Recorded(span_parent, is_exported), _) => (span_parent, is_exported),
            (TraceDecision::Unrecorded(span_parent), _) => return Err(Some(span_parent)),
            (_, Trace::Of(trace)) => return Err(Some(trace.span_parent.clone())),
            (_, Trace::Undecided | Trace::Unsampled) => return Err(None),
        };
        let queued = Moment::of(self.queued_at);
        let since = match self.trace {
            Trace::Of(trace) => trace.since.earlier(queued),
            Trace::Undecided | Trace::Unsampled => queued,
        };
        let (_, method) = self.method;
        let name = names::method(&self.service.service, method.name);
        let mut server =
            tracer.start_call(name, CallShape::of(method).kind(true), since, &span_parent, is_exported);
        server.set(names::PEER, self.caller.name().to_owned());
        if let Some(guest) = self.guest() {
            server.set(names::GUEST, guest.to_string());
        }
        if let Some(key) = self.key() {
            server.set(names::KEY, key.to_string());
        }
        Ok(ServerSpan { tracer, span: server })
    }

    /// The trace state for the handler of a call that is not recorded here.
    fn unrecorded_trace_state(&self) -> Traced {
        if self.trace.is_undecided() && self.tracer().is_none_or(|tracer| !tracer.exports()) {
            Traced::Undecided
        } else {
            Traced::Unsampled
        }
    }

    fn tracer(&self) -> Option<&Arc<Tracer>> {
        self.service.sink.tracer()
    }
}

impl_debug!(HandlerObserver, it => { measured: it.measured });
