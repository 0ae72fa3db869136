//! A worker's log records, which become `tracing` events of the node.

use futures_util::FutureExt as _;
use qmesh::trace::{TraceParent, within};
use tracing::Level;

/// The target of the events. The node stores them without printing them, because the worker prints its own.
const TARGET: &str = "qmesh_worker";
/// Maximum bytes of a record's message, and of its stack trace. The rest is cut off.
const TEXT_BYTES_MAX: usize = 4096;
/// The same for its other texts, which thus leave room for the stack trace in a retained trace.
const FIELD_BYTES_MAX: usize = 512;

#[derive(Debug)]
pub(crate) struct Record {
    pub(crate) level: Level,
    pub(crate) logger: String,
    pub(crate) message: String,
    /// The type, the message and the stack trace.
    pub(crate) exception: Option<(String, String, String)>,
    /// The trace of the handler or request that has written the record.
    pub(crate) trace: TraceParent,
}

impl Record {
    /// Emits the record in the current span, which is that of its handler.
    pub(crate) fn emit(&self) {
        let (logger, message) = (cut(&self.logger, FIELD_BYTES_MAX), cut(&self.message, TEXT_BYTES_MAX));
        let exception = self.exception.as_ref();
        let kind = exception.map(|(kind, ..)| cut(kind, FIELD_BYTES_MAX));
        let text = exception.map(|(_, text, _)| cut(text, FIELD_BYTES_MAX));
        let stack = exception.map(|(.., stack)| cut(stack, TEXT_BYTES_MAX));
        // The level of an event must be a constant.
        macro_rules! emit {
            ($level:expr) => {
                tracing::event!(
                    target: TARGET,
                    $level,
                    logger,
                    "exception.type" = kind,
                    "exception.message" = text,
                    "exception.stacktrace" = stack,
                    "{message}"
                )
            };
        }
        match self.level {
            Level::ERROR => emit!(Level::ERROR),
            Level::WARN => emit!(Level::WARN),
            Level::INFO => emit!(Level::INFO),
            _ => emit!(Level::DEBUG),
        }
    }

    /// Emits a record whose handler has ended, or that has none, in the trace that it names.
    pub(crate) fn emit_detached(&self) {
        within(self.trace.clone(), async { self.emit() }).now_or_never();
    }
}

fn cut(text: &str, bytes_max: usize) -> &str {
    text.get(..text.floor_char_boundary(bytes_max)).unwrap_or(text)
}
