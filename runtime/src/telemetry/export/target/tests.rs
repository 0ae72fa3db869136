//! Tests of the variables that select a receiver.

use super::*;

const ENDPOINT: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://localhost:4317");
const HTTP: (&str, &str) = ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf");

/// The destinations of traces, metrics and logs, and the variables that were ignored.
fn targets(given: &[(&str, &str)]) -> ([Option<ExportTarget>; 3], Vec<String>) {
    let mut variables = Variables::of(given);
    let targets = [Signal::Traces, Signal::Metrics, Signal::Logs]
        .map(|signal| ExportTarget::read(&mut variables, signal));
    (targets, variables.ignored_names())
}

/// The destinations of traces, metrics and logs, which must all be exported without complaints.
fn all(given: &[(&str, &str)]) -> [ExportTarget; 3] {
    let (targets, ignored) = targets(given);
    assert_eq!(ignored, Vec::<String>::new(), "{given:?}");
    targets.map(Option::unwrap)
}

/// Returns which signals are exported, and asserts that no variable was ignored.
fn exported(given: &[(&str, &str)]) -> [bool; 3] {
    let (targets, ignored) = targets(given);
    assert_eq!(ignored, Vec::<String>::new(), "{given:?}");
    targets.map(|to| to.is_some())
}

#[test]
fn a_signal_is_exported_if_it_has_an_endpoint_or_is_enabled() {
    assert_eq!(exported(&[]), [false; 3]);
    assert_eq!(exported(&[ENDPOINT]), [true; 3]);
    assert_eq!(exported(&[ENDPOINT, ("OTEL_METRICS_EXPORTER", "None")]), [true, false, true]);
    assert_eq!(exported(&[("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", ENDPOINT.1)]), [true, false, false]);
    assert_eq!(exported(&[("OTEL_LOGS_EXPORTER", " OTLP ")]), [false, false, true]);
    for empty in ["OTEL_TRACES_EXPORTER", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", HTTP.0] {
        assert_eq!(exported(&[ENDPOINT, (empty, " ")]), [true; 3], "{empty}");
    }
}

#[test]
fn only_logs_that_nobody_asked_for_are_optional() {
    assert_eq!(all(&[ENDPOINT]).map(|to| to.is_optional), [false, false, true]);
    for asked in [("OTEL_LOGS_EXPORTER", "otlp"), ("OTEL_EXPORTER_OTLP_LOGS_ENDPOINT", ENDPOINT.1)] {
        assert_eq!(all(&[ENDPOINT, asked]).map(|to| to.is_optional), [false; 3]);
    }
}

#[test]
fn unsupported_exporters_are_ignored() {
    let traces = |exporter| {
        let (targets, ignored) = targets(&[ENDPOINT, ("OTEL_TRACES_EXPORTER", exporter)]);
        assert_eq!(ignored, ["OTEL_TRACES_EXPORTER"], "{exporter}");
        targets[0].is_some()
    };
    assert!(!traces("console") && !traces("Zipkin") && !traces("none,console"));
    assert!(traces("console,otlp"));
    // An unknown value is treated as unset.
    assert!(traces("otpl"));
    let given = [ENDPOINT, ("OTEL_METRICS_EXPORTER", "prometheus")];
    let mut scraped = Variables::new(given.map(|(name, value)| (name.into(), value.into())).into(), true);
    assert!(
        ExportTarget::read(&mut scraped, Signal::Metrics).is_none() && scraped.ignored_names().is_empty()
    );
}

#[test]
fn an_option_for_one_signal_overrides_the_general_one() {
    let targets = all(&[
        ENDPOINT,
        HTTP,
        ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "gRPC"),
        ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip"),
        ("OTEL_EXPORTER_OTLP_METRICS_COMPRESSION", "none"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "Key=a%20b="),
        ("OTEL_EXPORTER_OTLP_LOGS_HEADERS", "key=c"),
    ]);
    let options =
        targets.each_ref().map(|to| (to.protocol, to.is_compressed, to.headers["key"].to_str().unwrap()));
    assert_eq!(
        options,
        [(Protocol::Grpc, true, "a b="), (Protocol::Http, false, "a b="), (Protocol::Http, true, "c")]
    );
}

#[test]
fn a_header_need_not_be_ascii() {
    let [traces, ..] = all(&[ENDPOINT, HTTP, ("OTEL_EXPORTER_OTLP_HEADERS", "city=Z%C3%BCrich")]);
    assert_eq!(traces.headers["city"].as_bytes(), "Zürich".as_bytes());
}

#[test]
fn an_unsupported_option_is_reported_once_and_the_export_goes_on() {
    for (option, value) in
        [("PROTOCOL", "http/json"), ("COMPRESSION", "zstd"), ("TIMEOUT", "soon"), ("INSECURE", "1")]
    {
        let name = format!("OTEL_EXPORTER_OTLP_{option}");
        let (targets, ignored) = targets(&[ENDPOINT, (&name, value)]);
        assert_eq!((targets.map(|to| to.unwrap().timeout.as_secs()), ignored), ([10; 3], vec![name]));
    }
    let [unlimited, ..] = all(&[ENDPOINT, ("OTEL_EXPORTER_OTLP_TIMEOUT", "0")]);
    assert!(unlimited.timeout > Duration::from_secs(1_000_000));
}

