//! Where and how a signal is sent, according to `OTEL_*_EXPORTER` and `OTEL_EXPORTER_OTLP_*`.

#[cfg(any(test, feature = "__fuzzing"))]
pub(super) mod fuzzing;

use std::{fmt, io, net::IpAddr, path::Path, time::Duration};

use data_encoding::BASE64;
use hyper::{
    HeaderMap, Uri,
    header::{AUTHORIZATION, HeaderName, HeaderValue},
};
use percent_encoding::percent_decode_str;
use qmesh_transport::outside::WebConnector;

use crate::telemetry::export::{
    ExportError,
    connector::{Connector, tls_client},
    signal::Signal,
    variables::{MILLIS_MAX, Variables},
};

/// The specification's exporters other than `otlp`. If a variable names only these, the signal is not sent
/// over OTLP.
const OTHER_EXPORTERS: [&str; 6] = ["console", "logging", "prometheus", "zipkin", "jaeger", "otlp/stdout"];

/// The destination of a signal.
#[derive(Debug)]
pub(super) struct ExportTarget {
    pub(super) signal: Signal,
    /// Whether the receiver need not serve the signal. That holds for logs that no variable asks for by name,
    /// because many receivers take none.
    pub(super) is_optional: bool,
    pub(super) protocol: Protocol,
    pub(super) endpoint: Endpoint,
    pub(super) connector: Connector,
    /// The values are marked as sensitive.
    pub(super) headers: HeaderMap,
    pub(super) is_compressed: bool,
    pub(super) timeout: Duration,
}

/// A transport of OTLP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Grpc,
    Http,
}

/// The parts of a receiver's URL.
#[derive(Clone, Default)]
pub(super) struct Endpoint {
    /// The scheme, host and port, or the URL of a Unix socket. Only this part may be shown, because some
    /// services put a key in the path or the user info.
    pub(super) origin: String,
    /// The path and query of HTTP requests.
    pub(super) path: String,
    host: String,
    port: u16,
    user_info: Option<String>,
}

impl ExportTarget {
    /// Reads the destination of a signal, if it is exported.
    pub(super) fn read(variables: &mut Variables, signal: Signal) -> Option<Self> {
        let given = variables.option(signal, "ENDPOINT").into_iter().next();
        if !is_enabled(variables, signal, given.is_some()) {
            return None;
        }
        let is_own_endpoint =
            given.as_ref().is_some_and(|(name, _)| *name == signal.option_variable("ENDPOINT"));
        let is_named = is_own_endpoint || variables.get(&signal.exporter_variable()).is_some();
        let protocol = protocol(variables, signal);
        let (name, url) = given.unwrap_or_else(|| (String::new(), protocol.default_url().to_owned()));
        let is_insecure = is_insecure(variables, signal);
        let appended = (!is_own_endpoint).then_some(signal);
        let Some(endpoint) = Endpoint::parse(&url, protocol, is_insecure, appended) else {
            variables.ignore_secret(&name, "use a URL such as http://collector:4317 or https://example.com");
            return None;
        };
        let tls = endpoint.is_tls().then(|| tls(variables, signal, protocol)).transpose();
        let refusal =
            |error: io::Error| ExportError::Tls { endpoint: endpoint.origin.clone(), why: error.to_string() };
        let tls = tls.map_err(|error| variables.report(refusal(error))).ok()?;
        Some(Self {
            signal,
            is_optional: signal == Signal::Logs && !is_named,
            protocol,
            connector: Connector { host: endpoint.host.clone(), port: endpoint.port, tls },
            headers: headers(variables, signal, &endpoint),
            endpoint,
            is_compressed: is_compressed(variables, signal),
            timeout: timeout(variables, signal),
        })
    }

