//! Telemetry exporters for programs to install, configured by the `OTEL_*` variables.
//!
//! The program passes the variables in (`export/variables.rs`); the library does not read the
//! environment. Once it is used, the OpenTelemetry SDK itself also reads `OTEL_RESOURCE_ATTRIBUTES`, and the
//! headers, compression and temporality of `OTEL_EXPORTER_OTLP_*`.

mod connector;
mod http;
mod logs;
mod outage;
mod resource;
mod sending;
mod signal;
mod target;
mod variables;

use std::{
    ffi::OsString,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use futures_util::future::{OptionFuture, join3};
use opentelemetry::{
    Context, KeyValue,
    trace::{Link, SpanKind, TraceId},
};
use opentelemetry_appender_tracing::layer::OpenTelemetryTracingBridge;
use opentelemetry_sdk::{
    Resource,
    error::{OTelSdkError, OTelSdkResult},
    logs::{BatchLogProcessor, SdkLoggerProvider},
    metrics::{PeriodicReader, SdkMeterProvider},
    trace::{BatchSpanProcessor, Sampler, SamplingResult, SdkTracerProvider, ShouldSample},
};
use tracing::Subscriber;
use tracing_subscriber::{Layer, registry::LookupSpan};

use crate::{
    task::offload,
    telemetry::{
        Sampling, Telemetry, exporters::Exporters, otel_variables, scrape::Metrics, tracer::Decided,
    },
};
use logs::LogQueue;
use sending::ExportThread;
use signal::Signal;
use target::ExportTarget;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) use target::fuzzing::variables as fuzz_variables;
use variables::Variables;

/// Exports the telemetry of a process. Call [`end`](Self::end) before the process exits.
///
/// | variable | meaning |
/// |---|---|
/// | `OTEL_SDK_DISABLED` | `true`: nothing is sent. [`Metrics`] still work, because they are enabled separately |
/// | `OTEL_TRACES_EXPORTER`, `OTEL_METRICS_EXPORTER`, `OTEL_LOGS_EXPORTER` | `otlp` or `none`. Default: `otlp` if an endpoint is set, else `none` |
/// | `OTEL_EXPORTER_OTLP_ENDPOINT` | the receiver: `http://`, `https://`, or for gRPC `unix://`. Over HTTP, `/v1/traces` and so on is appended, except to a signal's own endpoint. A user and password are sent as basic authentication |
/// | `OTEL_EXPORTER_OTLP_PROTOCOL` | `grpc`, which is the default here, or `http/protobuf` |
/// | `OTEL_EXPORTER_OTLP_HEADERS` | `KEY=VALUE,…`, with percent-encoded values |
/// | `OTEL_EXPORTER_OTLP_CERTIFICATE` | a PEM file with the authorities to trust. Default: the system's |
/// | `OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE`, `…_CLIENT_KEY` | PEM files for mutual TLS. They are read again for each connection |
/// | `OTEL_EXPORTER_OTLP_INSECURE` | `true`: an endpoint without a scheme uses no TLS. One on this host never does |
/// | `OTEL_EXPORTER_OTLP_TIMEOUT`, `…_COMPRESSION` | milliseconds; `gzip` or `none` |
/// | `OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE` | `cumulative` (default), `delta` or `lowmemory` |
/// | `OTEL_TRACES_SAMPLER`, `OTEL_TRACES_SAMPLER_ARG` | `parentbased_always_on` (default), `parentbased_always_off` or `parentbased_traceidratio`. The names without `parentbased_` mean the same here: a call always follows its caller's decision |
/// | `OTEL_PROPAGATORS` | nodes always propagate `tracecontext` and `baggage` |
/// | `OTEL_SERVICE_NAME` | replaces the name of the program |
/// | `OTEL_RESOURCE_ATTRIBUTES` | `KEY=VALUE,…`: further attributes of the program. They take precedence over the program's own |
/// | `OTEL_BSP_SCHEDULE_DELAY`, `…_MAX_QUEUE_SIZE`, `…_MAX_EXPORT_BATCH_SIZE`, the same with `BLRP` for logs, `OTEL_SPAN_*_COUNT_LIMIT`, `OTEL_METRIC_EXPORT_INTERVAL` | as in OpenTelemetry |
///
/// Keywords may be in upper or lower case. An empty variable counts as not set. Each option of the exporter
/// can be overridden for one signal, as in `OTEL_EXPORTER_OTLP_LOGS_HEADERS`. These variables are often set
/// for a whole host and for other programs, so one that has no effect is not an error: it is listed by
/// [`ignored`](Self::ignored).
///
/// All telemetry identifies its sender with `service.name`, `service.version`, `host.name`, `process.pid`,
/// and a random UUID as `service.instance.id`, which differs for each `Export`. `qmesh.node` distinguishes
/// the nodes of one process. Logs are exported through [`log_layer`](Self::log_layer).
#[derive(Clone)]
#[must_use = "buffered telemetry is lost unless `shutdown` is called"]
pub struct Export {
    traces: Option<(SdkTracerProvider, Sampling)>,
    /// The provider of all metrics, whether they are sent over OTLP or scraped.
    meters: Option<SdkMeterProvider>,
    logs: Option<SdkLoggerProvider>,
    /// The metrics for Prometheus, if they were requested.
    metrics: Option<Metrics>,
    ignored: Vec<ExportError>,
    /// Tells the exporters that the final flush has begun.
    is_ending: Option<Arc<AtomicBool>>,
    exporters: Option<Arc<Exporters>>,
}

