//! Telemetry exporters for programs to install, configured by the `OTEL_*` variables.
//!
//! The program passes the variables in (`export/variables.rs`); the library does not read the
//! environment. Once it is used, the OpenTelemetry SDK itself reads some variables:
//! `OTEL_RESOURCE_ATTRIBUTES`, `OTEL_SPAN_*_LIMIT`, and the headers and compression of
//! `OTEL_EXPORTER_OTLP_*`.

mod outage;
mod sending;
mod variables;

use std::{
    ffi::OsString,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use futures_util::future::{OptionFuture, join};
use opentelemetry::{
    Context, KeyValue,
    trace::{Link, SpanKind, TraceId},
};
use opentelemetry_sdk::{
    Resource,
    error::{OTelSdkError, OTelSdkResult},
    metrics::{PeriodicReader, SdkMeterProvider},
    resource::{EnvResourceDetector, ResourceDetector as _, TelemetryResourceDetector},
    trace::{
        BatchConfigBuilder, BatchSpanProcessor, Sampler, SamplingResult, SdkTracerProvider, ShouldSample,
    },
};

use crate::{
    random::Random,
    supervisor::TaskGroup,
    task::offload,
    telemetry::{Sampling, Telemetry, scrape::Metrics, tracer::Decided},
};
use outage::Outage;
use sending::ExportThread;
use variables::Variables;

/// Exports the telemetry of a process. Call [`end`](Self::end) before the process exits.
///
/// | variable | meaning |
/// |---|---|
/// | `OTEL_SDK_DISABLED` | `true`: nothing is sent. [`Metrics`] still work, because they are enabled separately |
/// | `OTEL_TRACES_EXPORTER`, `OTEL_METRICS_EXPORTER` | `otlp` or `none`. Default: `otlp` if an endpoint is set, else `none` |
/// | `OTEL_EXPORTER_OTLP_ENDPOINT`, `…_TRACES_ENDPOINT`, `…_METRICS_ENDPOINT` | the destination. Only `http://`, so use a collector on this host or in a trusted network. An endpoint without a scheme must be on this host, unless `OTEL_EXPORTER_OTLP_INSECURE` is `true` |
/// | `OTEL_EXPORTER_OTLP_PROTOCOL`, and per signal | `grpc`, which is the default here |
/// | `OTEL_EXPORTER_OTLP_TIMEOUT`, `…_HEADERS`, `…_COMPRESSION`, and per signal | milliseconds; `KEY=VALUE,…`; `gzip` or `none` |
/// | `OTEL_TRACES_SAMPLER`, `OTEL_TRACES_SAMPLER_ARG` | `parentbased_always_on` (default), `parentbased_always_off` or `parentbased_traceidratio`. The names without `parentbased_` mean the same here: a call always follows its caller's decision |
/// | `OTEL_PROPAGATORS` | nodes always propagate `tracecontext` and `baggage` |
/// | `OTEL_SERVICE_NAME` | replaces the name of the program |
/// | `OTEL_RESOURCE_ATTRIBUTES` | `KEY=VALUE,…`: further attributes of the program. They take precedence over the program's own |
/// | `OTEL_BSP_*`, `OTEL_SPAN_*_LIMIT`, `OTEL_METRIC_EXPORT_INTERVAL` | as in OpenTelemetry |
///
/// Values may be in upper or lower case. An empty variable counts as not set. A signal-specific variable
/// overrides the general one. These variables are often set for a whole host and for other programs, so an
/// unsupported value is not an error: it is ignored and listed by [`ignored`](Self::ignored).
///
/// All telemetry identifies its sender with `service.name`, `service.version`, and a random UUID as
/// `service.instance.id`, which differs for each `Export`. `qmesh.node` distinguishes the nodes of one
/// process. Logs are not exported; use `tracing`.
#[derive(Clone)]
#[must_use = "buffered telemetry is lost unless `shutdown` is called"]
pub struct Export {
    traces: Option<(SdkTracerProvider, Sampling)>,
    /// The provider of all metrics, whether they are sent over OTLP or scraped.
    meters: Option<SdkMeterProvider>,
    /// The metrics for Prometheus, if they were requested.
    metrics: Option<Metrics>,
    ignored: Vec<ExportError>,
    /// Tells the exporters that the final flush has begun.
    is_ending: Option<Arc<AtomicBool>>,
    exporters: Option<TaskGroup>,
}

/// An error configuring or flushing the telemetry export.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ExportError {
    /// A variable has an unsupported value, which is ignored.
    #[error("{variable}={value} is ignored: {known}")]
    Variable {
        /// The name of the variable.
        variable: String,
        /// The variable's value. For an address, only the host is included.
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
        // Skip variables that are not Unicode, which cannot be OpenTelemetry variables.
        let variables = variables.into_iter();
        let variables =
            variables.filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Self::begin(name, version, Variables::new(variables, metrics))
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
        Self::begin(program, None, Variables::new(variables, metrics))
    }

    fn begin(program: &str, version: Option<&str>, mut variables: Variables) -> Result<Self, ExportError> {
        variables.check_propagators();
        let is_enabled = !variables.is_disabled();
        let traces = is_enabled.then(|| variables.target("TRACES")).flatten();
        let pushed = is_enabled.then(|| variables.target("METRICS")).flatten();
        let resource = resource(program, version, variables.service_name());
        let metrics = variables.are_scraped().then(Metrics::new);
        let scraped = metrics.as_ref().map(Metrics::register_reader).transpose().map_err(exporter_error)?;
        let is_ending = Arc::default();
        let mut export = Self { metrics, is_ending: Some(Arc::clone(&is_ending)), ..Self::none() };
        let sender = (traces.is_some() || pushed.is_some())
            .then(ExportThread::start)
            .transpose()
            .map_err(exporter_error)?;
        if let Some((target, sender)) = traces.zip(sender.as_ref()) {
            let (sampling, batches) = (variables.sampling(), variables.batches());
            let batches = BatchConfigBuilder::default()
                .with_max_queue_size(batches.queue)
                .with_max_export_batch_size(batches.batch)
                .with_scheduled_delay(batches.delay);
            let exporter = sender.spans(target, Outage::new("traces", &is_ending)).map_err(exporter_error)?;
            let spans = BatchSpanProcessor::new(exporter, batches.build());
            let provider = SdkTracerProvider::builder()
                .with_resource(resource.clone())
                .with_sampler(NodeSampler(Sampler::ParentBased(Box::new(sampler(sampling)))))
                .with_span_processor(spans);
            export.traces = Some((provider.build(), sampling));
        }
        if pushed.is_some() || scraped.is_some() {
            let mut provider = SdkMeterProvider::builder().with_resource(resource);
            if let Some((target, sender)) = pushed.zip(sender.as_ref()) {
                let exporter = sender.metrics(target, Outage::new("metrics", &is_ending));
                let pushed = PeriodicReader::builder(exporter.map_err(exporter_error)?);
                provider = provider.with_reader(pushed.with_interval(variables.interval()).build());
            }
            if let Some(scraped) = scraped {
                provider = provider.with_reader(scraped);
            }
            export.meters = Some(provider.build());
        }
        export.exporters = sender.map(|sender| sender.group);
        export.ignored = variables.into_ignored();
        Ok(export)
    }

    /// Creates a no-op export.
    pub const fn none() -> Self {
        Self {
            traces: None,
            meters: None,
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

    /// Returns the Prometheus metrics, if they were requested.
    #[must_use]
    pub const fn metrics(&self) -> Option<&Metrics> {
        self.metrics.as_ref()
    }

    /// Returns one error for each variable that was ignored because of an unsupported value. A program should
    /// show these to its user.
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
        let (traces, meters) = join(OptionFuture::from(traces), OptionFuture::from(meters)).await;
        let check =
            |result: Option<Option<OTelSdkResult>>| shutdown_result(result.flatten().unwrap_or(Ok(())));
        check(traces).and_then(|()| check(meters))
    }

    /// The blocking version of [`end`](Self::end). Blocks the thread for up to ten seconds.
    ///
    /// # Errors
    /// [`ExportError::Lost`].
    pub fn shutdown(self) -> Result<(), ExportError> {
        self.begin_final_flush();
        let traces = self.traces.map_or(Ok(()), |(provider, _)| provider.shutdown());
        let meters = self.meters.map_or(Ok(()), |provider| provider.shutdown());
        shutdown_result(traces).and_then(|()| shutdown_result(meters))
    }

    fn begin_final_flush(&self) {
        if let Some(is_ending) = &self.is_ending {
            is_ending.store(true, Relaxed);
        }
    }
}

/// The attributes of the sending program. Attributes set by the user take precedence.
fn resource(program: &str, version: Option<&str>, service_name: Option<String>) -> Resource {
    let from_env = EnvResourceDetector::new().detect();
    let from_env = from_env.iter().filter(|(_, value)| !value.as_str().is_empty());
    let from_env = from_env.map(|(key, value)| KeyValue::new(key.clone(), value.clone()));
    Resource::builder_empty()
        .with_detector(Box::new(TelemetryResourceDetector))
        .with_service_name(program.to_owned())
        .with_attributes(version.map(|version| KeyValue::new("service.version", version.to_owned())))
        .with_attribute(KeyValue::new(
            "service.instance.id",
            instance_uuid([Random::default().next(), Random::default().next()]),
        ))
        .with_attributes(from_env)
        .with_attributes(service_name.map(|name| KeyValue::new("service.name", name)))
        .build()
}

/// Formats random bits as a UUID (version 4 of RFC 9562), which OpenTelemetry's conventions recommend for an
/// instance id.
fn instance_uuid([high, low]: [u64; 2]) -> String {
    let (high, low) = ((high & !0xF000) | 0x4000, (low & !(0b11 << 62)) | (0b10 << 62));
    let id = format!("{high:016x}{low:016x}");
    [&id[..8], &id[8..12], &id[12..16], &id[16..20], &id[20..]].join("-")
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
        f.debug_struct("Export").field("traces", &sampling).field("meters", &self.meters.is_some()).finish()
    }
}

#[cfg(test)]
mod tests;
