//! The process-wide resources that `main` passes to a command.

use qmesh::{
    __cli::{Probes, logs::Logs, settings::Settings},
    Telemetry,
};

use crate::buffered_log::BufferedLog;

/// The settings, log and telemetry of this process.
#[derive(Debug)]
pub(crate) struct Process {
    /// The settings, for the commands that have any.
    pub(crate) settings: Option<Settings>,
    pub(crate) log: Log,
    pub(crate) telemetry: Telemetry,
    pub(crate) probes: Probes,
}

/// The log of this process.
#[derive(Debug)]
pub(crate) struct Log {
    /// The log filter, which can be reloaded.
    pub(crate) filter: Logs,
    pub(crate) buffer: BufferedLog,
}