/// An error configuring or flushing the telemetry export.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ExportError {
    /// A variable has no effect, and is ignored.
    #[error("{variable}={value} is ignored: {known}")]
    Variable {
        /// The name of the variable.
        variable: String,
        /// The variable's value, or `…` if that may contain a secret.
        value: String,
        /// A hint that describes the supported values.
        known: &'static str,
    },
    /// The exporter cannot be created.
    #[error("telemetry cannot be exported: {0}")]
    Exporter(String),
    /// The final flush failed.
    #[error("not all telemetry was sent: {0}")]
    Lost(String),
    /// The certificates or the key for a receiver cannot be loaded, so nothing is sent to it.
    #[error("no telemetry is sent to {endpoint}, because TLS cannot be set up: {why}")]
    #[non_exhaustive]
    Tls {
        /// The receiver's scheme, host and port.
        endpoint: String,
        /// What is wrong, and with which file.
        why: String,
    },
}

impl Export {
    /// Creates an export from the variables, for a program with this name and version. If `metrics` is set,
    /// it also provides [`Metrics`].
    ///
    /// ```no_run
    /// # fn main() -> Result<(), qmesh::diagnostics::ExportError> {
    /// let export = qmesh::diagnostics::Export::of_program("shop", env!("CARGO_PKG_VERSION"), std::env::vars_os(), false)?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`ExportError::Exporter`] if the system cannot start a thread.
    pub fn of_program(
        name: &str,
        version: &str,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
        metrics: bool,
    ) -> Result<Self, ExportError> {
        Self::of_process(name, Some(version), variables, metrics)
    }

    /// Like `of_program`, but the version is optional.
    pub(crate) fn of_process(
        name: &str,
        version: Option<&str>,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
        metrics: bool,
    ) -> Result<Self, ExportError> {
        Self::begin(name, version, Variables::new(otel_variables(variables), metrics))
    }

