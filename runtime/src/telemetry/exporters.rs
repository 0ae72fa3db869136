//! The state of a process's OTLP exporters, which its nodes report.

use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;

use crate::supervisor::TaskGroup;

/// The OTLP exporters of a process.
#[derive(Debug, Default)]
pub(crate) struct Exporters {
    /// Their row in the supervision tree. The node that starts last reports their panics.
    pub(crate) tasks: TaskGroup,
    /// Set once a node has `Config::trace_causes` switched off.
    pub(super) omits_causes: AtomicBool,
    signals: Mutex<Vec<SignalState>>,
}

/// How the latest exports of one signal went.
#[derive(Clone, Debug)]
pub(crate) struct SignalState {
    pub(crate) signal: &'static str,
    /// Why the last export failed.
    pub(crate) failure: Option<String>,
    /// Whether the export before the last one failed.
    pub(crate) failed_before: bool,
}

impl Exporters {
    /// Records whether the export of a signal fails, and why. Returns whether it has failed before.
    #[cfg(feature = "telemetry")]
    pub(super) fn record(&self, signal: &'static str, failure: Option<String>) -> bool {
        let mut signals = self.signals.lock();
        if let Some(known) = signals.iter_mut().find(|known| known.signal == signal) {
            known.failed_before = std::mem::replace(&mut known.failure, failure).is_some();
            return known.failed_before;
        }
        signals.push(SignalState { signal, failure, failed_before: false });
        false
    }

    /// The state of each exported signal.
    pub(crate) fn signals(&self) -> Vec<SignalState> {
        self.signals.lock().clone()
    }
}
