//! Parses the `OTEL_*` variables for a program that sends OTLP over gRPC without TLS.
//!
//! These variables are often set for a whole host, and many values are meant for other programs. So
//! an unsupported value is not an error: it is ignored, and the program can report it.

use std::{collections::BTreeMap, net::IpAddr, ops::RangeInclusive, time::Duration};

use hyper::Uri;

use crate::{
    collections::CollectByInsert,
    telemetry::{Sampling, export::ExportError},
};

/// The variables, and a list of the ignored ones.
#[derive(Debug)]
pub(super) struct Variables {
    /// The `OTEL_*` variables that are set, by name.
    given: BTreeMap<String, String>,
    /// Whether Prometheus scrapes the metrics.
    are_scraped: bool,
    ignored: Vec<ExportError>,
}

/// The destination of a signal, which is OpenTelemetry's term for traces or metrics.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ExportTarget {
    pub(super) endpoint: String,
    pub(super) timeout: Duration,
}

/// The batching settings for spans.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Batches {
    /// The maximum number of spans that wait to be exported.
    pub(super) queue: usize,
    /// The maximum number of spans in one export.
    pub(super) batch: usize,
    /// The time between two exports.
    pub(super) delay: Duration,
}

/// The specification's exporters other than `otlp`. If a variable names only these, the signal is not sent
/// over OTLP.
const OTHER_EXPORTERS: [&str; 6] = ["console", "logging", "prometheus", "zipkin", "jaeger", "otlp/stdout"];
const OTHER_PROTOCOLS: [&str; 2] = ["http/protobuf", "http/json"];
/// Maximum queue and batch size in `OTEL_*` variables, since the queue is allocated at startup. For larger
/// values, the default applies.
const QUEUE_MAX: u64 = 1 << 20;
/// Maximum milliseconds in an `OTEL_*` variable, as in the specification. For larger values, the default
/// applies.
const MILLIS_MAX: u64 = 1 << 31;

impl Variables {
    /// Collects the `OTEL_*` variables. Empty variables count as not set.
    pub(super) fn new(variables: impl IntoIterator<Item = (String, String)>, are_scraped: bool) -> Self {
        let given = variables.into_iter().map(|(name, value)| (name, value.trim().to_owned()));
        let given = given.filter(|(name, value)| name.starts_with("OTEL_") && !value.is_empty());
        Self { given: given.collect_by_insert(), are_scraped, ignored: Vec::new() }
    }

    pub(super) const fn are_scraped(&self) -> bool {
        self.are_scraped
    }

    /// The variables that were ignored so far.
    pub(super) fn into_ignored(self) -> Vec<ExportError> {
        self.ignored
    }

    /// Whether nothing should be sent.
    pub(super) fn is_disabled(&mut self) -> bool {
        let name = "OTEL_SDK_DISABLED";
        match self.keyword(name).as_deref() {
            Some("true") => true,
            None | Some("false") => false,
            Some(_) => {
                self.ignore(name, "use true or false");
                false
            }
        }
    }

    /// The name of the program.
    pub(super) fn service_name(&self) -> Option<String> {
        self.get("OTEL_SERVICE_NAME")
    }

    /// Checks `OTEL_PROPAGATORS`. Nodes always propagate the same contexts, regardless of its value.
    pub(super) fn check_propagators(&mut self) {
        let name = "OTEL_PROPAGATORS";
        let is_known = |requested: &str| ["tracecontext", "baggage", ""].contains(&requested.trim());
        if self.keyword(name).is_some_and(|requested| !requested.split(',').all(is_known)) {
            self.ignore(name, "nodes always propagate tracecontext and baggage");
        }
    }

