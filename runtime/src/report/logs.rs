//! Reports of the log records that a node retains.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The level of a log record. A more severe level is greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LogLevel {
    /// The most verbose level.
    #[default]
    Trace,
    /// Details for debugging.
    Debug,
    /// Normal operation.
    Info,
    /// Something that may need attention.
    Warn,
    /// A failure.
    Error,
}

/// A `tracing` event that a node has retained.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LogRecord {
    /// Increases with each record of the node's process.
    pub seq: u64,
    /// Unix time in microseconds, by the reporting node's clock.
    pub unix_us: u64,
    /// The node that reports the record.
    pub node: String,
    /// Its level.
    pub level: LogLevel,
    /// Its target, which is usually the module that logged it.
    pub target: String,
    /// The service whose handler, job or task logged it.
    pub service: Option<String>,
    /// The method of that handler.
    pub method: Option<String>,
    /// The id of its trace: 32 hexadecimal digits.
    pub trace: Option<String>,
    /// Its message, which may be empty.
    pub message: String,
    /// Its other fields.
    pub fields: BTreeMap<String, Value>,
}

/// Selects log records. The default selects the latest 100 of each node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LogFilter {
    /// Only records of the node with this name.
    pub node: Option<String>,
    /// Only records of this service.
    pub service: Option<String>,
    /// Only records of this level or a more severe one.
    pub level: LogLevel,
    /// Only records whose message, target or a field's value contains this text, in any case.
    pub text: Option<String>,
    /// Only records of traces whose id starts with this.
    pub trace: Option<String>,
    /// Only records from this Unix time on, in microseconds.
    pub from_unix_us: Option<u64>,
    /// Only records up to this Unix time, in microseconds.
    pub to_unix_us: Option<u64>,
    /// The maximum number of records per node. A node returns at most 300 KiB.
    pub max: u32,
}

/// The latest records of one node that match a [`LogFilter`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LogPage {
    /// The records, oldest first.
    pub records: Vec<LogRecord>,
    /// The number of earlier matching records that did not fit.
    pub omitted: u64,
    /// Whether records were left out because of [`trace_causes`](crate::Config::trace_causes).
    pub has_withheld: bool,
    /// The sequence number after which the next query continues.
    pub cursor: u64,
}

// === impl LogLevel, LogFilter ===

impl From<tracing::Level> for LogLevel {
    fn from(level: tracing::Level) -> Self {
        match level {
            tracing::Level::TRACE => Self::Trace,
            tracing::Level::DEBUG => Self::Debug,
            tracing::Level::INFO => Self::Info,
            tracing::Level::WARN => Self::Warn,
            tracing::Level::ERROR => Self::Error,
        }
    }
}

impl fmt::Display for LogLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Trace => "TRACE",
            Self::Debug => "DEBUG",
            Self::Info => "INFO",
            Self::Warn => "WARN",
            Self::Error => "ERROR",
        })
    }
}

impl Default for LogFilter {
    fn default() -> Self {
        Self {
            node: None,
            service: None,
            level: LogLevel::Trace,
            text: None,
            trace: None,
            from_unix_us: None,
            to_unix_us: None,
            max: 100,
        }
    }
}
