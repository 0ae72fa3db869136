//! Sends telemetry over OTLP. The connections run on a dedicated thread, so that they work with any runtime
//! of the program, even while that runtime is blocked.

use std::{
    io, mem,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use opentelemetry::Context;
use opentelemetry_otlp::{
    Compression, LogExporter, MetricExporter, SpanExporter, WithExportConfig, WithHttpConfig, WithTonicConfig,
};
use opentelemetry_sdk::{
    Resource,
    error::{OTelSdkError, OTelSdkResult},
    logs::LogBatch,
    metrics::{Temporality, data::ResourceMetrics, exporter::PushMetricExporter},
    trace::SpanData,
};
use tonic::{
    metadata::MetadataMap,
    transport::{Channel, Endpoint, Uri},
};

use crate::{
    supervisor::{Member, TaskGroup},
    task::Shards,
    telemetry::{
        export::{
            ExportError, exporter_error, http,
            outage::Outage,
            target::{ExportTarget, Protocol},
        },
        exporters::Exporters,
    },
};

/// The exporters' thread, which is a single shard (a thread with its own runtime). It exits when the last
/// exporter is dropped.
#[derive(Debug)]
pub(super) struct ExportThread {
    shard: Arc<Shards>,
    pub(super) exporters: Arc<Exporters>,
    /// Tells the exporters that the final flush has begun.
    pub(super) is_ending: Arc<AtomicBool>,
}

/// An exporter with the thread that it needs.
#[derive(Debug)]
pub(super) struct ThreadedExporter<E> {
    exporter: E,
    sender: Sender,
}

#[derive(Debug)]
struct Sender {
    outage: Arc<Outage>,
    group: TaskGroup,
    _counted: Member,
    thread: Arc<Shards>,
}

impl ExportThread {
    /// Starts the thread. Fails if it cannot be spawned.
    pub(super) fn start() -> io::Result<Self> {
        let shard = Arc::new(Shards::start("qmesh-export", 1)?);
        // What the connections log on this thread is never exported, or each export would cause the next.
        drop(shard.next().start(async { mem::forget(Context::enter_telemetry_suppressed_scope()) }));
        Ok(Self { shard, exporters: Arc::default(), is_ending: Arc::default() })
    }

    fn sender(&self, to: &ExportTarget) -> Sender {
        Sender {
            outage: Arc::new(Outage::new(to, &self.exporters, &self.is_ending)),
            group: self.exporters.tasks.clone(),
            _counted: Member::join(&self.exporters.tasks),
            thread: Arc::clone(&self.shard),
        }
    }

    pub(super) fn spans(&self, to: &ExportTarget) -> Result<ThreadedExporter<SpanExporter>, ExportError> {
        let (sender, builder) = (self.sender(to), SpanExporter::builder());
        let exporter = match to.protocol {
            Protocol::Grpc => sender.over_grpc(builder.with_tonic(), to)?.build(),
            Protocol::Http => sender.over_http(builder.with_http(), to).build(),
        };
        Ok(ThreadedExporter { exporter: exporter.map_err(exporter_error)?, sender })
    }

    pub(super) fn metrics(
        &self,
        to: &ExportTarget,
        temporality: Option<Temporality>,
    ) -> Result<ThreadedExporter<MetricExporter>, ExportError> {
        let (sender, mut builder) = (self.sender(to), MetricExporter::builder());
        if let Some(temporality) = temporality {
            builder = builder.with_temporality(temporality);
        }
        let exporter = match to.protocol {
            Protocol::Grpc => sender.over_grpc(builder.with_tonic(), to)?.build(),
            Protocol::Http => sender.over_http(builder.with_http(), to).build(),
        };
        Ok(ThreadedExporter { exporter: exporter.map_err(exporter_error)?, sender })
    }

    pub(super) fn logs(&self, to: &ExportTarget) -> Result<ThreadedExporter<LogExporter>, ExportError> {
        let (sender, builder) = (self.sender(to), LogExporter::builder());
        let exporter = match to.protocol {
            Protocol::Grpc => sender.over_grpc(builder.with_tonic(), to)?.build(),
            Protocol::Http => sender.over_http(builder.with_http(), to).build(),
        };
        Ok(ThreadedExporter { exporter: exporter.map_err(exporter_error)?, sender })
    }
}

/// Creates a gRPC channel in the current runtime. It connects when it is used.
fn channel(to: &ExportTarget) -> Result<Channel, ExportError> {
    let endpoint = |url: String| {
        let endpoint = Endpoint::from_shared(url).map_err(exporter_error);
        endpoint.map(|endpoint| endpoint.timeout(to.timeout).connect_timeout(to.timeout))
    };
    if to.connector.tls.is_none() {
        return Ok(endpoint(to.endpoint.origin.clone())?.connect_lazy());
    }
    // tonic's TLS stays off, because it would choose its own crypto provider.
    let origin = to.endpoint.origin.parse().map_err(exporter_error)?;
    let endpoint = endpoint(format!("http://{}", to.endpoint.authority()))?.origin(origin);
    let connector = to.connector.clone();
    Ok(endpoint.connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
        let connector = connector.clone();
        async move { connector.connect().await.map(TokioIo::new) }
    })))
}

// === impl Sender, ThreadedExporter ===

impl Sender {
    fn over_grpc<B: WithExportConfig + WithTonicConfig>(
        &self,
        builder: B,
        to: &ExportTarget,
    ) -> Result<B, ExportError> {
        let builder = builder
            .with_channel(self.thread.next().enter(|| channel(to))?)
            .with_metadata(MetadataMap::from_headers(to.headers.clone()))
            .with_timeout(to.timeout);
        Ok(if to.is_compressed { builder.with_compression(Compression::Gzip) } else { builder })
    }

    fn over_http<B: WithExportConfig + WithHttpConfig>(&self, builder: B, to: &ExportTarget) -> B {
        let builder = builder
            .with_http_client(http::Client::new(to, self.thread.next(), Arc::clone(&self.outage)))
            .with_protocol(opentelemetry_otlp::Protocol::HttpBinary)
            .with_endpoint(to.endpoint.origin.clone())
            .with_timeout(to.timeout);
        if to.is_compressed { builder.with_compression(Compression::Gzip) } else { builder }
    }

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

impl opentelemetry_sdk::logs::LogExporter for ThreadedExporter<LogExporter> {
    async fn export(&self, batch: LogBatch<'_>) -> OTelSdkResult {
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
    use crate::telemetry::export::{signal::Signal, variables::Variables};

    #[tokio::test]
    async fn a_panic_of_an_exporter_fails_only_its_batch() {
        let target =
            ExportTarget::read(&mut Variables::of(&[("OTEL_TRACES_EXPORTER", "otlp")]), Signal::Traces);
        let sender = ExportThread::start().unwrap().sender(&target.unwrap());
        sender.send(Box::pin(async { panic!("on purpose") })).await.unwrap_err();
        sender.send(Box::pin(async { Ok(()) })).await.unwrap();
    }
}
