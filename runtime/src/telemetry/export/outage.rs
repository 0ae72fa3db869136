//! Reports an outage of an export once, instead of each failed attempt.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use parking_lot::Mutex;
use tracing::{instrument::WithSubscriber as _, subscriber::NoSubscriber};

use crate::telemetry::{
    export::{signal::Signal, target::ExportTarget},
    exporters::Exporters,
};

/// How the exporter's errors end if the receiver does not serve the signal, over gRPC and over HTTP.
const NOT_SERVED: [&str; 2] = ["gRPC code: Unimplemented", "status code: 404"];

/// Whether the export of one signal fails.
#[derive(Debug)]
pub(super) struct Outage {
    signal: Signal,
    /// The receiver, without secrets.
    receiver: String,
    /// What to change, if the settings look like a common mistake.
    advice: Option<&'static str>,
    /// Whether it is no failure if the receiver does not serve the signal.
    is_optional: bool,
    /// Set once the log has said that the receiver does not serve the signal.
    is_not_served: AtomicBool,
    /// Whether the exporter is kept from logging, which it does for each failure.
    is_muted: AtomicBool,
    /// Why the current attempt failed, if the HTTP exporter omits that from its error or sees no error.
    cause: Mutex<Option<String>>,
    exporters: Arc<Exporters>,
    /// Set for the final flush, whose caller gets the error.
    is_ending: Arc<AtomicBool>,
}

impl Outage {
    pub(super) fn new(
        target: &ExportTarget,
        exporters: &Arc<Exporters>,
        is_ending: &Arc<AtomicBool>,
    ) -> Self {
        exporters.record(target.signal.name(), None);
        Self {
            signal: target.signal,
            receiver: format!("{} ({})", target.endpoint.origin, target.protocol.name()),
            advice: target.advice(),
            is_optional: target.is_optional,
            is_not_served: AtomicBool::new(false),
            is_muted: AtomicBool::new(target.is_optional),
            cause: Mutex::new(None),
            exporters: Arc::clone(exporters),
            is_ending: Arc::clone(is_ending),
        }
    }

    /// Notes why the latest request got no response or lost data, or that neither happened.
    pub(super) fn set_cause(&self, cause: Option<String>) {
        *self.cause.lock() = cause;
    }

    /// Makes one attempt. Its error is logged here and not returned, because the SDK would log every one.
    pub(super) async fn attempt(&self, export: impl Future<Output = OTelSdkResult>) -> OTelSdkResult {
        let is_muted = self.is_muted.load(Relaxed);
        let result = if is_muted { export.with_subscriber(NoSubscriber::new()).await } else { export.await };
        let cause = self.cause.lock().take();
        let result = cause.map_or(result, |why| Err(OTelSdkError::InternalFailure(why)));
        self.is_muted.store(result.is_err(), Relaxed);
        let Err(error) = result else {
            if self.exporters.record(self.signal.name(), None) {
                tracing::info!(target: "qmesh::telemetry", "{} are exported again", self.signal.name());
            }
            return Ok(());
        };
        let why = match error {
            OTelSdkError::InternalFailure(why) => why,
            other => other.to_string(),
        };
        if self.is_optional && NOT_SERVED.iter().any(|end| why.ends_with(end)) {
            self.report_not_served();
            return Ok(());
        }
        let advice = self.advice.map(|advice| format!("; {advice}")).unwrap_or_default();
        let why = format!("{}: {why}{advice}", self.receiver);
        self.report_failure(&why);
        if self.is_ending.load(Relaxed) { Err(OTelSdkError::InternalFailure(why)) } else { Ok(()) }
    }

    fn report_not_served(&self) {
        let (signal, variable) = (self.signal.name(), self.signal.exporter_variable());
        self.exporters.record(signal, None);
        if !self.is_not_served.swap(true, Relaxed) {
            tracing::info!(
                target: "qmesh::telemetry",
                "{} takes no {signal}; set {variable}=none to stop offering them", self.receiver
            );
        }
    }

    fn report_failure(&self, error: &str) {
        let (signal, variable) = (self.signal.name(), self.signal.exporter_variable());
        if !self.exporters.record(signal, Some(error.to_owned())) {
            let advice = if self.advice.is_some() {
                String::new()
            } else {
                format!("; if the receiver takes no {signal}, set {variable}=none")
            };
            tracing::warn!(target: "qmesh::telemetry", %error, "{signal} are lost until their export works{advice}");
        }
    }
}