    /// The destination of a signal, if it is exported.
    pub(super) fn target(&mut self, signal: &str) -> Option<ExportTarget> {
        let endpoints = self.values_for_signal(signal, "ENDPOINT");
        if !self.is_enabled(signal, !endpoints.is_empty()) || !self.uses_grpc(signal) {
            return None;
        }
        let endpoint = match endpoints.into_iter().next() {
            Some((name, endpoint)) => self.plaintext_endpoint(signal, &name, &endpoint)?,
            None => "http://localhost:4317".to_owned(),
        };
        self.check_compression(signal);
        let timeout_variables = self.values_for_signal(signal, "TIMEOUT").into_iter().map(|(name, _)| name);
        let time = timeout_variables.into_iter().find_map(|name| self.number(&name, 0..=MILLIS_MAX));
        // In the specification 0 means no limit.
        let timeout =
            Duration::from_millis(time.map_or(10_000, |time| if time == 0 { MILLIS_MAX } else { time }));
        Some(ExportTarget { endpoint, timeout })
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

    pub(super) fn batches(&mut self) -> Batches {
        let mut number = |name, range, default| self.number(name, range).unwrap_or(default);
        let queue = number("OTEL_BSP_MAX_QUEUE_SIZE", 1..=QUEUE_MAX, 2048);
        let batch = number("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", 1..=QUEUE_MAX, 512);
        let delay = number("OTEL_BSP_SCHEDULE_DELAY", 1..=MILLIS_MAX, 5000);
        let size = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        Batches { queue: size(queue), batch: size(batch), delay: Duration::from_millis(delay) }
    }

    /// The interval between two exports of the metrics.
    pub(super) fn interval(&mut self) -> Duration {
        let interval = self.number("OTEL_METRIC_EXPORT_INTERVAL", 1..=MILLIS_MAX);
        Duration::from_millis(interval.unwrap_or(60_000))
    }

    fn get(&self, name: &str) -> Option<String> {
        self.given.get(name).cloned()
    }

    /// Reads a keyword, ignoring case.
    fn keyword(&self, name: &str) -> Option<String> {
        self.get(name).map(|value| value.to_ascii_lowercase())
    }

    /// Returns the name and value of each variable that is set for `option`: the signal-specific variable
    /// first, then the general one.
    fn values_for_signal(&self, signal: &str, option: &str) -> Vec<(String, String)> {
        let names = [format!("OTEL_EXPORTER_OTLP_{signal}_{option}"), format!("OTEL_EXPORTER_OTLP_{option}")];
        names.into_iter().filter_map(|name| self.get(&name).map(|value| (name, value))).collect()
    }

    fn number(&mut self, name: &str, range: RangeInclusive<u64>) -> Option<u64> {
        let given = self.get(name)?.parse().ok().filter(|number| range.contains(number));
        if given.is_none() {
            self.ignore(name, "use a whole number within the limits; the default applies");
        }
        given
    }

    fn is_enabled(&mut self, signal: &str, has_endpoint: bool) -> bool {
        let name = format!("OTEL_{signal}_EXPORTER");
        let requested = self.keyword(&name).unwrap_or_default();
        let requested: Vec<_> =
            requested.split(',').map(str::trim).filter(|requested| !requested.is_empty()).collect();
        let is_supported = |requested: &str| {
            ["otlp", "none"].contains(&requested) || (self.are_scraped && requested == "prometheus")
        };
        if !requested.iter().all(|requested| is_supported(requested)) {
            self.ignore(&name, "use otlp or none");
        }
        let excludes_otlp =
            requested.iter().any(|requested| *requested == "none" || OTHER_EXPORTERS.contains(requested));
        requested.contains(&"otlp") || (has_endpoint && !excludes_otlp)
    }

    fn uses_grpc(&mut self, signal: &str) -> bool {
        for (name, _) in self.values_for_signal(signal, "PROTOCOL") {
            let protocol = self.keyword(&name).unwrap_or_default();
            if protocol == "grpc" {
                return true;
            }
            self.ignore(&name, "only grpc is supported, usually at port 4317");
            if OTHER_PROTOCOLS.contains(&&*protocol) {
                return false;
            }
        }
        true
    }

    /// Reports an unsupported compression. The exporter reads the variable itself, so the value is not
    /// returned.
    fn check_compression(&mut self, signal: &str) {
        for (name, _) in self.values_for_signal(signal, "COMPRESSION") {
            if matches!(self.keyword(&name).as_deref(), Some("gzip" | "none")) {
                return;
            }
            self.ignore(&name, "use gzip or none");
        }
    }

    /// Returns the endpoint if it accepts plaintext connections. An endpoint without a scheme qualifies if it
    /// is on this host, or if a variable marks it as insecure.
    fn plaintext_endpoint(&mut self, signal: &str, name: &str, endpoint: &str) -> Option<String> {
        if endpoint.starts_with("unix://") {
            return Some(endpoint.to_owned());
        }
        let has_scheme =
            endpoint.split_once("://").is_some_and(|(scheme, _)| !scheme.contains(['/', '?', '#']));
        let url = if has_scheme { endpoint.to_owned() } else { format!("http://{endpoint}") };
        let address = url.parse::<Uri>().ok().filter(|address| address.host().is_some());
        let is_plaintext = address.as_ref().is_some_and(|address| {
            address.scheme_str() == Some("http")
                && (has_scheme || is_local(address) || self.is_insecure(signal))
        });
        if is_plaintext {
            return Some(url);
        }
        // Report only the scheme, host and port, because some services put an API key in the path or the user
        // info.
        let redacted = address.map_or_else(String::new, |address| {
            let scheme = if has_scheme {
                format!("{}://", address.scheme_str().unwrap_or_default())
            } else {
                String::new()
            };
            let port = address.port().map(|port| format!(":{port}")).unwrap_or_default();
            format!("{scheme}{}{port}", address.host().unwrap_or_default())
        });
        self.ignore_as(name, redacted, "only http:// is supported, as in http://collector:4317");
        None
    }

    fn is_insecure(&self, signal: &str) -> bool {
        let given = self.values_for_signal(signal, "INSECURE").into_iter().next();
        given.is_some_and(|(_, given)| given.eq_ignore_ascii_case("true"))
    }

    fn ignore(&mut self, name: &str, known: &'static str) {
        let value = self.get(name).unwrap_or_default();
        self.ignore_as(name, value, known);
    }

    fn ignore_as(&mut self, name: &str, value: String, known: &'static str) {
        let ignored = ExportError::Variable { variable: name.to_owned(), value, known };
        // Report each variable once, although both signals read the same variables.
        if !self.ignored.contains(&ignored) {
            self.ignored.push(ignored);
        }
    }
}

fn is_local(address: &Uri) -> bool {
    let host = address.host().unwrap_or_default().trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|host: IpAddr| host.is_loopback())
}

#[cfg(test)]
mod tests;
