//! Tests of supported and unsupported values.

use super::*;

const ENDPOINT: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://localhost:4317");

fn variables(given: &[(&str, &str)]) -> Variables {
    Variables::new(given.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())), false)
}

/// The destinations of traces and metrics, and the variables that were ignored.
fn endpoints_for(given: &[(&str, &str)]) -> ([Option<String>; 2], Vec<String>) {
    let mut variables = variables(given);
    let endpoints =
        ["TRACES", "METRICS"].map(|signal| variables.target(signal).map(|target| target.endpoint));
    (endpoints, ignored_names(variables))
}

/// The names of the variables that were ignored.
fn ignored_names(variables: Variables) -> Vec<String> {
    let name = |ignored| match ignored {
        ExportError::Variable { variable, .. } => variable,
        other => panic!("{other:?}"),
    };
    variables.into_ignored().into_iter().map(name).collect()
}

/// Returns whether traces and metrics are exported, and asserts that no variable was ignored.
fn exported(given: &[(&str, &str)]) -> [bool; 2] {
    let (endpoints, ignored) = endpoints_for(given);
    assert_eq!(ignored, Vec::<String>::new(), "{given:?}");
    endpoints.map(|to| to.is_some())
}

#[test]
fn a_signal_is_exported_if_it_has_an_endpoint_or_is_enabled() {
    assert_eq!(exported(&[]), [false, false]);
    assert_eq!(exported(&[ENDPOINT]), [true, true]);
    assert_eq!(exported(&[ENDPOINT, ("OTEL_METRICS_EXPORTER", "None")]), [true, false]);
    assert_eq!(exported(&[("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://localhost:4317")]), [true, false]);
    assert_eq!(exported(&[("OTEL_TRACES_EXPORTER", " OTLP ")]), [true, false]);
    for empty in ["OTEL_TRACES_EXPORTER", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_PROTOCOL"]
    {
        assert_eq!(exported(&[ENDPOINT, (empty, " ")]), [true, true], "{empty}");
    }
}

#[test]
fn unsupported_exporters_are_ignored() {
    let traces = |exporter| {
        let (endpoints, ignored) = endpoints_for(&[ENDPOINT, ("OTEL_TRACES_EXPORTER", exporter)]);
        assert_eq!(ignored, ["OTEL_TRACES_EXPORTER"], "{exporter}");
        endpoints[0].is_some()
    };
    assert!(!traces("console") && !traces("Zipkin") && !traces("none,console"));
    assert!(traces("console,otlp"));
    // An unknown value is treated as unset.
    assert!(traces("otpl"));
    let mut scraped =
        Variables { are_scraped: true, ..variables(&[ENDPOINT, ("OTEL_METRICS_EXPORTER", "prometheus")]) };
    assert_eq!((scraped.target("METRICS"), ignored_names(scraped).len()), (None, 0));
}

#[test]
fn a_per_signal_protocol_overrides_the_general_one() {
    let general = ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf");
    let (to, ignored) = endpoints_for(&[ENDPOINT, general]);
    assert_eq!((to, ignored), ([None, None], vec![general.0.to_owned()]), "the variable is reported once");
    let per_signal =
        [("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "gRPC"), ("OTEL_EXPORTER_OTLP_METRICS_PROTOCOL", "grpc")];
    assert_eq!(exported(&[ENDPOINT, general, per_signal[0], per_signal[1]]), [true, true]);
    let (to, _) = endpoints_for(&[ENDPOINT, per_signal[0], general]);
    assert_eq!(to.map(|to| to.is_some()), [true, false]);
}

#[test]
fn an_endpoint_without_a_scheme_must_be_local_or_marked_insecure() {
    let traces = |endpoint, insecure| {
        let insecure = ("OTEL_EXPORTER_OTLP_INSECURE", insecure);
        let (to, ignored) = endpoints_for(&[("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", endpoint), insecure]);
        assert_eq!(to[0].is_none(), !ignored.is_empty(), "{endpoint}");
        to[0].clone()
    };
    for here in ["localhost:4317", "127.0.0.1:4317", "[::1]:4317"] {
        assert_eq!(traces(here, ""), Some(format!("http://{here}")));
    }
    assert_eq!(traces("collector:4317", "true"), Some("http://collector:4317".to_owned()));
    assert_eq!(traces("HTTP://collector:4317", ""), Some("HTTP://collector:4317".to_owned()));
    for invalid in
        ["collector:4317", "https://collector:4317", "http://", "a b", "ftp://localhost", "://", "\u{1F980}"]
    {
        assert_eq!(traces(invalid, "false"), None, "{invalid}");
    }
}

#[test]
fn an_ignored_endpoint_is_reported_without_its_secrets() {
    let mut variables =
        variables(&[(ENDPOINT.0, "https://me:secret@vendor.example:443/v1/secret?key=secret")]);
    assert_eq!(variables.target("TRACES"), None);
    let report = variables.into_ignored()[0].to_string();
    assert!(
        report.starts_with("OTEL_EXPORTER_OTLP_ENDPOINT=https://vendor.example:443 is ignored: "),
        "{report}"
    );
}

#[test]
fn sampler_variables_select_the_sampling() {
    let sampling = |sampler, share| {
        let mut variables =
            variables(&[("OTEL_TRACES_SAMPLER", sampler), ("OTEL_TRACES_SAMPLER_ARG", share)]);
        (variables.sampling(), ignored_names(variables).len())
    };
    assert_eq!(sampling("", ""), (Sampling::Always, 0));
    assert_eq!(sampling("ParentBased_Always_Off", ""), (Sampling::Never, 0));
    for name in ["traceidratio", "parentbased_traceidratio"] {
        assert_eq!(sampling(name, "0.25"), (Sampling::Ratio(0.25), 0));
        assert_eq!(sampling(name, ""), (Sampling::Ratio(1.0), 0));
        assert_eq!([sampling(name, "2"), sampling(name, "few")], [(Sampling::Ratio(1.0), 1); 2]);
    }
    assert_eq!(sampling("jaeger_remote", "endpoint=http://localhost:14250"), (Sampling::Always, 1));
}

#[test]
fn numbers_that_the_sdk_cannot_handle_are_ignored() {
    let batches = |value: &str| {
        let names = ["OTEL_BSP_MAX_QUEUE_SIZE", "OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "OTEL_BSP_SCHEDULE_DELAY"];
        let mut variables = variables(&names.map(|name| (name, value)));
        (variables.batches(), names.len() - variables.into_ignored().len())
    };
    let defaults = batches("").0;
    for bad in ["0", "-1", "5s", "1.5", "99999999999999999999", "9999999999999"] {
        assert_eq!(batches(bad), (defaults, 0), "{bad}");
    }
    assert_eq!(batches("100"), (Batches { queue: 100, batch: 100, delay: Duration::from_millis(100) }, 3));
    let interval = |value| variables(&[("OTEL_METRIC_EXPORT_INTERVAL", value)]).interval().as_secs();
    assert_eq!(["5000", "0", ""].map(interval), [5, 60, 60]);
    let timeout = |value| variables(&[ENDPOINT, ("OTEL_EXPORTER_OTLP_TIMEOUT", value)]).target("TRACES");
    let timeout = |value| timeout(value).unwrap().timeout;
    assert_eq!(timeout("soon"), Duration::from_secs(10));
    assert!(timeout("0") > Duration::from_secs(1_000_000), "no limit");
}

#[test]
fn unsupported_propagators_and_switches_are_reported_and_ignored() {
    let report = |name, value| {
        let mut variables = variables(&[(name, value)]);
        variables.check_propagators();
        (variables.is_disabled(), ignored_names(variables).len())
    };
    for supported in ["tracecontext, Baggage", "baggage", ""] {
        assert_eq!(report("OTEL_PROPAGATORS", supported), (false, 0), "{supported}");
    }
    for invalid in ["tracecontext,baggage,b3", "none", "xray"] {
        assert_eq!(report("OTEL_PROPAGATORS", invalid), (false, 1), "{invalid}");
    }
    assert_eq!(
        ["TRUE", "False", "1"].map(|given| report("OTEL_SDK_DISABLED", given)),
        [(true, 0), (false, 0), (false, 1)]
    );
}
