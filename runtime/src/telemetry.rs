//! A node's traces and metrics. They are exported only through a tracer and a meter that the program
//! provides.
//!
//! A node installs no process-wide state, but reads the process's retained log records. It propagates the trace
//! context of incoming calls, with or without a tracer.
//!
//! Without the `opentelemetry` feature, there is no tracer or meter, and only the node retains traces.

mod by_name;
mod client;
mod commit;
pub(crate) mod counters;
#[cfg(not(feature = "opentelemetry"))]
mod disabled;
#[cfg(feature = "telemetry")]
mod export;
#[cfg(feature = "opentelemetry")]
mod exported;
mod exporters;
pub(crate) mod history;
#[cfg(any(feature = "testing", feature = "tracing-layer"))]
pub(crate) mod log_source;
mod logged;
#[cfg(feature = "tracing-layer")]
pub(crate) mod logs;
mod messaging;
#[cfg(feature = "opentelemetry")]
mod meter;
mod moment;
#[cfg_attr(not(feature = "opentelemetry"), expect(dead_code, reason = "only the exporters use some names"))]
pub(crate) mod names;
pub(crate) mod network;
#[cfg(feature = "opentelemetry")]
pub(crate) mod observe;
#[cfg(any(feature = "run", feature = "telemetry"))]
mod otel_variables;
mod parent;
mod recorder;
mod reminder;
#[cfg(feature = "telemetry")]
mod scrape;
mod server;
mod span;
mod state_entry;
mod summary;
mod text;
mod trace;
mod tracer;
mod watch;

use std::sync::{Arc, atomic::Ordering::Relaxed};

use opentelemetry::StringValue;
#[cfg(feature = "opentelemetry")]
use opentelemetry::{metrics::MeterProvider, trace::TracerProvider};
use tokio::time::Instant;

use by_name::ByNameMetrics;
pub(crate) use client::{
    Attempt, CallShape, CallTrace, MeasuredMethod, RecordedCall, TracedAttempt, begin, begin_on_behalf,
};
pub(crate) use commit::CommitSpan;
#[cfg(not(feature = "opentelemetry"))]
use disabled::{exported, meter};
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) use export::fuzz_variables;
#[cfg(feature = "telemetry")]
pub use export::{Export, ExportError};
use exporters::Exporters;
pub use messaging::{MessageOperation, MessageSpan, OperationType};
pub(crate) use meter::CallMetrics;
use meter::{Instruments, Meter};
pub(crate) use names::{MethodName, Status};
#[cfg(any(feature = "run", feature = "telemetry"))]
pub(crate) use otel_variables::otel_variables;
pub(crate) use parent::adopt;
pub use parent::{TraceParent, Within, within};
pub(crate) use recorder::{KeptTrace, Recorder, RetentionDecision, UnretainedFailure};
pub(crate) use reminder::ReminderSpan;
#[cfg(feature = "telemetry")]
pub use scrape::{Metrics, Unreadable};
pub(crate) use server::{HandlerObserver, QueuedCall, ServiceTelemetry};
pub(crate) use span::Span;
pub use summary::CallSummary;
pub(crate) use trace::{Baggage, MarkedTrace, Trace, TraceHeader};
pub use tracer::Sampling;
pub(crate) use tracer::Tracer;
pub(crate) use watch::{CalledMethod, Watch, WatchedCall, tap_payload};

use crate::{
    call::{Method, inherited},
    config::Config,
    report::SpanInfo,
};