    /// Like [`of_program`](Self::of_program), for a program without a version. Note that [`std::env::vars`]
    /// panics if a variable is not Unicode.
    ///
    /// # Errors
    /// See [`of_program`](Self::of_program).
    pub fn new(
        variables: impl IntoIterator<Item = (String, String)>,
        program: &str,
        metrics: bool,
    ) -> Result<Self, ExportError> {
        let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into()));
        Self::of_process(program, None, variables, metrics)
    }

    fn begin(program: &str, version: Option<&str>, mut variables: Variables) -> Result<Self, ExportError> {
        variables.check_propagators();
        let is_enabled = variables.switch("OTEL_SDK_DISABLED") != Some(true);
        let targets = [Signal::Traces, Signal::Metrics, Signal::Logs]
            .map(|signal| is_enabled.then(|| ExportTarget::read(&mut variables, signal)).flatten());
        let mut export = Self { metrics: variables.are_scraped().then(Metrics::new), ..Self::none() };
        if export.metrics.is_some() || targets.iter().any(Option::is_some) {
            let resource = resource::of_program(program, version, &mut variables);
            export.start_providers(targets, resource, &mut variables)?;
        }
        if is_enabled {
            variables.ignore_unread();
        }
        export.ignored = variables.into_ignored();
        Ok(export)
    }

    fn start_providers(
        &mut self,
        targets: [Option<ExportTarget>; 3],
        resource: Resource,
        variables: &mut Variables,
    ) -> Result<(), ExportError> {
        let thread = targets.iter().any(Option::is_some).then(ExportThread::start);
        let thread = thread.transpose().map_err(exporter_error)?;
        let [traces, pushed, logs] = targets.map(|target| target.zip(thread.as_ref()));
        if let Some((target, thread)) = traces {
            let sampling = variables.sampling();
            self.traces = Some((tracer_provider(thread, &target, sampling, &resource, variables)?, sampling));
        }
        if let Some((target, thread)) = logs {
            self.logs = Some(logger_provider(thread, &target, &resource, variables)?);
        }
        if pushed.is_some() || self.metrics.is_some() {
            let mut provider = SdkMeterProvider::builder().with_resource(resource);
            if let Some((target, thread)) = pushed {
                let pushed = PeriodicReader::builder(thread.metrics(&target, variables.temporality())?);
                provider = provider.with_reader(pushed.with_interval(variables.interval()).build());
            }
            if let Some(scraped) = &self.metrics {
                provider = provider.with_reader(scraped.register_reader().map_err(exporter_error)?);
            }
            self.meters = Some(provider.build());
        }
        (self.exporters, self.is_ending) = thread.map(|thread| (thread.exporters, thread.is_ending)).unzip();
        Ok(())
    }

    /// Creates a no-op export.
    pub const fn none() -> Self {
        Self {
            traces: None,
            meters: None,
            logs: None,
            metrics: None,
            ignored: Vec::new(),
            is_ending: None,
            exporters: None,
        }
    }

    /// Returns the telemetry for a node or a control client of this process.
    pub fn telemetry(&self) -> Telemetry {
        let mut telemetry = Telemetry { exporters: self.exporters.clone(), ..Telemetry::none() };
        if let Some((provider, sampling)) = &self.traces {
            telemetry = telemetry.traces(provider, *sampling);
        }
        if let Some(provider) = &self.meters {
            telemetry = telemetry.metrics(provider);
        }
        telemetry
    }

    /// Returns the `tracing` layer that exports events as log records, with the id of their trace, if logs are
    /// exported. `qmesh::run` installs it. A program with its own subscriber adds it there:
    ///
    /// ```no_run
    /// use tracing_subscriber::{filter::LevelFilter, prelude::*};
    ///
    /// # fn main() -> Result<(), qmesh::diagnostics::ExportError> {
    /// let export = qmesh::diagnostics::Export::of_program("shop", "1.0.0", std::env::vars_os(), false)?;
    /// tracing_subscriber::registry().with(export.log_layer()).with(LevelFilter::INFO).init();
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn log_layer<S>(&self) -> Option<Box<dyn Layer<S> + Send + Sync>>
    where
        S: Subscriber + for<'a> LookupSpan<'a>,
    {
        Some(Box::new(OpenTelemetryTracingBridge::new(self.logs.as_ref()?)))
    }

    /// Returns the Prometheus metrics, if they were requested.
    #[must_use]
    pub const fn metrics(&self) -> Option<&Metrics> {
        self.metrics.as_ref()
    }

    /// Returns one error for each variable that has no effect. A program should show these to its user.
    #[must_use]
    pub fn ignored(&self) -> &[ExportError] {
        &self.ignored
    }

    /// Flushes the remaining telemetry and stops the export, within five seconds. It can be awaited in any
    /// tokio runtime.
    ///
    /// # Errors
    /// [`ExportError::Lost`].
    ///
    /// # Cancel safety
    /// If cancelled, the export finishes shutting down in the background.
    pub async fn end(self) -> Result<(), ExportError> {
        self.begin_final_flush();
        let traces = self.traces.map(|(provider, _)| offload(move || provider.shutdown()));
        let meters = self.meters.map(|provider| offload(move || provider.shutdown()));
        let logs = self.logs.map(|provider| offload(move || provider.shutdown()));
        let (traces, meters, logs) =
            join3(OptionFuture::from(traces), OptionFuture::from(meters), OptionFuture::from(logs)).await;
        [traces, meters, logs].into_iter().flatten().flatten().try_for_each(shutdown_result)
    }

    /// The blocking version of [`end`](Self::end). Blocks the thread for up to five seconds for each signal.
    ///
    /// # Errors
    /// [`ExportError::Lost`].
    pub fn shutdown(self) -> Result<(), ExportError> {
        self.begin_final_flush();
        let traces = self.traces.map_or(Ok(()), |(provider, _)| provider.shutdown());
        let meters = self.meters.map_or(Ok(()), |provider| provider.shutdown());
        let logs = self.logs.map_or(Ok(()), |provider| provider.shutdown());
        [traces, meters, logs].into_iter().try_for_each(shutdown_result)
    }

    fn begin_final_flush(&self) {
        if let Some(is_ending) = &self.is_ending {
            is_ending.store(true, Relaxed);
        }
    }
}

