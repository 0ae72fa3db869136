//! Sends telemetry over OTLP. The connections run on a dedicated thread, so that they work with any runtime
//! of the program, even while that runtime is blocked.

use std::{io, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use opentelemetry_otlp::{ExporterBuildError, MetricExporter, SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::{
    Resource,
    error::{OTelSdkError, OTelSdkResult},
    metrics::{Temporality, data::ResourceMetrics, exporter::PushMetricExporter},
    trace::SpanData,
};

use crate::{
    supervisor::{Member, TaskGroup},
    task::Shards,
    telemetry::export::{outage::Outage, variables::ExportTarget},
};

/// The exporters' thread, which is a single shard (a thread with its own runtime). It exits when the last
/// exporter is dropped.
#[derive(Debug)]
pub(super) struct ExportThread {
    shard: Arc<Shards>,
    /// The row of the exporters in the supervision tree.
    pub(super) group: TaskGroup,
}

/// An exporter with the thread that it needs.
#[derive(Debug)]
pub(super) struct ThreadedExporter<E> {
    exporter: E,
    sender: Sender,
}

#[derive(Debug)]
struct Sender {
    outage: Outage,
    group: TaskGroup,
    _counted: Member,
    _thread: Arc<Shards>,
}

impl ExportThread {
    /// # Errors
    /// Starts the thread. Fails if it cannot be spawned.
    pub(super) fn start() -> io::Result<Self> {
        Shards::start("qmesh-export", 1)
            .map(|thread| Self { shard: Arc::new(thread), group: TaskGroup::default() })
    }

    fn sender(&self, outage: Outage) -> Sender {
        Sender {
            outage,
            group: self.group.clone(),
            _counted: Member::join(&self.group),
            _thread: Arc::clone(&self.shard),
        }
    }

    pub(super) fn spans(
        &self,
        to: ExportTarget,
        outage: Outage,
    ) -> Result<ThreadedExporter<SpanExporter>, ExporterBuildError> {
        let exporter =
            SpanExporter::builder().with_tonic().with_endpoint(to.endpoint).with_timeout(to.timeout);
        let exporter = self.shard.next().enter(|| exporter.build())?;
        Ok(ThreadedExporter { exporter, sender: self.sender(outage) })
    }

    pub(super) fn metrics(
        &self,
        to: ExportTarget,
        outage: Outage,
    ) -> Result<ThreadedExporter<MetricExporter>, ExporterBuildError> {
        let exporter =
            MetricExporter::builder().with_tonic().with_endpoint(to.endpoint).with_timeout(to.timeout);
        let exporter = self.shard.next().enter(|| exporter.build())?;
        Ok(ThreadedExporter { exporter, sender: self.sender(outage) })
    }
}

// === impl Sender, ThreadedExporter ===

impl Sender {
    /// A panic loses only this batch. It must not reach the SDK's thread, which nothing can restart.
    async fn send(&self, export: BoxFuture<'_, OTelSdkResult>) -> OTelSdkResult {
        let mut result = Err(OTelSdkError::InternalFailure("the exporter panicked".to_owned()));
        self.group.run_boxed(Box::pin(async { result = self.outage.attempt(export).await })).await;
        result
    }
}

impl opentelemetry_sdk::trace::SpanExporter for ThreadedExporter<SpanExporter> {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.sender.send(Box::pin(self.exporter.export(batch))).await
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

impl PushMetricExporter for ThreadedExporter<MetricExporter> {
    async fn export(&self, metrics: &ResourceMetrics) -> OTelSdkResult {
        self.sender.send(Box::pin(self.exporter.export(metrics))).await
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_of_an_exporter_fails_only_its_batch() {
        let sender = ExportThread::start().unwrap().sender(Outage::new("traces", &Arc::default()));
        sender.send(Box::pin(async { panic!("on purpose") })).await.unwrap_err();
        sender.send(Box::pin(async { Ok(()) })).await.unwrap();
    }
}