    /// What to change if the export fails, for settings that look like a common mistake.
    pub(super) fn advice(&self) -> Option<&'static str> {
        let has_two_signals = ["/v1/traces/v1/", "/v1/metrics/v1/", "/v1/logs/v1/"]
            .into_iter()
            .any(|paths| self.endpoint.path.contains(paths));
        match (self.protocol, self.endpoint.port) {
            (Protocol::Grpc, 4318) => Some(
                "port 4318 usually takes HTTP: set OTEL_EXPORTER_OTLP_PROTOCOL=http/protobuf, or use port 4317",
            ),
            (Protocol::Http, 4317) => {
                Some("port 4317 usually takes gRPC: set OTEL_EXPORTER_OTLP_PROTOCOL=grpc, or use port 4318")
            }
            (Protocol::Http, _) if has_two_signals => Some(
                "remove /v1/SIGNAL from the end of OTEL_EXPORTER_OTLP_ENDPOINT, since each signal appends its own",
            ),
            (Protocol::Grpc, _) if has_two_signals => Some(
                "a path is for HTTP: set OTEL_EXPORTER_OTLP_PROTOCOL=http/protobuf, and remove /v1/SIGNAL from the endpoint",
            ),
            _ => None,
        }
    }
}

fn is_enabled(variables: &mut Variables, signal: Signal, has_endpoint: bool) -> bool {
    let name = signal.exporter_variable();
    let requested = variables.keyword(&name).unwrap_or_default();
    let requested: Vec<_> =
        requested.split(',').map(str::trim).filter(|requested| !requested.is_empty()).collect();
    let is_scraped = signal == Signal::Metrics && variables.are_scraped();
    let is_supported =
        |requested: &str| ["otlp", "none"].contains(&requested) || (is_scraped && requested == "prometheus");
    if !requested.iter().all(|requested| is_supported(requested)) {
        variables.ignore(&name, "use otlp or none");
    }
    let excludes_otlp =
        requested.iter().any(|requested| *requested == "none" || OTHER_EXPORTERS.contains(requested));
    requested.contains(&"otlp") || (has_endpoint && !excludes_otlp)
}

fn protocol(variables: &mut Variables, signal: Signal) -> Protocol {
    for (name, value) in variables.option(signal, "PROTOCOL") {
        match value.to_ascii_lowercase().as_str() {
            "grpc" => return Protocol::Grpc,
            "http/protobuf" => return Protocol::Http,
            "http/json" => {
                variables.ignore(&name, "http/protobuf is sent instead");
                return Protocol::Http;
            }
            _ => variables.ignore(&name, "use grpc or http/protobuf"),
        }
    }
    Protocol::Grpc
}

fn is_insecure(variables: &mut Variables, signal: Signal) -> bool {
    let given = variables.option(signal, "INSECURE");
    given.into_iter().find_map(|(name, _)| variables.switch(&name)).unwrap_or(false)
}

fn is_compressed(variables: &mut Variables, signal: Signal) -> bool {
    for (name, value) in variables.option(signal, "COMPRESSION") {
        match value.to_ascii_lowercase().as_str() {
            "gzip" => return true,
            "none" => return false,
            _ => variables.ignore(&name, "use gzip or none"),
        }
    }
    false
}

fn timeout(variables: &mut Variables, signal: Signal) -> Duration {
    let given = variables.option(signal, "TIMEOUT");
    let time = given.into_iter().find_map(|(name, _)| variables.number(&name, 0..=MILLIS_MAX));
    // In the specification 0 means no limit.
    Duration::from_millis(time.map_or(10_000, |time| if time == 0 { MILLIS_MAX } else { time }))
}

fn tls(variables: &mut Variables, signal: Signal, protocol: Protocol) -> io::Result<WebConnector> {
    let [authorities, chain, key] = ["CERTIFICATE", "CLIENT_CERTIFICATE", "CLIENT_KEY"]
        .map(|option| variables.option(signal, option).into_iter().next().map(|(_, path)| path));
    // The variable names a file, and the error for a missing file would show its value.
    if key.as_ref().is_some_and(|key| key.contains("PRIVATE KEY")) {
        return Err(io::Error::other("CLIENT_KEY must be the path of a file, not a key"));
    }
    let client = tls_client(authorities.as_deref().map(Path::new), protocol.alpn())?;
    match (chain, key) {
        (Some(chain), Some(key)) => client.with_certificate_files(Path::new(&chain), Path::new(&key)),
        (None, None) => Ok(client),
        _ => Err(io::Error::other("CLIENT_CERTIFICATE and CLIENT_KEY must be set together")),
    }
}