/// A node's telemetry configuration, for [`NodeBuilder::telemetry`](crate::NodeBuilder::telemetry).
#[derive(Clone, Debug, Default)]
#[must_use = "telemetry does nothing until a node has it"]
pub struct Telemetry {
    tracer: Option<Arc<Tracer>>,
    /// The program's meter, before it is bound to a node.
    instruments: Option<Instruments>,
    meter: Option<Arc<Meter>>,
    /// The metrics of calls whose method is given as a string at run time.
    by_name_metrics: Option<Arc<ByNameMetrics>>,
    /// Measures the node's calls while a control client is watching them, as `qmesh top` and `qmesh tap` do.
    watch: Option<Arc<Watch>>,
    /// Whether spans lack keys, attributes of handlers, and the texts of service errors and panics.
    omits_causes: bool,
    /// The node's part of the `tracing` layer, if the subscriber has that layer.
    #[cfg(feature = "tracing-layer")]
    pub(crate) log: Option<Arc<logs::NodeLog>>,
    /// The OTLP exporters of the process.
    pub(crate) exporters: Option<Arc<Exporters>>,
}

impl Telemetry {
    /// Creates a configuration that exports nothing.
    pub const fn none() -> Self {
        Self {
            tracer: None,
            instruments: None,
            meter: None,
            by_name_metrics: None,
            watch: None,
            omits_causes: false,
            #[cfg(feature = "tracing-layer")]
            log: None,
            exporters: None,
        }
    }

    /// Records spans with a tracer from `provider`, for outgoing calls (with a span per attempt) and incoming
    /// calls.
    ///
    /// `sampling` selects which of the traces that start at this node are recorded. The node requests spans
    /// only for those, so the provider's own sampler should accept all of them.
    ///
    /// Needs the feature `opentelemetry`.
    #[cfg(feature = "opentelemetry")]
    pub fn traces<P>(mut self, provider: &P, sampling: Sampling) -> Self
    where
        P: TracerProvider,
        P::Tracer: Send + Sync + 'static,
        <P::Tracer as opentelemetry::trace::Tracer>::Span: Send + Sync + 'static,
    {
        self.tracer = Some(Arc::new(Tracer::of_program(exported::Exported::new(provider, sampling))));
        self
    }

    /// Exports call metrics and the node's counters and state through `provider`. Nodes in one process may
    /// share a provider.
    ///
    /// Needs the feature `opentelemetry`.
    #[cfg(feature = "opentelemetry")]
    pub fn metrics(mut self, provider: &dyn MeterProvider) -> Self {
        self.instruments = Some(Meter::of(provider));
        self
    }

    /// Binds the telemetry to a named node, and to the node's flight recorder if it has one. The recorder
    /// retains some traces in memory.
    pub(crate) fn of_node(self, name: &str, config: &Config, recorder: Option<Recorder>) -> Self {
        let node = StringValue::from(Arc::<str>::from(name));
        let recorder = recorder.map(Arc::new);
        let tracer = Tracer::of_node(self.tracer.as_deref(), node.clone(), recorder).map(Arc::new);
        #[cfg_attr(not(feature = "opentelemetry"), expect(unreachable_code, reason = "no instruments exist"))]
        let meter = self.instruments.map(|instruments| Arc::new(Meter::new(instruments, node)));
        let by_name_metrics = meter.as_ref().map(ByNameMetrics::new);
        let watch = Some(Arc::new(Watch::new(name)));
        let omits_causes = config.trace_causes == Some(false);
        if let Some(exporters) = &self.exporters {
            exporters.omits_causes.fetch_or(omits_causes, Relaxed);
        }
        Self {
            #[cfg(feature = "tracing-layer")]
            log: logs::TracingLayer::add_node(name, tracer.as_ref(), !omits_causes),
            tracer,
            instruments: None,
            meter,
            by_name_metrics,
            watch,
            omits_causes,
            ..self
        }
    }

    /// A copy with tracing disabled.
    pub(crate) fn untraced(&self) -> Self {
        Self { tracer: None, ..self.clone() }
    }

    /// Returns the metrics for the client side or the server side of a service, if calls are measured. Only the
    /// server side has a version.
    pub(crate) fn call_metrics(
        &self,
        service: &str,
        methods: &[Method],
        served_version: Option<&str>,
    ) -> Option<Arc<CallMetrics>> {
        let meter = self.meter.as_ref()?;
        Some(meter.call_metrics(service, methods.iter().map(|method| method.name), served_version))
    }