#[test]
fn only_the_general_endpoint_gets_the_path_of_the_signal() {
    let urls = |given: &[(&str, &str)]| all(given).map(|to| to.endpoint.origin + &to.endpoint.path);
    let own = ("OTEL_EXPORTER_OTLP_LOGS_ENDPOINT", "http://b");
    assert_eq!(
        urls(&[HTTP, (ENDPOINT.0, "http://a:1/otlp/?x=y"), own]),
        ["http://a:1/otlp/v1/traces?x=y", "http://a:1/otlp/v1/metrics?x=y", "http://b/"]
    );
    let [traces, ..] = targets(&[HTTP, ("OTEL_TRACES_EXPORTER", "otlp")]).0;
    assert_eq!(traces.unwrap().endpoint.origin, "http://localhost:4318");
}

#[test]
fn an_endpoint_without_a_scheme_uses_tls_unless_it_is_local_or_marked_insecure() {
    let origin = |url, is_insecure| {
        let endpoint = Endpoint::parse(url, Protocol::Grpc, is_insecure, None)?;
        Some((endpoint.origin, endpoint.port))
    };
    for here in ["localhost:4317", "127.0.0.1:4317", "[::1]:4317"] {
        assert_eq!(origin(here, false), Some((format!("http://{here}"), 4317)));
    }
    for (url, is_insecure, expected, port) in [
        ("collector:4317", true, "http://collector:4317", 4317),
        ("collector:4317", false, "https://collector:4317", 4317),
        ("HTTP://collector", false, "http://collector", 80),
        ("https://collector", true, "https://collector", 443),
    ] {
        assert_eq!(origin(url, is_insecure), Some((expected.to_owned(), port)));
    }
    for invalid in
        ["http://", "a b", "ftp://localhost", "://", "\u{1F980}", "http://a:99999", "http://:1", "[@a]"]
    {
        assert_eq!(origin(invalid, false), None, "{invalid}");
    }
}

#[test]
fn secrets_are_sent_but_never_shown() {
    let url = (ENDPOINT.0, "http://me:secret@vendor.example/secret?key=secret");
    let headers = ("OTEL_EXPORTER_OTLP_HEADERS", "key=secret,secret,bad=secret%0A");
    let (found, ignored) = targets(&[url, headers]);
    let traces = found[0].as_ref().unwrap();
    assert_eq!((traces.headers.len(), ignored), (2, vec![headers.0.to_owned()]));
    assert_eq!(traces.headers[AUTHORIZATION], "Basic bWU6c2VjcmV0");
    assert!(!format!("{traces:?}").contains("secret"), "{traces:?}");
    for given in
        [[url, headers], [(ENDPOINT.0, "ftp://me:secret@a"), HTTP], [(ENDPOINT.0, "http://me:secret/"), HTTP]]
    {
        let mut variables = Variables::of(&given);
        ExportTarget::read(&mut variables, Signal::Traces);
        let reports = format!("{:?}", variables.into_ignored());
        assert!(reports.contains("OTEL_") && !reports.contains("secret"), "{reports}");
    }
}

#[test]
fn nothing_is_sent_if_tls_cannot_be_set_up() {
    for (option, value, expected) in [
        ("CERTIFICATE", "missing.pem", "missing.pem: "),
        ("CLIENT_KEY", "key.pem", "must be set together"),
        ("CLIENT_KEY", "-----BEGIN PRIVATE KEY-----", "must be the path"),
    ] {
        let name = format!("OTEL_EXPORTER_OTLP_{option}");
        let mut variables = Variables::of(&[(ENDPOINT.0, "https://localhost"), (&name, value)]);
        assert!(ExportTarget::read(&mut variables, Signal::Traces).is_none());
        let report = variables.into_ignored()[0].to_string();
        assert!(report.contains(expected), "{report}");
    }
}

proptest::proptest! {
    #[test]
    fn any_accepted_endpoint_makes_a_valid_request(url in r"(http://)?[a1:@/?%\[\]. ]{0,12}") {
        if let Some(endpoint) = Endpoint::parse(&url, Protocol::Http, true, Some(Signal::Logs)) {
            endpoint.origin.parse::<Uri>().unwrap();
            endpoint.path.parse::<Uri>().unwrap();
            endpoint.authority().parse::<HeaderValue>().unwrap();
        }
    }
}

#[test]
fn common_mistakes_get_their_own_advice() {
    for (url, protocol, expected) in [
        ("http://localhost:4318", "grpc", Some("port 4318")),
        ("http://localhost:4317", HTTP.1, Some("port 4317")),
        ("http://localhost:4318/v1/traces", HTTP.1, Some("remove /v")),
        ("http://localhost:4318", HTTP.1, None),
        ("http://localhost:4317", "grpc", None),
    ] {
        for target in all(&[(ENDPOINT.0, url), (HTTP.0, protocol)]) {
            assert_eq!(target.advice().and_then(|advice| advice.get(..9)), expected, "{url} {protocol}");
        }
    }
}