fn tracer_provider(
    thread: &ExportThread,
    target: &ExportTarget,
    sampling: Sampling,
    resource: &Resource,
    variables: &mut Variables,
) -> Result<SdkTracerProvider, ExportError> {
    let batches = variables.batches("BSP", 5000);
    let batches = opentelemetry_sdk::trace::BatchConfigBuilder::default()
        .with_max_queue_size(batches.queue)
        .with_max_export_batch_size(batches.batch)
        .with_scheduled_delay(batches.delay);
    let provider = SdkTracerProvider::builder()
        .with_resource(resource.clone())
        .with_span_limits(variables.span_limits())
        .with_sampler(NodeSampler(Sampler::ParentBased(Box::new(sampler(sampling)))))
        .with_span_processor(BatchSpanProcessor::new(thread.spans(target)?, batches.build()));
    Ok(provider.build())
}

fn logger_provider(
    thread: &ExportThread,
    target: &ExportTarget,
    resource: &Resource,
    variables: &mut Variables,
) -> Result<SdkLoggerProvider, ExportError> {
    let batches = variables.batches("BLRP", 1000);
    let batches = opentelemetry_sdk::logs::BatchConfigBuilder::default()
        .with_max_queue_size(batches.queue)
        .with_max_export_batch_size(batches.batch)
        .with_scheduled_delay(batches.delay);
    let batches = BatchLogProcessor::builder(thread.logs(target)?).with_batch_config(batches.build()).build();
    let queue = LogQueue {
        batches,
        is_ending: Arc::clone(&thread.is_ending),
        is_optional: target.is_optional,
        exporters: Arc::clone(&thread.exporters),
    };
    Ok(SdkLoggerProvider::builder().with_resource(resource.clone()).with_log_processor(queue).build())
}

fn shutdown_result(result: OTelSdkResult) -> Result<(), ExportError> {
    match result {
        Ok(()) | Err(OTelSdkError::AlreadyShutdown) => Ok(()),
        Err(error) => Err(ExportError::Lost(error.to_string())),
    }
}

fn exporter_error(error: impl fmt::Display) -> ExportError {
    ExportError::Exporter(error.to_string())
}

fn sampler(sampling: Sampling) -> Sampler {
    match sampling {
        Sampling::Always => Sampler::AlwaysOn,
        Sampling::Never => Sampler::AlwaysOff,
        Sampling::Ratio(share) => Sampler::TraceIdRatioBased(share),
    }
}

/// A sampler that accepts all spans from a node, which has already made its sampling decision. Other spans
/// are sampled as configured.
#[derive(Clone, Debug)]
struct NodeSampler(Sampler);

impl ShouldSample for NodeSampler {
    fn should_sample(
        &self,
        parent: Option<&Context>,
        trace: TraceId,
        name: &str,
        kind: &SpanKind,
        attributes: &[KeyValue],
        links: &[Link],
    ) -> SamplingResult {
        // `Decided` marks the context of a root span that the node has already decided to record.
        if parent.is_some_and(|parent| parent.get::<Decided>().is_some()) {
            return Sampler::AlwaysOn.should_sample(parent, trace, name, kind, attributes, links);
        }
        self.0.should_sample(parent, trace, name, kind, attributes, links)
    }
}

// === impl Export ===

impl fmt::Debug for Export {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sampling = self.traces.as_ref().map(|(_, sampling)| sampling);
        f.debug_struct("Export")
            .field("traces", &sampling)
            .field("meters", &self.meters.is_some())
            .field("logs", &self.logs.is_some())
            .finish()
    }
}

#[cfg(test)]
mod tests;
