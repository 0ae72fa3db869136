//! A span that the flight recorder retains in memory, with a limited size.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use opentelemetry::{
    Array, KeyValue, StringValue, Value,
    trace::{SpanId, SpanKind, TraceId},
};
use serde_json::Value as Json;

use crate::{
    report::{SpanInfo, TraceInfo},
    telemetry::{
        moment::Moment,
        names::{self, MethodName, Status},
        text::truncated,
    },
    time::duration::micros,
};

/// Maximum bytes in a retained span's name, and in its failure's explanation. Longer strings are truncated.
pub(crate) const TEXT_BYTES_MAX: usize = 512;
/// Maximum total bytes in a retained span's attributes, counting keys, strings, and 8 per number. A string that
/// exceeds it is truncated, and further attributes are dropped.
const ATTRIBUTE_BYTES_MAX: usize = 2048;
/// The same for a log event, which may have a stack trace.
const EVENT_BYTES_MAX: usize = 6144;
/// What an allocator typically adds to an allocation, with the counters of an `Arc`.
pub(crate) const ALLOCATION_OVERHEAD_BYTES: usize = 32;

/// A retained span.
#[derive(Clone, Debug)]
pub(crate) struct RetainedSpan {
    pub(crate) id: SpanId,
    /// The parent span. Invalid if there is none.
    pub(crate) parent: SpanId,
    pub(crate) name: Cow<'static, str>,
    pub(crate) kind: SpanKind,
    /// Whether the span has no ancestor on this node.
    pub(crate) is_root: bool,
    /// Whether it is a log event, whose name is its message.
    pub(crate) is_event: bool,
    /// When the span started.
    pub(crate) since: Moment,
    /// The span's duration.
    pub(crate) took: Duration,
    /// The call's result, if the span represents a call.
    pub(crate) status: Option<Status>,
    /// The explanation of the failure, or empty.
    pub(crate) detail: String,
    pub(crate) attributes: Vec<KeyValue>,
}

impl RetainedSpan {
    /// Truncates the span to the size limits.
    pub(crate) fn bounded(mut self) -> Self {
        if self.name.len() > TEXT_BYTES_MAX {
            self.name = truncated(&self.name, TEXT_BYTES_MAX).to_owned().into();
        }
        if self.detail.capacity() > TEXT_BYTES_MAX {
            self.detail = truncated(&self.detail, TEXT_BYTES_MAX).to_owned();
        }
        let mut bytes_left = if self.is_event { EVENT_BYTES_MAX } else { ATTRIBUTE_BYTES_MAX };
        self.attributes.retain_mut(|attribute| {
            let Some(room) = bytes_left.checked_sub(attribute.key.as_str().len()) else { return false };
            if let Value::String(text) = &attribute.value
                && text.as_str().len() > room
            {
                // Half of the room is left for the attributes after it.
                attribute.value = truncated(text.as_str(), room / 2).to_owned().into();
            }
            let remaining = room.checked_sub(bytes(&attribute.value));
            bytes_left = remaining.unwrap_or(bytes_left);
            remaining.is_some()
        });
        self.attributes.shrink_to_fit();
        self
    }

    /// An upper estimate of the memory that the span owns.
    pub(crate) fn owned_bytes(&self) -> usize {
        let name = if let Cow::Owned(name) = &self.name { name.capacity() } else { 0 };
        let mut total = name + self.detail.capacity() + 3 * ALLOCATION_OVERHEAD_BYTES;
        for attribute in &self.attributes {
            total += size_of::<KeyValue>() + attribute.key.as_str().len() + bytes(&attribute.value);
            total += ALLOCATION_OVERHEAD_BYTES;
        }
        total
    }

    /// Whether the call did not return a value.
    pub(crate) fn has_failed(&self) -> bool {
        self.status.is_some_and(|status| status != Status::Ok)
    }

    /// Whether its texts come from the program, and not from the mesh.
    pub(crate) fn has_data(&self) -> bool {
        let is_served = !matches!(self.kind, SpanKind::Client | SpanKind::Producer);
        match self.status {
            // A failure with an outcome is a refusal by the node, and any other comes from the handler.
            Some(Status::Failed(_)) => is_served && !self.has(names::OUTCOME),
            _ => true,
        }
    }

    /// Whether an error's text or code, or an event, contains `lower_case` in any case.
    pub(crate) fn mentions(&self, lower_case: &str) -> bool {
        let is_in = |text: &str| !text.is_empty() && text.to_lowercase().contains(lower_case);
        if self.is_event {
            return is_in(&self.name) || self.attributes.iter().any(|field| is_in(&field.value.as_str()));
        }
        is_in(&self.detail) || self.text(names::ERROR_CODE).is_some_and(|code| is_in(&code))
    }

