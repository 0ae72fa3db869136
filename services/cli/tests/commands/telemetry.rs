//! Telemetry: the variables `OTEL_*`, which may be meant for other programs, and the metrics of a
//! node.

use crate::host::{Host, Running};

/// Variables of each kind that are meant for other programs.
const FOR_OTHERS: [(&str, &str); 11] = [
    ("OTEL_PROPAGATORS", "tracecontext,baggage,b3"),
    ("OTEL_TRACES_EXPORTER", "zipkin,OTLP"),
    ("OTEL_METRICS_EXPORTER", "prometheus"),
    ("OTEL_EXPORTER_OTLP_ENDPOINT", "https://localhost:4317"),
    ("OTEL_EXPORTER_OTLP_HEADERS", ","),
    ("OTEL_EXPORTER_OTLP_TIMEOUT", "-1"),
    ("OTEL_TRACES_SAMPLER", "parentbased_jaeger_remote"),
    ("OTEL_TRACES_SAMPLER_ARG", "endpoint=http://localhost:14250"),
    ("OTEL_BSP_MAX_QUEUE_SIZE", "99999999999999"),
    ("OTEL_METRIC_EXPORT_INTERVAL", "0"),
    ("OTEL_SDK_DISABLED", "no"),
];

/// The metric that describes the node's program.
async fn about(node: &Running) -> String {
    let text = node.metrics().await;
    text.lines().find(|line| line.starts_with("target_info{")).unwrap_or_else(|| panic!("{text}")).to_owned()
}

#[tokio::test]
async fn variables_that_are_meant_for_other_programs_stop_neither_a_node_nor_a_call() {
    let host = Host::new();
    let _node = host.start_with(&["serve", "echo.Echo"], &FOR_OTHERS).await;
    let ran = host.run_with(&["call", "echo.Echo/Say", r#"{"text":"x"}"#], &FOR_OTHERS).await;
    assert_eq!((ran.code, ran.stdout.trim()), (0, r#""x""#), "{ran:?}");
    for warning in [
        "OTEL_PROPAGATORS=tracecontext,baggage,b3 is ignored: ",
        "OTEL_METRICS_EXPORTER=prometheus is ignored: ",
    ] {
        assert_eq!(ran.stderr.matches(warning).count(), 1, "{}", ran.stderr);
    }
    assert!(
        ran.stderr.contains("=https://localhost:4317 is ignored: only http:// is supported"),
        "{}",
        ran.stderr
    );
}

#[tokio::test]
async fn nodes_have_distinct_instance_ids_and_honour_resource_attributes() {
    let host = Host::new();
    let serve = ["serve", "echo.Echo", "--metrics", "0"];
    let attributes =
        [("OTEL_RESOURCE_ATTRIBUTES", "service.name=shop,deployment.environment=test,service.version=")];
    let one = host.start_with(&serve, &attributes).await;
    let other = host.start(&serve).await;
    let (one, other) = (about(&one).await, about(&other).await);
    let version = concat!("service_version=\"", env!("CARGO_PKG_VERSION"), "\"");
    for part in ["service_name=\"shop\"", "deployment_environment=\"test\"", version] {
        assert!(one.contains(part), "{part}: {one}");
    }
    assert!(other.contains("service_name=\"qmesh\"") && other.contains(version), "{other}");
    let instance = |about: &str| about.split("service_instance_id=\"").nth(1).unwrap()[..36].to_owned();
    assert_ne!(instance(&one), instance(&other));
}

#[tokio::test]
async fn gossip_rejection_counters_start_at_zero() {
    let host = Host::new();
    let node = host.start(&["serve", "echo.Echo", "--metrics", "0"]).await;
    let text = node.metrics().await;
    let rejections = text.lines().filter(|line| line.starts_with("qmesh_gossip_rejected_total{"));
    assert!(rejections.clone().count() > 10 && rejections.clone().all(|line| line.ends_with(" 0")), "{text}");
}
