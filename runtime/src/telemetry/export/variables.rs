//! Reads the `OTEL_*` variables, and lists those that have no effect.
//!
//! These variables are often set for a whole host, and many values are meant for other programs. So
//! an unsupported value is not an error: it is ignored, and the program can report it.

use std::{ops::RangeInclusive, time::Duration};

use opentelemetry_sdk::{metrics::Temporality, trace::SpanLimits};
use percent_encoding::percent_decode_str;

use crate::telemetry::{
    Sampling,
    export::{ExportError, signal::Signal},
};

/// The variables, and a list of the ignored ones.
pub(super) struct Variables {
    /// The names and values of the `OTEL_*` variables that are set.
    given: Vec<(String, String)>,
    /// The names of the variables that nothing has asked for yet.
    unread: Vec<String>,
    /// Whether Prometheus scrapes the metrics.
    are_scraped: bool,
    ignored: Vec<ExportError>,
}

/// The batching settings for spans or log records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Batches {
    /// The maximum number of items that wait to be exported.
    pub(super) queue: usize,
    /// The maximum number of items in one export.
    pub(super) batch: usize,
    /// The time between two exports.
    pub(super) delay: Duration,
}

/// Maximum queue and batch size in `OTEL_*` variables, since the queue is allocated at startup. For larger
/// values, the default applies.
const QUEUE_MAX: u64 = 1 << 20;
/// Maximum milliseconds in an `OTEL_*` variable, as in the specification. For larger values, the default
/// applies.
pub(super) const MILLIS_MAX: u64 = 1 << 31;
/// Reported instead of a value that may contain a secret.
const HIDDEN: &str = "…";

impl Variables {
    pub(super) fn new(given: Vec<(String, String)>, are_scraped: bool) -> Self {
        let unread = given.iter().map(|(name, _)| name.clone()).collect();
        Self { given, unread, are_scraped, ignored: Vec::new() }
    }

    pub(super) const fn are_scraped(&self) -> bool {
        self.are_scraped
    }

    /// The variables that were ignored so far.
    pub(super) fn into_ignored(self) -> Vec<ExportError> {
        self.ignored
    }

    /// Ignores each variable that nothing has asked for.
    pub(super) fn ignore_unread(&mut self) {
        for name in std::mem::take(&mut self.unread) {
            self.ignore_secret(&name, "it is not supported, or applies to nothing that is exported");
        }
    }

    /// Checks `OTEL_PROPAGATORS`. Nodes always propagate the same contexts, regardless of its value.
    pub(super) fn check_propagators(&mut self) {
        let name = "OTEL_PROPAGATORS";
        let is_known = |requested: &str| ["tracecontext", "baggage", ""].contains(&requested.trim());
        if self.keyword(name).is_some_and(|requested| !requested.split(',').all(is_known)) {
            self.ignore(name, "nodes always propagate tracecontext and baggage");
        }
    }

    /// The sampling of traces that start here.
    pub(super) fn sampling(&mut self) -> Sampling {
        let (name, share) = ("OTEL_TRACES_SAMPLER", "OTEL_TRACES_SAMPLER_ARG");
        let sampler = self.keyword(name).unwrap_or_else(|| "always_on".to_owned());
        match sampler.strip_prefix("parentbased_").unwrap_or(&sampler) {
            "always_on" => Sampling::Always,
            "always_off" => Sampling::Never,
            "traceidratio" => {
                let Some(given) = self.get(share) else { return Sampling::Ratio(1.0) };
                let given = given.parse().ok().filter(|share| (0.0..=1.0).contains(share));
                Sampling::Ratio(given.unwrap_or_else(|| {
                    self.ignore(share, "use a number from 0 to 1; all traces are recorded");
                    1.0
                }))
            }
            _ => {
                let known = "use always_on, always_off or traceidratio, with or without parentbased_; all traces are recorded";
                self.ignore(name, known);
                Sampling::Always
            }
        }
    }

    /// The batching of a processor: `BSP` for spans, or `BLRP` for log records.
    pub(super) fn batches(&mut self, processor: &str, default_delay_ms: u64) -> Batches {
        let mut number = |option, range, default| {
            self.number(&format!("OTEL_{processor}_{option}"), range).unwrap_or(default)
        };
        let queue = number("MAX_QUEUE_SIZE", 1..=QUEUE_MAX, 2048);
        let batch = number("MAX_EXPORT_BATCH_SIZE", 1..=QUEUE_MAX, 512);
        let delay = number("SCHEDULE_DELAY", 1..=MILLIS_MAX, default_delay_ms);
        let size = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        Batches { queue: size(queue), batch: size(batch), delay: Duration::from_millis(delay) }
    }

