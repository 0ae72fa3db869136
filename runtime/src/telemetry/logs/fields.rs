//! Copies the fields of a span or an event, up to a limited size.

use std::fmt::{self, Write as _};

use opentelemetry::{KeyValue, Value};
use tracing::field::{Field, Visit};

use crate::telemetry::text::truncated;

/// Maximum bytes in a message, and in the value of a field. The rest is cut off.
const VALUE_BYTES_MAX: usize = 4096;
/// Maximum bytes in all values of a span or an event.
const VALUES_BYTES_MAX: usize = 12 * 1024;

/// The fields of a span or an event.
#[derive(Debug, Default)]
pub(super) struct Fields {
    pub(super) message: Option<String>,
    /// The target of a record of the `log` crate, which differs from that of its event.
    pub(super) log_target: Option<String>,
    pub(super) others: Vec<KeyValue>,
    bytes: usize,
}

/// A string that fails when it is full, which ends the formatting of a large value.
struct BoundedText {
    text: String,
    bytes_max: usize,
}

impl Fields {
    /// The text of the error, if this is the event of `#[instrument(err)]`, which has no other field.
    pub(super) fn sole_error(&self) -> Option<String> {
        let [field] = &self.others[..] else { return None };
        (self.message.is_none() && field.key.as_str() == "error").then(|| field.value.as_str().into_owned())
    }

    /// Adds the values that were recorded later. They replace earlier ones.
    pub(super) fn update(&mut self, later: Self) {
        self.message = later.message.or_else(|| self.message.take());
        self.others.retain(|field| later.others.iter().all(|other| other.key != field.key));
        self.others.extend(later.others);
    }

    fn add(&mut self, field: &Field, value: Value) {
        if !field.name().starts_with("log.") {
            self.others.push(KeyValue::new(field.name(), value));
        }
    }
}

// === impl Fields ===

impl Visit for Fields {
    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, Value::Bool(value));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, Value::F64(value));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, Value::I64(value));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        match i64::try_from(value) {
            Ok(value) => self.record_i64(field, value),
            Err(_) => self.record_debug(field, &value),
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let bytes_max = VALUE_BYTES_MAX.min(VALUES_BYTES_MAX.saturating_sub(self.bytes));
        let mut bounded = BoundedText { text: String::new(), bytes_max };
        let is_cut = write!(bounded, "{value:?}").is_err();
        let mut text = bounded.text;
        if is_cut {
            text.push('…');
        }
        self.bytes += text.len();
        match field.name() {
            "message" => self.message = Some(text),
            "log.target" => self.log_target = Some(text),
            _ => self.add(field, text.into()),
        }
    }
}

// === impl BoundedText ===

impl fmt::Write for BoundedText {
    fn write_str(&mut self, more: &str) -> fmt::Result {
        let part = truncated(more, self.bytes_max - self.text.len());
        self.text.push_str(part);
        if part.len() == more.len() { Ok(()) } else { Err(fmt::Error) }
    }
}