fn headers(variables: &mut Variables, signal: Signal, endpoint: &Endpoint) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if let Some(user_info) = &endpoint.user_info {
        let basic = format!("Basic {}", BASE64.encode(&percent_decode_str(user_info).collect::<Vec<_>>()));
        add_header(&mut headers, AUTHORIZATION.as_str(), &basic);
    }
    if let Some((name, _)) = variables.option(signal, "HEADERS").into_iter().next() {
        variables.pairs(&name, &mut |key, value| add_header(&mut headers, key, value));
    }
    headers
}

/// Returns whether the header is valid and was added.
fn add_header(headers: &mut HeaderMap, name: &str, value: &str) -> bool {
    let (Ok(name), Ok(mut value)) = (name.parse::<HeaderName>(), HeaderValue::from_bytes(value.as_bytes()))
    else {
        return false;
    };
    value.set_sensitive(true);
    headers.try_insert(name, value).is_ok()
}

// === impl Protocol ===

impl Protocol {
    /// The value of `OTEL_EXPORTER_OTLP_PROTOCOL`.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Grpc => "grpc",
            Self::Http => "http/protobuf",
        }
    }

    const fn alpn(self) -> &'static str {
        match self {
            Self::Grpc => "h2",
            Self::Http => "http/1.1",
        }
    }

    const fn default_url(self) -> &'static str {
        match self {
            Self::Grpc => "http://localhost:4317",
            Self::Http => "http://localhost:4318",
        }
    }
}

// === impl Endpoint ===

impl Endpoint {
    /// Parses a URL. One without a scheme uses TLS, unless it is on this host or `is_insecure`. If the URL
    /// serves several signals, the path of the signal `appended` is added to its own.
    fn parse(url: &str, protocol: Protocol, is_insecure: bool, appended: Option<Signal>) -> Option<Self> {
        if url.starts_with("unix://") {
            return (protocol == Protocol::Grpc).then(|| Self { origin: url.to_owned(), ..Self::default() });
        }
        let has_scheme = url.split_once("://").is_some_and(|(scheme, _)| !scheme.contains(['/', '?', '#']));
        let uri: Uri = if has_scheme { url.parse() } else { format!("http://{url}").parse() }.ok()?;
        let authority = uri.authority()?.as_str();
        let (user_info, authority) =
            authority.rsplit_once('@').map_or((None, authority), |(user_info, rest)| (Some(user_info), rest));
        let bracketed_host = uri.host()?;
        let host = bracketed_host.trim_matches(['[', ']']);
        let (scheme, default_port) = match uri.scheme_str()? {
            "http" if has_scheme || is_insecure || is_local(host) => ("http", 80),
            "http" | "https" => ("https", 443),
            _ => return None,
        };
        let port = if authority == bracketed_host { default_port } else { uri.port_u16()? };
        let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let path = match appended {
            Some(signal) => format!("{}/v1/{}{query}", uri.path().trim_end_matches('/'), signal.name()),
            None => format!("{}{query}", uri.path()),
        };
        let origin = format!("{scheme}://{authority}");
        // A bracket may have opened in the user info.
        (!host.is_empty() && origin.parse::<Uri>().is_ok()).then(|| Self {
            origin,
            path,
            host: host.to_owned(),
            port,
            user_info: user_info.map(str::to_owned),
        })
    }

    /// The host and port, as they were given.
    pub(super) fn authority(&self) -> &str {
        self.origin.split_once("://").map_or("", |(_, authority)| authority)
    }

    fn is_tls(&self) -> bool {
        self.origin.starts_with("https:")
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.origin)
    }
}

fn is_local(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|host: IpAddr| host.is_loopback())
}

#[cfg(test)]
mod tests;
