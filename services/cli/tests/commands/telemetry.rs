//! Telemetry: the variables `OTEL_*`, which may be meant for other programs, and the metrics of a
//! node.

use crate::host::{Host, NodeProcess};

/// `OTEL_*` variables with values that qmesh does not support, but other programs may.
const UNSUPPORTED: [(&str, &str); 12] = [
    ("OTEL_PROPAGATORS", "tracecontext,baggage,b3"),
    ("OTEL_TRACES_EXPORTER", "zipkin,OTLP"),
    ("OTEL_METRICS_EXEMPLAR_FILTER", "always_on"),
    ("OTEL_METRICS_EXPORTER", "prometheus"),
    ("OTEL_EXPORTER_OTLP_ENDPOINT", "ftp://localhost:4317"),
    ("OTEL_EXPORTER_OTLP_HEADERS", ","),
    ("OTEL_EXPORTER_OTLP_TIMEOUT", "-1"),
    ("OTEL_TRACES_SAMPLER", "parentbased_jaeger_remote"),
    ("OTEL_TRACES_SAMPLER_ARG", "endpoint=http://localhost:14250"),
    ("OTEL_BSP_MAX_QUEUE_SIZE", "99999999999999"),
    ("OTEL_METRIC_EXPORT_INTERVAL", "0"),
    ("OTEL_SDK_DISABLED", "no"),
];

/// Returns the `target_info` metric, which describes the node's program.
async fn target_info(node: &NodeProcess) -> String {
    let text = node.metrics().await;
    text.lines().find(|line| line.starts_with("target_info{")).unwrap_or_else(|| panic!("{text}")).to_owned()
}

#[tokio::test]
async fn unsupported_otel_variables_do_not_break_a_node_or_a_call() {
    let host = Host::new();
    let _node = host.start_with(&["serve", "echo.Echo"], &UNSUPPORTED).await;
    let run = host.run_with(&["call", "echo.Echo/Say", r#"{"text":"x"}"#], &UNSUPPORTED).await;
    assert_eq!((run.code, run.stdout.trim()), (0, r#""x""#), "{run:?}");
    for warning in [
        "OTEL_PROPAGATORS=tracecontext,baggage,b3 is ignored: ",
        "OTEL_METRICS_EXPORTER=prometheus is ignored: ",
        "OTEL_METRICS_EXEMPLAR_FILTER=… is ignored: ",
        "OTEL_EXPORTER_OTLP_ENDPOINT=… is ignored: use a URL",
    ] {
        assert_eq!(run.stderr.matches(warning).count(), 1, "{}", run.stderr);
    }
}

#[tokio::test]
async fn each_program_has_its_own_service_name() {
    let (host, silent) = (Host::new(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let port = silent.local_addr().unwrap().port();
    for (command, name) in [
        ("serve echo.Echo clock.Clock".to_owned(), "clock.Clock+echo.Echo"),
        ("topic serve".to_owned(), "qmesh-topic"),
        (format!("expose {port} --as db"), "db"),
        (format!("import grpc://127.0.0.1:{port}/orders.v1.Orders"), "orders.v1.Orders"),
    ] {
        let node = host.start(&command.split(' ').chain(["--metrics", "0"]).collect::<Vec<_>>()).await;
        let info = target_info(&node).await;
        assert!(info.contains(&format!("service_name=\"{name}\"")), "{info}");
    }
}

#[tokio::test]
async fn nodes_have_distinct_instance_ids_and_honour_resource_attributes() {
    let host = Host::new();
    let serve = ["serve", "echo.Echo", "--metrics", "0"];
    let attributes =
        [("OTEL_RESOURCE_ATTRIBUTES", "service.name=shop,deployment.environment=test,service.version=")];
    let one = host.start_with(&serve, &attributes).await;
    let other = host.start(&serve).await;
    let (one, other) = (target_info(&one).await, target_info(&other).await);
    let version = concat!("service_version=\"", env!("CARGO_PKG_VERSION"), "\"");
    for fragment in ["service_name=\"shop\"", "deployment_environment=\"test\"", version] {
        assert!(one.contains(fragment), "{fragment}: {one}");
    }
    assert!(other.contains("service_name=\"echo.Echo\"") && other.contains(version), "{other}");
    let instance =
        |target_info: &str| target_info.split("service_instance_id=\"").nth(1).unwrap()[..36].to_owned();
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
