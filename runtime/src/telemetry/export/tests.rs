//! Tests of ignored variables, sampling, failures and shutdown.

use std::{
    io::{Read as _, Write as _},
    thread,
    time::Duration,
};

use opentelemetry::metrics::MeterProvider as _;
use opentelemetry_sdk::trace::SamplingDecision;
use tokio::{runtime::Builder, time::Instant};

use super::*;

/// A local collector that closes each connection immediately.
fn broken_collector() -> [(String, String); 1] {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || listener.incoming().for_each(drop));
    [("OTEL_EXPORTER_OTLP_ENDPOINT".to_owned(), endpoint)]
}

#[test]
fn traces_that_the_node_sampled_are_recorded_regardless_of_the_sampler() {
    let sampler = NodeSampler(Sampler::ParentBased(Box::new(Sampler::AlwaysOff)));
    let sample = |parent: Context| {
        sampler.should_sample(Some(&parent), 7.into(), "", &SpanKind::Client, &[], &[]).decision
    };
    assert_eq!(sample(Context::new()), SamplingDecision::Drop);
    // `Decided` marks a trace that the node has already decided to record.
    assert_eq!(sample(Context::new().with_value(Decided)), SamplingDecision::RecordAndSample);
}

#[test]
fn each_variable_takes_effect_or_is_reported_without_its_value() {
    let ignored = |given: &[(&str, &str)]| {
        let given = given.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let export = Export::new(given, "shop", false).unwrap();
        export.ignored().iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
    };
    let [(name, endpoint)] = broken_collector();
    let endpoint = (name.as_str(), endpoint.as_str());
    let supported = [
        endpoint,
        ("OTEL_LOGS_EXPORTER", "otlp"),
        ("OTEL_SERVICE_NAME", "till"),
        ("OTEL_BLRP_SCHEDULE_DELAY", "10"),
        ("OTEL_SPAN_LINK_COUNT_LIMIT", "1"),
        ("OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE", "Delta"),
        ("OTEL_EXPORTER_OTLP_LOGS_HEADERS", "key=secret"),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", " "),
        ("OTEL_PYTHON_LOG_CORRELATION", "true"),
    ];
    assert_eq!(ignored(&supported), "");
    // These are unknown, misspelled, or of no use without TLS.
    for name in ["OTEL_BSP_EXPORT_TIMEOUT", "OTEL_EXPORTER_OTLP_HEADER", "OTEL_EXPORTER_OTLP_CLIENT_KEY"] {
        let report = ignored(&[endpoint, (name, "secret")]);
        assert!(report.starts_with(name) && !report.contains("secret"), "{report}");
    }
    let sampler = ("OTEL_TRACES_SAMPLER", "always_on");
    assert!(ignored(&[sampler]).contains("applies to nothing that is exported"));
    assert_eq!(ignored(&[endpoint, sampler, ("OTEL_SDK_DISABLED", "TRUE")]), "");
}

#[test]
fn a_failing_export_is_reported_with_its_receiver_and_cause() {
    for protocol in ["grpc", "http/protobuf"] {
        let [endpoint] = broken_collector();
        let variables = [
            endpoint.clone(),
            ("OTEL_EXPORTER_OTLP_PROTOCOL".to_owned(), protocol.to_owned()),
            // With this timeout, each export makes only one attempt.
            ("OTEL_EXPORTER_OTLP_TIMEOUT".to_owned(), "50".to_owned()),
        ];
        let export = Export::new(variables, "shop", false).unwrap();
        let meters = export.meters.as_ref().unwrap();
        meters.meter("shop").u64_counter("sold").build().add(1, &[]);
        meters.force_flush().unwrap();
        assert_eq!(export.telemetry().export_failures(), []);
        meters.force_flush().unwrap();
        let failures = export.telemetry().export_failures();
        let [("metrics", why)] = &failures[..] else { panic!("{failures:?}") };
        assert!(why.starts_with(&format!("{} ({protocol}): ", endpoint.1)), "{why}");
    }
}

#[test]
fn a_web_page_or_rejected_items_fail_an_export_despite_the_status_200() {
    for (media_type, body, cause) in [
        ("text/html; charset=utf-8", "<p>", "an HTML page"),
        ("application/x-protobuf", "\n\x02\x08\x01", "has rejected"),
    ] {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let variables = [
            ("OTEL_EXPORTER_OTLP_ENDPOINT".to_owned(), format!("http://{}", listener.local_addr().unwrap())),
            ("OTEL_EXPORTER_OTLP_PROTOCOL".to_owned(), "http/protobuf".to_owned()),
        ];
        let response = format!(
            "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-type: {media_type}\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = stream.unwrap();
                stream.read_exact(&mut [0]).unwrap();
                stream.write_all(response.as_bytes()).unwrap();
                // Closing with unread bytes would reset the connection.
                drop(stream.read_to_end(&mut Vec::new()));
            }
        });
        let export = Export::new(variables, "shop", false).unwrap();
        let meters = export.meters.as_ref().unwrap();
        meters.meter("shop").u64_counter("sold").build().add(1, &[]);
        meters.force_flush().unwrap();
        meters.force_flush().unwrap();
        let failures = export.telemetry().export_failures();
        let [("metrics", why)] = &failures[..] else { panic!("{failures:?}") };
        assert!(why.contains(cause), "{why}");
    }
}

#[test]
fn telemetry_shuts_down_on_a_single_threaded_runtime_even_if_it_is_blocked() {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let started = Instant::now();
    let results = runtime.block_on(async {
        let [one, other] = [broken_collector(), broken_collector()]
            .map(|variables| Export::new(variables, "shop", false).unwrap());
        for export in [&one, &other] {
            let meter = export.meters.as_ref().unwrap().meter("shop");
            meter.u64_counter("sold").build().add(1, &[]);
        }
        [one.end().await, other.shutdown()]
    });
    assert!(results.iter().all(|result| matches!(result, Err(ExportError::Lost(_)))), "{results:?}");
    // If a blocked runtime kept the exporters from running, each would time out after five seconds.
    assert!(started.elapsed() < Duration::from_secs(5), "{:?}", started.elapsed());
}