    /// Its start and its end, as Unix time in microseconds.
    pub(crate) fn unix_us(&self) -> (u64, u64) {
        let start = unix_us(self.since.wall);
        (start, start.saturating_add(micros(self.took)))
    }

    pub(crate) fn info(&self, trace: TraceId, node: &str) -> SpanInfo {
        let attributes = self.attributes.iter();
        let attributes: BTreeMap<_, _> =
            attributes.map(|attribute| (attribute.key.to_string(), json(&attribute.value))).collect();
        SpanInfo {
            trace: trace.to_string(),
            span: self.id.to_string(),
            parent: (self.parent != SpanId::INVALID).then(|| self.parent.to_string()),
            node: node.to_owned(),
            name: self.name.clone().into_owned(),
            kind: if self.is_event { "event" } else { kind(&self.kind) }.to_owned(),
            unix_us: unix_us(self.since.wall),
            duration_us: micros(self.took),
            status: self.status.map_or("", Status::code).to_owned(),
            detail: self.detail.clone(),
            attributes,
        }
    }

    /// The entry of the span in a list of traces.
    pub(crate) fn summary(&self, trace: TraceId, node: &str) -> TraceInfo {
        let MethodName { service, method } = self.method();
        TraceInfo {
            trace: trace.to_string(),
            unix_us: unix_us(self.since.wall),
            duration_us: micros(self.took),
            service: service.to_owned(),
            method: method.to_owned(),
            kind: kind(&self.kind).to_owned(),
            status: self.status.map_or("", Status::code).to_owned(),
            outcome: self.text(names::OUTCOME),
            detail: self.detail.clone(),
            code: self.text(names::ERROR_CODE),
            key: self.text(names::KEY),
            node: node.to_owned(),
            peer: self.text(names::PEER),
        }
    }

    /// Splits the span's name into the service and the method.
    pub(crate) fn method(&self) -> MethodName<'_> {
        let (service, method) = self.name.rsplit_once('/').unwrap_or((&self.name, ""));
        MethodName { service, method }
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.attributes.iter().any(|attribute| attribute.key.as_str() == key)
    }

    /// The value of a string attribute.
    pub(crate) fn text(&self, key: &str) -> Option<String> {
        let attribute = self.attributes.iter().find(|attribute| attribute.key.as_str() == key)?;
        Some(attribute.value.as_str().into_owned())
    }
}

fn bytes(value: &Value) -> usize {
    match value {
        Value::String(text) => text.as_str().len(),
        Value::Array(Array::String(texts)) => {
            texts.iter().map(|text| size_of::<StringValue>() + text.as_str().len()).sum()
        }
        Value::Array(Array::I64(numbers)) => 8 * numbers.len(),
        Value::Array(Array::F64(numbers)) => 8 * numbers.len(),
        Value::Array(Array::Bool(values)) => values.len(),
        _ => 8,
    }
}

pub(crate) fn json(value: &Value) -> Json {
    match value {
        Value::Bool(value) => Json::from(*value),
        Value::I64(number) => Json::from(*number),
        Value::F64(number) => Json::from(*number),
        Value::Array(Array::String(texts)) => texts.iter().map(StringValue::as_str).collect(),
        other => Json::from(other.as_str().into_owned()),
    }
}

const fn kind(kind: &SpanKind) -> &'static str {
    match kind {
        SpanKind::Client => "client",
        SpanKind::Server => "server",
        SpanKind::Producer => "producer",
        SpanKind::Consumer => "consumer",
        SpanKind::Internal => "internal",
    }
}

fn unix_us(time: SystemTime) -> u64 {
    micros(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_is_truncated_to_its_size_limit() {
        let attributes = (0..100).map(|at| KeyValue::new(format!("key-{at:02}"), "ä".repeat(50)));
        let span = RetainedSpan {
            id: SpanId::from(1),
            parent: SpanId::INVALID,
            name: "x".repeat(1000).into(),
            kind: SpanKind::Client,
            is_root: true,
            is_event: false,
            since: Moment::now(),
            took: Duration::ZERO,
            status: None,
            detail: format!("{}ä", "x".repeat(TEXT_BYTES_MAX - 1)),
            attributes: attributes.collect(),
        };
        let span = span.bounded();
        assert_eq!(
            (span.name.len(), span.detail.len()),
            (TEXT_BYTES_MAX, TEXT_BYTES_MAX - 1),
            "truncation respects character boundaries"
        );
        let sizes = span.attributes.iter().map(|it| it.key.as_str().len() + bytes(&it.value));
        assert!((ATTRIBUTE_BYTES_MAX - 106..=ATTRIBUTE_BYTES_MAX).contains(&sizes.sum()));
    }
}
