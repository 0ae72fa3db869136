//! A span that the flight recorder retains in memory, with a limited size.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use serde_json::Value as Json;

use crate::{
    collections::CollectByInsert,
    report::{SpanInfo, TraceInfo},
    telemetry::{
        moment::Moment,
        names::{self, MethodName, Status},
        open_telemetry::{
            Array, KeyValue, StringValue, Value,
            trace::{SpanId, SpanKind, TraceId},
        },
    },
    time::duration::micros,
};

/// Maximum bytes in a retained span's name, and in its failure's explanation. Longer strings are truncated.
const TEXT_BYTES_MAX: usize = 256;
/// Maximum total bytes in a retained span's attributes, counting keys, strings, and 8 per number. Further
/// attributes are dropped.
const ATTRIBUTE_BYTES_MAX: usize = 1024;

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
            self.name = truncated(&self.name).to_owned().into();
        }
        if self.detail.len() > TEXT_BYTES_MAX {
            self.detail.truncate(truncated(&self.detail).len());
        }
        let mut bytes_left = ATTRIBUTE_BYTES_MAX;
        self.attributes.retain(|attribute| {
            let remaining = bytes_left.checked_sub(attribute.key.as_str().len() + bytes(&attribute.value));
            bytes_left = remaining.unwrap_or(bytes_left);
            remaining.is_some()
        });
        self
    }

    /// Whether the call failed, other than by the service's own error.
    pub(crate) const fn has_failed(&self) -> bool {
        matches!(self.status, Some(Status::Failed(_)))
    }

    pub(crate) fn info(&self, trace: TraceId, node: &str) -> SpanInfo {
        let attributes = self.attributes.iter();
        let attributes: BTreeMap<_, _> = attributes
            .map(|attribute| (attribute.key.to_string(), json(&attribute.value)))
            .collect_by_insert();
        SpanInfo {
            trace: trace.to_string(),
            span: self.id.to_string(),
            parent: (self.parent != SpanId::INVALID).then(|| self.parent.to_string()),
            node: node.to_owned(),
            name: self.name.clone().into_owned(),
            kind: kind(&self.kind).to_owned(),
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
            node: node.to_owned(),
            peer: self.text(names::PEER),
        }
    }

    /// Splits the span's name into the service and the method.
    pub(crate) fn method(&self) -> MethodName<'_> {
        let (service, method) = self.name.rsplit_once('/').unwrap_or((&self.name, ""));
        MethodName { service, method }
    }

    /// The value of a string attribute.
    pub(crate) fn text(&self, key: &str) -> Option<String> {
        let attribute = self.attributes.iter().find(|attribute| attribute.key.as_str() == key)?;
        Some(attribute.value.as_str().into_owned())
    }
}

fn truncated(text: &str) -> &str {
    text.get(..text.floor_char_boundary(TEXT_BYTES_MAX)).unwrap_or(text)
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

fn json(value: &Value) -> Json {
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
            since: Moment::now(),
            took: Duration::ZERO,
            status: None,
            detail: format!("{}ä", "x".repeat(TEXT_BYTES_MAX - 1)),
            attributes: attributes.collect(),
        };
        let span = span.bounded();
        assert_eq!(
            (span.name.len(), span.detail.len()),
            (256, 255),
            "truncation respects character boundaries"
        );
        assert_eq!(span.attributes.len(), 1024 / 106);
    }
}
