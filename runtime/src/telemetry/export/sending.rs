//! Sends telemetry over OTLP. The connections run on a dedicated thread, so that they work with any runtime
//! of the program, even while that runtime is blocked.

use std::{future::Future, io, sync::Arc, time::Duration};

use opentelemetry_otlp::{ExporterBuildError, MetricExporter, SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::{
    Resource,
    error::OTelSdkResult,
    metrics::{Temporality, data::ResourceMetrics, exporter::PushMetricExporter},
    trace::SpanData,
};

use crate::{
    task::Shards,
    telemetry::export::{outage::Outage, variables::ExportTarget},
};

/// The exporters' thread, which is a single shard (a thread with its own runtime). It exits when the last
/// exporter is dropped.
#[derive(Debug)]
pub(super) struct ExportThread(Arc<Shards>);

/// An exporter with the thread that it needs.
#[derive(Debug)]
pub(super) struct ThreadedExporter<E> {
    exporter: E,
    outage: Outage,
    _thread: Arc<Shards>,
}

impl ExportThread {
    /// # Errors
    /// Starts the thread. Fails if it cannot be spawned.
    pub(super) fn start() -> io::Result<Self> {
        Shards::start("qmesh-export", 1).map(|thread| Self(Arc::new(thread)))
    }

    pub(super) fn spans(
        &self,
        to: ExportTarget,
        outage: Outage,
    ) -> Result<ThreadedExporter<SpanExporter>, ExporterBuildError> {
        let exporter =
            SpanExporter::builder().with_tonic().with_endpoint(to.endpoint).with_timeout(to.timeout);
        let exporter = self.0.next().enter(|| exporter.build())?;
        Ok(ThreadedExporter { exporter, outage, _thread: Arc::clone(&self.0) })
    }

    pub(super) fn metrics(
        &self,
        to: ExportTarget,
        outage: Outage,
    ) -> Result<ThreadedExporter<MetricExporter>, ExporterBuildError> {
        let exporter =
            MetricExporter::builder().with_tonic().with_endpoint(to.endpoint).with_timeout(to.timeout);
        let exporter = self.0.next().enter(|| exporter.build())?;
        Ok(ThreadedExporter { exporter, outage, _thread: Arc::clone(&self.0) })
    }
}

// === impl Sending ===

impl opentelemetry_sdk::trace::SpanExporter for ThreadedExporter<SpanExporter> {
    fn export(&self, batch: Vec<SpanData>) -> impl Future<Output = OTelSdkResult> + Send {
        self.outage.attempt(Box::pin(self.exporter.export(batch)))
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

impl PushMetricExporter for ThreadedExporter<MetricExporter> {
    fn export(&self, metrics: &ResourceMetrics) -> impl Future<Output = OTelSdkResult> + Send {
        self.outage.attempt(Box::pin(self.exporter.export(metrics)))
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.exporter.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn temporality(&self) -> Temporality {
        self.exporter.temporality()
    }
}
