//! A log record in memory.

use std::{borrow::Cow, sync::Arc};

use opentelemetry::{KeyValue, Value, trace::TraceId};

use super::audience::Audience;
use crate::{
    report::{LogFilter, LogLevel, LogRecord, SpanInfo},
    telemetry::{
        names,
        recorder::{ALLOCATION_OVERHEAD_BYTES, json},
    },
};

/// A retained log record.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) seq: u64,
    pub(super) unix_us: u64,
    pub(super) level: LogLevel,
    pub(super) target: Cow<'static, str>,
    pub(super) origin: Origin,
    pub(super) audience: Audience,
    pub(super) trace: Option<TraceId>,
    /// Whether its handler was not recorded, so that only this record tells the trace of it.
    pub(super) is_late: bool,
    pub(super) message: Box<str>,
    pub(super) fields: Box<[KeyValue]>,
}

/// The code that has logged a record.
#[derive(Clone, Debug, Default)]
pub(super) struct Origin {
    /// `None` if the record belongs to the process as a whole.
    pub(super) node: Option<Arc<str>>,
    pub(super) service: Option<Arc<str>>,
    pub(super) method: Option<&'static str>,
}

impl Record {
    /// An upper estimate of the memory that the record takes, with its place in a queue.
    pub(super) fn bytes(&self) -> usize {
        let text_bytes = |text: &str| text.len() + ALLOCATION_OVERHEAD_BYTES;
        let mut total = size_of::<Self>() + size_of_val(&*self.fields) + 3 * ALLOCATION_OVERHEAD_BYTES;
        total += text_bytes(&self.message) + self.origin.service.as_deref().map_or(0, text_bytes);
        total += text_bytes(&self.target);
        for field in &self.fields {
            total += text_bytes(field.key.as_str());
            if let Value::String(text) = &field.value {
                total += text_bytes(text.as_str());
            }
        }
        total
    }

    /// Whether it matches the filter, apart from the node, the text and the trace. This is quick.
    pub(super) fn may_match(&self, filter: &LogFilter) -> bool {
        self.level >= filter.level
            && (filter.service.is_none() || filter.service.as_deref() == self.origin.service.as_deref())
            && filter.from_unix_us.is_none_or(|from| self.unix_us >= from)
            && filter.to_unix_us.is_none_or(|to| self.unix_us <= to)
    }

    pub(super) fn is_in_trace(&self, prefix: &str) -> bool {
        self.trace.is_some_and(|trace| trace.to_string().starts_with(prefix))
    }

    /// Whether its message, its target or a value contains `lower_case` in any case.
    pub(super) fn mentions(&self, lower_case: &str) -> bool {
        let is_in = |text: &str| text.to_lowercase().contains(lower_case);
        is_in(&self.message) || is_in(&self.target) || self.fields.iter().any(|it| is_in(&it.value.as_str()))
    }

    pub(super) fn report(&self, node: &str) -> LogRecord {
        let fields = self.fields.iter().map(|field| (field.key.as_str().to_owned(), json(&field.value)));
        LogRecord {
            seq: self.seq,
            unix_us: self.unix_us,
            node: node.to_owned(),
            level: self.level,
            target: self.target.clone().into_owned(),
            service: self.origin.service.as_deref().map(str::to_owned),
            method: self.origin.method.map(str::to_owned),
            trace: self.trace.map(|trace| trace.to_string()),
            message: self.message.to_string(),
            fields: fields.collect(),
        }
    }
}

/// A record as an event of its trace, below the span of its handler's call if that is among `spans`.
pub(super) fn event_span(record: LogRecord, spans: &[SpanInfo]) -> SpanInfo {
    let (trace, mut attributes) = (record.trace.unwrap_or_default(), record.fields);
    attributes.insert(names::LEVEL.to_owned(), record.level.to_string().into());
    let is_served = |span: &&SpanInfo| span.trace == trace && matches!(&*span.kind, "server" | "consumer");
    let parent = spans.iter().find(is_served).map(|span| span.span.clone());
    if parent.is_none() {
        let notice = format!("this call was not sampled, so {} has only its log records", record.node);
        attributes.insert(names::INCOMPLETE.to_owned(), notice.into());
    }
    SpanInfo {
        span: format!("{:016x}", record.seq),
        parent,
        trace,
        node: record.node,
        name: record.message,
        kind: "event".to_owned(),
        unix_us: record.unix_us,
        duration_us: 0,
        status: String::new(),
        detail: String::new(),
        attributes,
    }
}