    #[cfg(feature = "opentelemetry")]
    pub(crate) const fn meter(&self) -> Option<&Arc<Meter>> {
        self.meter.as_ref()
    }

    /// Whether telemetry is exported. If so, every call is inspected.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.meter.is_some() || self.tracer.as_ref().is_some_and(|tracer| tracer.exports())
    }

    /// The signals whose last two exports have failed, each with the reason. One may fail while a collector restarts.
    pub(crate) fn export_failures(&self) -> Vec<(&'static str, String)> {
        let signals = self.exporters.as_deref().map(Exporters::signals).unwrap_or_default();
        signals
            .into_iter()
            .filter(|it| it.failed_before)
            .filter_map(|it| Some((it.signal, it.failure?)))
            .collect()
    }

    /// Whether failed calls have to be reported to telemetry.
    #[inline]
    pub(crate) fn records_failures(&self) -> bool {
        self.meter.is_some() || self.tracer.is_some()
    }

    /// The recorder of the node's traces.
    #[inline]
    pub(crate) fn recorder(&self) -> Option<&Recorder> {
        self.tracer.as_ref().and_then(|tracer| tracer.recorder()).map(|recorder| &**recorder)
    }

    /// The retained spans and events of all traces whose id starts with `prefix`.
    pub(crate) fn spans(&self, prefix: &str, may_read: recorder::MayRead<'_>) -> Vec<SpanInfo> {
        let spans = self.recorder().map(|recorder| recorder.spans(prefix, may_read)).unwrap_or_default();
        #[cfg(feature = "tracing-layer")]
        if let Some(log) = &self.log {
            return log.with_late_events(spans, prefix, may_read);
        }
        spans
    }

    /// Decides whether to retain the trace of a call that starts now.
    #[inline]
    pub(crate) fn retention(&self) -> RetentionDecision {
        self.recorder().map_or(RetentionDecision::No, Recorder::retention)
    }

    /// Whether keys and the texts of errors are recorded. See [`Config::trace_causes`].
    pub(crate) const fn records_causes(&self) -> bool {
        !self.omits_causes
    }

    /// Whether a call that ran for this time is retained as a slow one.
    #[inline]
    pub(crate) fn is_slow(&self, since: Instant, until: Instant) -> bool {
        self.recorder().is_some_and(|recorder| recorder.is_slow(since, until))
    }

    /// Reports the failure of a call whose trace was not retained.
    pub(crate) fn failed(&self, mut call: UnretainedFailure<'_>) {
        if let Some(recorder) = self.recorder() {
            call.key = call.key.filter(|_| self.records_causes());
            recorder.failed(&call);
        }
    }

    /// The node's live call measurement, if a control client is watching.
    #[inline]
    pub(crate) fn watched(&self) -> Option<&Arc<Watch>> {
        self.watch.as_ref().filter(|watch| watch.is_open())
    }

    /// The service whose handler is making the current call.
    pub(crate) fn calling_service(&self) -> Option<String> {
        let handler = inherited::handler()?;
        let watch = self.watch.as_ref();
        Some(watch.map_or_else(|| (*handler.contract).to_owned(), |watch| watch.service_of(handler)))
    }

    /// Like `calling_service`, but includes the method.
    pub(crate) fn calling_method(&self) -> Option<String> {
        Some(format!("{}/{}", self.calling_service()?, inherited::handler()?.method.name))
    }

    pub(crate) const fn watch(&self) -> Option<&Arc<Watch>> {
        self.watch.as_ref()
    }

    #[inline]
    pub(crate) const fn tracer(&self) -> Option<&Arc<Tracer>> {
        self.tracer.as_ref()
    }

    pub(crate) const fn by_name_metrics(&self) -> Option<&Arc<ByNameMetrics>> {
        self.by_name_metrics.as_ref()
    }
}
