//! Writes a trace context into the head of a call (the message with its optional fields), and reads it from
//! there.

use crate::{
    telemetry::{Baggage, Trace, TraceHeader},
    wire::messages::{BaggageEntry, CallHead},
};

impl Trace {
    /// Writes the trace into a head, for a peer that accepts `metadata_bytes_max` bytes of
    /// metadata.
    pub(crate) fn put(&self, head: &mut CallHead, metadata_bytes_max: u64) {
        let TraceHeader { ids, state, baggage, retained } = self.header(&head.metadata, metadata_bytes_max);
        let entry = |Baggage { key, value, properties }| BaggageEntry { key, value, properties };
        let baggage = baggage.into_iter().map(entry).collect();
        // `kept` is the wire field for the ids of the retained trace.
        (head.trace, head.tracestate, head.baggage, head.kept) = (ids, state, baggage, retained);
    }

    /// Takes the trace out of a head. Invalid data is ignored.
    pub(crate) fn take(head: &mut CallHead) -> Self {
        let entry = |BaggageEntry { key, value, properties }| Baggage { key, value, properties };
        Self::read(TraceHeader {
            ids: head.trace.take(),
            state: std::mem::take(&mut head.tracestate),
            baggage: std::mem::take(&mut head.baggage).into_iter().map(entry).collect(),
            retained: head.kept.take(),
        })
    }

    /// Returns the ids in wire format.
    #[cfg(any(test, feature = "__fuzzing"))]
    pub(crate) fn ids(&self) -> Option<Vec<u8>> {
        let mut head = CallHead::default();
        self.put(&mut head, 0);
        head.trace
    }
}
