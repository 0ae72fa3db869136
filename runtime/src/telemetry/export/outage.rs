//! Logs an outage of an export once, instead of each failed attempt.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use opentelemetry_sdk::error::OTelSdkResult;
use tracing::{instrument::WithSubscriber as _, subscriber::NoSubscriber};

/// Whether the export of one signal fails.
#[derive(Debug)]
pub(super) struct Outage {
    /// `traces` or `metrics`.
    signal: &'static str,
    is_failing: AtomicBool,
    /// Set for the final flush, whose caller gets the error.
    is_ending: Arc<AtomicBool>,
}

impl Outage {
    pub(super) fn new(signal: &'static str, is_ending: &Arc<AtomicBool>) -> Self {
        Self { signal, is_failing: AtomicBool::new(false), is_ending: Arc::clone(is_ending) }
    }

    /// Makes one attempt. Its error is logged here and not returned, because the SDK would log every one.
    pub(super) async fn attempt(&self, export: impl Future<Output = OTelSdkResult>) -> OTelSdkResult {
        let was_failing = self.is_failing.load(Relaxed);
        // The exporter, too, logs each failure.
        let result =
            if was_failing { export.with_subscriber(NoSubscriber::new()).await } else { export.await };
        self.is_failing.store(result.is_err(), Relaxed);
        let signal = self.signal;
        match &result {
            Err(error) if !was_failing => tracing::warn!(
                target: "qmesh::telemetry", %error,
                "{signal} are lost until their export works; if the receiver takes no {signal}, set OTEL_{}_EXPORTER=none",
                signal.to_uppercase()
            ),
            Ok(()) if was_failing => {
                tracing::info!(target: "qmesh::telemetry", "{signal} are exported again")
            }
            _ => {}
        }
        if self.is_ending.load(Relaxed) { result } else { Ok(()) }
    }
}
