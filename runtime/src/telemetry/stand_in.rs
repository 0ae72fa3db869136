//! Minimal replacements for the types of the `opentelemetry` crate, for programs without it. Traces are still
//! retained and propagated, but not exported.

mod context;
pub(crate) mod exported;
mod ids;
pub(crate) mod meter;
#[expect(dead_code, reason = "mirrors the variants of OpenTelemetry's values, which callers match on")]
mod values;

pub(crate) use context::Context;
pub(crate) use values::{Array, KeyValue, StringValue, Value};

/// Replaces `opentelemetry::trace`.
pub(crate) mod trace {
    pub(crate) use super::{
        context::TraceContextExt,
        ids::{SpanContext, SpanId, TraceFlags, TraceId, TraceState},
    };

    /// A span's status. Only exported spans use it.
    #[derive(Debug)]
    pub(crate) struct Status;

    impl Status {
        pub(crate) fn error(_why: impl Into<std::borrow::Cow<'static, str>>) -> Self {
            Self
        }
    }

    /// The side of a call that a span belongs to.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub(crate) enum SpanKind {
        Client,
        Server,
        Producer,
        Consumer,
        Internal,
    }
}

/// Replaces `opentelemetry::baggage`.
pub(crate) mod baggage {
    pub(crate) use super::{context::BaggageExt, values::Baggage};
}

/// Replaces `opentelemetry::time`.
pub(crate) mod time {
    use std::time::{SystemTime, UNIX_EPOCH};

    /// The wall-clock time.
    pub(crate) fn now() -> SystemTime {
        UNIX_EPOCH + UNIX_EPOCH.elapsed().unwrap_or_default()
    }
}
