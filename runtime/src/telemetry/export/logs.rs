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

use crate::telemetry::span::SpanParent;

/// The SDK's queue of log records, for a process with nodes.
#[derive(Debug)]
pub(super) struct LogQueue {
    pub(super) batches: BatchLogProcessor,
    /// Set for the final flush. The SDK would complain of each later record.
    pub(super) is_ending: Arc<AtomicBool>,
}

impl LogProcessor for LogQueue {
    fn event_enabled(&self, _level: Severity, _target: &str, _name: Option<&str>) -> bool {
        !self.is_ending.load(Relaxed)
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