    pub(super) fn span_limits(&mut self) -> SpanLimits {
        let mut limits = SpanLimits::default();
        for (name, limit) in [
            ("OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT", &mut limits.max_attributes_per_span),
            ("OTEL_SPAN_EVENT_COUNT_LIMIT", &mut limits.max_events_per_span),
            ("OTEL_SPAN_LINK_COUNT_LIMIT", &mut limits.max_links_per_span),
        ] {
            let given = self.number(name, 0..=u32::MAX.into());
            *limit = given.and_then(|given| given.try_into().ok()).unwrap_or(*limit);
        }
        limits
    }

    /// Whether exported metrics are totals or differences, if a variable says so.
    pub(super) fn temporality(&mut self) -> Option<Temporality> {
        let name = "OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE";
        let temporality = self.keyword(name)?.parse().ok();
        if temporality.is_none() {
            self.ignore(name, "use cumulative, delta or lowmemory");
        }
        temporality
    }

    /// The interval between two exports of the metrics.
    pub(super) fn interval(&mut self) -> Duration {
        let interval = self.number("OTEL_METRIC_EXPORT_INTERVAL", 1..=MILLIS_MAX);
        Duration::from_millis(interval.unwrap_or(60_000))
    }

    pub(super) fn get(&mut self, name: &str) -> Option<String> {
        self.unread.retain(|unread| unread != name);
        self.given.iter().rfind(|(given, _)| given == name).map(|(_, value)| value.clone())
    }

    /// Reads a keyword, ignoring case.
    pub(super) fn keyword(&mut self, name: &str) -> Option<String> {
        self.get(name).map(|value| value.to_ascii_lowercase())
    }

    pub(super) fn switch(&mut self, name: &str) -> Option<bool> {
        let given = self.keyword(name)?.parse().ok();
        if given.is_none() {
            self.ignore(name, "use true or false");
        }
        given
    }

    pub(super) fn number(&mut self, name: &str, range: RangeInclusive<u64>) -> Option<u64> {
        let given = self.get(name)?.parse().ok().filter(|number| range.contains(number));
        if given.is_none() {
            self.ignore(name, "use a whole number within the limits; the default applies");
        }
        given
    }

    /// Reads `KEY=VALUE,…` with percent-encoded values. `take` returns whether a pair is valid.
    pub(super) fn pairs(&mut self, name: &str, take: &mut dyn FnMut(&str, &str) -> bool) {
        let list = self.get(name).unwrap_or_default();
        for entry in list.split(',').filter(|entry| !entry.trim().is_empty()) {
            let pair = entry.split_once('=').filter(|(key, _)| !key.trim().is_empty());
            let is_taken = pair.is_some_and(|(key, value)| {
                take(key.trim(), &percent_decode_str(value.trim()).decode_utf8_lossy())
            });
            if !is_taken {
                self.ignore_secret(name, "an entry is not a valid KEY=VALUE; the others apply");
            }
        }
    }

    /// Returns the name and value of each variable that is set for an option of the exporter: the
    /// signal-specific variable first, then the general one.
    pub(super) fn option(&mut self, signal: Signal, option: &str) -> Vec<(String, String)> {
        let names = [signal.option_variable(option), format!("OTEL_EXPORTER_OTLP_{option}")];
        names.into_iter().filter_map(|name| self.get(&name).map(|value| (name, value))).collect()
    }

    pub(super) fn ignore(&mut self, name: &str, known: &'static str) {
        let value = self.get(name).unwrap_or_default();
        self.report(ExportError::Variable { variable: name.to_owned(), value, known });
    }

    /// Like `ignore`, but does not report the value.
    pub(super) fn ignore_secret(&mut self, name: &str, known: &'static str) {
        self.report(ExportError::Variable { variable: name.to_owned(), value: HIDDEN.to_owned(), known });
    }

    /// Reports a problem once, although all signals read the same variables.
    pub(super) fn report(&mut self, problem: ExportError) {
        if !self.ignored.contains(&problem) {
            self.ignored.push(problem);
        }
    }
}

#[cfg(test)]
mod tests;
