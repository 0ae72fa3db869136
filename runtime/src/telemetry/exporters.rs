//! The state of a process's OTLP exporters, which its nodes report.

use parking_lot::Mutex;

use crate::supervisor::TaskGroup;

/// The OTLP exporters of a process.
#[derive(Debug, Default)]
pub(crate) struct Exporters {
    /// Their row in the supervision tree. The node that starts last reports their panics.
    pub(crate) tasks: TaskGroup,
    /// Each exported signal, and why its last export failed.
    signals: Mutex<Vec<(&'static str, Option<String>)>>,
}

impl Exporters {
    /// Records whether the export of a signal fails, and why. Returns whether it has failed before.
    #[cfg(feature = "telemetry")]
    pub(super) fn record(&self, signal: &'static str, failure: Option<String>) -> bool {
        let mut signals = self.signals.lock();
        if let Some((_, last)) = signals.iter_mut().find(|(name, _)| *name == signal) {
            return std::mem::replace(last, failure).is_some();
        }
        signals.push((signal, failure));
        false
    }

    /// Each exported signal, and why its last export failed.
    pub(crate) fn signals(&self) -> Vec<(&'static str, Option<String>)> {
        self.signals.lock().clone()
    }
}
