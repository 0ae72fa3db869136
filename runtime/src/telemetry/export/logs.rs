//! Gives log records the id of their trace, and queues them for export.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use opentelemetry::{
    Context, InstrumentationScope,
    logs::{LogRecord as _, Severity},
};
use opentelemetry_sdk::{
    Resource,
    error::OTelSdkResult,
    logs::{BatchLogProcessor, LogProcessor, SdkLogRecord},
};

use crate::telemetry::{exporters::Exporters, span::SpanParent};

/// The SDK's queue of log records, for a process with nodes.
#[derive(Debug)]
pub(super) struct LogQueue {
    pub(super) batches: BatchLogProcessor,
    /// Set for the final flush. The SDK would complain of each later record.
    pub(super) is_ending: Arc<AtomicBool>,
    /// Whether no variable asks for logs by name. They then stay in a process that omits causes.
    pub(super) is_optional: bool,
    pub(super) exporters: Arc<Exporters>,
}

impl LogProcessor for LogQueue {
    fn event_enabled(&self, _level: Severity, _target: &str, _name: Option<&str>) -> bool {
        let is_withheld = self.is_optional && self.exporters.omits_causes.load(Relaxed);
        !is_withheld && !self.is_ending.load(Relaxed)
    }

    fn emit(&self, record: &mut SdkLogRecord, scope: &InstrumentationScope) {
        // The SDK knows only exported traces. The id of one that is only retained serves for `qmesh trace`.
        let is_sampled = record.trace_context().and_then(|trace| trace.trace_flags);
        if !is_sampled.is_some_and(|flags| flags.is_sampled())
            && let Some(position) = SpanParent::of(Context::current()).position()
        {
            record.set_trace_context(position.trace, position.span, None);
        }
        self.batches.emit(record, scope);
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.batches.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.batches.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.batches.set_resource(resource);
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry::trace::{SpanContext, TraceContextExt as _, TraceFlags, TraceId, TraceState};
    use opentelemetry_appender_tracing::layer::OpenTelemetryTracingBridge;
    use opentelemetry_sdk::logs::{LogBatch, LogExporter, SdkLoggerProvider};
    use parking_lot::Mutex;
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;
    use crate::telemetry::recorder::TracePosition;

    /// Collects the trace id of each record.
    #[derive(Clone, Debug, Default)]
    struct TraceIds(Arc<Mutex<Vec<Option<TraceId>>>>);

    impl LogExporter for TraceIds {
        async fn export(&self, batch: LogBatch<'_>) -> OTelSdkResult {
            let ids = batch.iter().map(|(record, _)| record.trace_context().map(|trace| trace.trace_id));
            self.0.lock().extend(ids);
            Ok(())
        }
    }

    #[test]
    fn a_record_has_the_id_of_its_trace_whether_that_is_exported_or_only_retained() {
        let ids = TraceIds::default();
        let queue = LogQueue {
            batches: BatchLogProcessor::builder(ids.clone()).build(),
            is_ending: Arc::default(),
            is_optional: false,
            exporters: Arc::default(),
        };
        let provider = SdkLoggerProvider::builder().with_log_processor(queue).build();
        let in_trace = |id: u128| {
            let span = SpanContext::new(id.into(), 7.into(), TraceFlags::SAMPLED, true, TraceState::NONE);
            Context::new().with_remote_span_context(span)
        };
        let retained = Context::new().with_value(TracePosition::sampled(&in_trace(2)).unwrap());
        let subscriber = tracing_subscriber::registry().with(OpenTelemetryTracingBridge::new(&provider));
        tracing::subscriber::with_default(subscriber, || {
            for context in [in_trace(1), retained, Context::new()] {
                let _current = context.attach();
                tracing::info!("sold");
            }
        });
        provider.shutdown().unwrap();
        assert_eq!(*ids.0.lock(), [Some(1.into()), Some(2.into()), None]);
    }
}
