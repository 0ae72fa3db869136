//! Re-exports the trace types: from the `opentelemetry` crate, or without that feature from `stand_in`, which
//! implements just enough for a node's own traces.

#[cfg(feature = "opentelemetry")]
pub(crate) use opentelemetry::{Array, Context, KeyValue, StringValue, Value, baggage, time, trace};

#[cfg(not(feature = "opentelemetry"))]
pub(crate) use super::stand_in::{Array, Context, KeyValue, StringValue, Value, baggage, time, trace};
