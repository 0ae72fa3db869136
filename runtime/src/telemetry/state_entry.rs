//! The entry `qmesh` of W3C's `tracestate`, which carries the position in a trace that the nodes retain.
//!
//! A `traceparent` always holds a sampling decision, which parent-based samplers obey. Retention must not make
//! that decision for the application, so it travels in this entry instead:
//!
//! | entry | beside |
//! |---|---|
//! | `qmesh=SPAN` | a `traceparent` with the same trace id |
//! | `qmesh=TRACE-SPAN` | no `traceparent`, or one with another trace id |
//! | `qmesh=TRACE-SPAN-00` | no `traceparent`, because a node's sampler has declined the trace |

use opentelemetry::trace::{SpanId, TraceId};

use crate::telemetry::{parent::hex, recorder::TracePosition};

/// The start of the entry.
pub(super) const PREFIX: &str = "qmesh=";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StateEntry {
    pub(super) position: TracePosition,
    /// Whether a node's sampler has declined the trace, so that no later one may start it.
    pub(super) is_declined: bool,
}

impl StateEntry {
    /// Parses the text after [`PREFIX`]. `beside` is the trace id in the `traceparent`.
    pub(super) fn parse(value: &str, beside: Option<TraceId>) -> Option<Self> {
        let (trace, rest) = match value.split_once('-') {
            Some((trace, rest)) => (TraceId::from(hex(trace, 32)?), rest),
            None => (beside?, value),
        };
        let (span, flags) = rest.split_once('-').unwrap_or((rest, ""));
        let span = SpanId::from(u64::try_from(hex(span, 16)?).ok()?);
        let position = TracePosition { trace, span, is_local: false };
        let is_valid = trace != TraceId::INVALID && span != SpanId::INVALID;
        is_valid.then_some(Self { position, is_declined: flags == "00" })
    }

    /// The whole entry. `beside` is the trace id in the `traceparent`.
    pub(super) fn text(self, beside: Option<TraceId>) -> String {
        let TracePosition { trace, span, .. } = self.position;
        if beside == Some(trace) {
            return format!("{PREFIX}{span}");
        }
        let flags = if self.is_declined && beside.is_none() { "-00" } else { "" };
        format!("{PREFIX}{trace}-{span}{flags}")
    }
}
