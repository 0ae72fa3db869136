//! A node's metrics, and their agreement with `docs/reference/metrics.md`.

use std::{collections::BTreeMap, fs, time::Duration};

use opentelemetry_sdk::metrics::{
    InMemoryMetricExporter, SdkMeterProvider,
    data::{AggregatedMetrics, MetricData, ResourceMetrics},
};
use qmesh::{
    Context, Node, NodeRef, Receiver, Telemetry,
    metrics::{Metric, MetricKind, Reading},
};
use qmesh_tests::{EXPECTED_PANIC, TestMesh, expect_panics, millis, secs, watch};
use tokio::time::{sleep, timeout};

/// The restarts after which the measured service is given up.
const RESTARTS_MAX: u32 = 5;

#[qmesh::service(name = "tests.Measured")]
pub(crate) trait Measured {
    async fn ask(&self) -> u64;
    async fn fail(&mut self) -> Result<(), String>;
    async fn panic(&self);
    async fn wait(&self, cx: &Context, millis: u64);
    #[oneway]
    async fn tell(&mut self);
    async fn sum(&self, numbers: Receiver<u64>) -> u64;
    async fn secret(&self);
}

struct Service;

impl Measured for Service {
    async fn ask(&self) -> u64 {
        7
    }

    async fn fail(&mut self) -> Result<(), String> {
        Err("no".to_owned())
    }

    async fn panic(&self) {
        panic!("{EXPECTED_PANIC}");
    }

    async fn wait(&self, _cx: &Context, millis: u64) {
        sleep(Duration::from_millis(millis)).await;
    }

    async fn tell(&mut self) {}

    async fn sum(&self, numbers: Receiver<u64>) -> u64 {
        numbers.collect().await.map_or(0, |numbers| numbers.iter().sum())
    }

    async fn secret(&self) {}
}

/// The meter of one node.
struct Meter(SdkMeterProvider, InMemoryMetricExporter);

/// A value for each set of attributes.
type Points = BTreeMap<Vec<(String, String)>, f64>;

/// An exported metric: its kind, its unit, and its value for each set of attributes (the count, for a
/// histogram).
#[derive(Debug, Default)]
struct Exported {
    kind: &'static str,
    unit: String,
    points: Points,
}

impl Meter {
    fn new() -> Self {
        let exporter = InMemoryMetricExporter::default();
        Self(SdkMeterProvider::builder().with_periodic_exporter(exporter.clone()).build(), exporter)
    }

    fn read(&self) -> BTreeMap<String, Exported> {
        self.0.force_flush().unwrap();
        let read = self.1.get_finished_metrics().unwrap();
        let all = exported(read.last().expect("the node exports metrics"));
        self.1.reset();
        all
    }
}

fn exported(read: &ResourceMetrics) -> BTreeMap<String, Exported> {
    let mut all = BTreeMap::new();
    for scope in read.scope_metrics() {
        assert_eq!(scope.scope().name(), "qmesh");
        for metric in scope.metrics() {
            let (kind, points) = match metric.data() {
                AggregatedMetrics::U64(data) => points(data, |number| *number as f64),
                AggregatedMetrics::F64(data) => points(data, |number| *number),
                AggregatedMetrics::I64(_) => panic!("{} has a signed integer type", metric.name()),
            };
            let metrics = Exported { kind, unit: metric.unit().to_owned(), points };
            let duplicate = all.insert(metric.name().to_owned(), metrics);
            assert!(duplicate.is_none(), "{} is exported twice", metric.name());
        }
    }
    all
}

fn points<T>(data: &MetricData<T>, number: impl Fn(&T) -> f64) -> (&'static str, Points)
where
    T: Copy,
{
    let labels = |attributes: &mut dyn Iterator<Item = &opentelemetry::KeyValue>| {
        let mut labels: Vec<_> = attributes.map(|one| (one.key.to_string(), one.value.to_string())).collect();
        labels.sort();
        labels
    };
    match data {
        MetricData::Gauge(gauge) => (
            "gauge",
            gauge
                .data_points()
                .map(|point| (labels(&mut point.attributes()), number(&point.value())))
                .collect(),
        ),
        MetricData::Sum(sum) => {
            assert!(sum.is_monotonic());
            let points = sum.data_points();
            (
                "counter",
                points.map(|point| (labels(&mut point.attributes()), number(&point.value()))).collect(),
            )
        }
        MetricData::Histogram(histogram) => {
            let points = histogram.data_points();
            (
                "histogram",
                points.map(|point| (labels(&mut point.attributes()), point.count() as f64)).collect(),
            )
        }
        MetricData::ExponentialHistogram(_) => panic!("no histogram of this kind is used"),
    }
}

impl Exported {
    /// The sum of all points that have this label.
    fn sum_with_label(&self, key: &str, value: &str) -> f64 {
        let has =
            |labels: &[(String, String)]| labels.iter().any(|(one, other)| one == key && other == value);
        self.points.iter().filter(|(labels, _)| has(labels)).map(|(_, number)| number).sum()
    }

    fn sum(&self) -> f64 {
        self.points.values().sum()
    }
}

/// Starts a serving and a calling node. Returns their meters, and the nodes.
async fn measured_nodes(mesh: &TestMesh) -> (Meter, Meter, [Node; 2]) {
    expect_panics();
    let (serving, calling) = (Meter::new(), Meter::new());
    let policy = qmesh::RestartPolicy { intensity: RESTARTS_MAX, ..Default::default() };
    let server = MeasuredServer::new(|| Service).restart(policy).authorize(|_, _, method| match method {
        "secret" => qmesh::server::Decision::Deny,
        _ => qmesh::server::Decision::Allow,
    });
    let node = mesh.node("node-0").serve(server).telemetry(Telemetry::none().metrics(&serving.0));
    let caller = mesh.node("caller").telemetry(Telemetry::none().metrics(&calling.0));
    let nodes = [node.start().await.unwrap(), caller.start().await.unwrap()];
    watch::converged(&nodes, secs(10)).await;
    (serving, calling, nodes)
}

/// Makes calls of every kind.
async fn make_calls(node: &Node) {
    let client = node.client::<MeasuredClient>();
    for _ in 0..3 {
        client.ask().await.unwrap();
    }
    assert!(client.fail().await.is_err());
    assert!(client.panic().await.is_err());
    assert!(client.secret().await.is_err());
    assert!(client.wait(1000).timeout(millis(100)).await.is_err());
    assert!(timeout(millis(10), async { client.wait(1000).await }).await.is_err());
    client.tell().await.unwrap();
    assert_eq!(client.sum(Receiver::of([1, 2])).await.unwrap(), 3);
    node.call_json("tests.Measured", "ask", &serde_json::json!({}), secs(1)).await.unwrap();
    sleep(secs(1)).await;
}

#[tokio::test(start_paused = true)]
async fn a_retained_trace_is_counted() {
    let mesh = TestMesh::new();
    let (serving, _calling, nodes) = measured_nodes(&mesh).await;
    let before = serving.read()["qmesh.traces.size"].sum();
    nodes[0].call_json("tests.Measured", "ask", &serde_json::json!({}), secs(1)).await.unwrap();
    assert!(serving.read()["qmesh.traces.size"].sum() > before);
}

#[tokio::test(start_paused = true)]
async fn a_task_that_never_ends_is_counted() {
    let mesh = TestMesh::new();
    let (serving, _calling, nodes) = measured_nodes(&mesh).await;
    let before = serving.read()["qmesh.tasks"].sum();
    let _task = nodes[0].spawn(std::future::pending::<()>());
    assert_eq!(serving.read()["qmesh.tasks"].sum(), before + 1.0);
}

#[tokio::test(start_paused = true)]
async fn calls_are_measured_on_both_sides_and_the_counts_match() {
    let mesh = TestMesh::new();
    let (serving, calling, nodes) = measured_nodes(&mesh).await;
    make_calls(&nodes[1]).await;
    let (service, caller) = (serving.read(), calling.read());
    let (server_durations, client_durations) =
        (&service["rpc.server.call.duration"], &caller["rpc.client.call.duration"]);
    for (method, calls) in
        [("ask", 4.0), ("fail", 1.0), ("panic", 1.0), ("tell", 1.0), ("sum", 1.0), ("wait", 2.0)]
    {
        let method = format!("tests.Measured/{method}");
        assert_eq!(client_durations.sum_with_label("rpc.method", &method), calls, "{method} at its caller");
    }
    assert_eq!(server_durations.sum_with_label("rpc.method", "tests.Measured/ask"), 4.0);
    assert_eq!(client_durations.sum_with_label("rpc.method", "_OTHER"), 0.0);
    assert_eq!(server_durations.sum_with_label("rpc.method", "_OTHER"), 0.0);
    let statuses = |durations: &Exported| {
        let codes = ["ok", "service_error", "panicked", "refused", "deadline_exceeded", "cancelled"];
        codes.map(|code| durations.sum_with_label("rpc.response.status_code", code))
    };
    assert_eq!(statuses(client_durations), [6.0, 1.0, 1.0, 1.0, 1.0, 1.0]);
    // The handlers of abandoned calls were dropped.
    assert_eq!(statuses(server_durations), [6.0, 1.0, 1.0, 1.0, 0.0, 2.0]);
    let ended = &caller["qmesh.calls.ended"];
    let end_labels = ["answered", "service_error", "not_executed", "unknown", "given_up", "not_sent"];
    assert_eq!(end_labels.map(|end| ended.sum_with_label("qmesh.end", end)), [6.0, 1.0, 1.0, 2.0, 1.0, 0.0]);
    assert_eq!(ended.sum(), caller["qmesh.calls.started"].sum());
    assert_eq!(client_durations.sum(), ended.sum());

    // One more call is in flight.
    let client = nodes[1].client::<MeasuredClient>();
    let in_flight = qmesh_tests::spawn(async move { client.wait(5000).await });
    sleep(millis(500)).await;
    let (service, caller) = (serving.read(), calling.read());
    assert_eq!(caller["qmesh.calls.started"].sum() - caller["qmesh.calls.ended"].sum(), 1.0);
    assert_eq!(service["qmesh.service.queue.depth"].sum_with_label("qmesh.service", "tests.Measured"), 1.0);
    assert_eq!(service["qmesh.service.restarts"].sum_with_label("qmesh.service", "tests.Measured"), 1.0);
    assert_eq!(service["qmesh.sessions"].sum_with_label("qmesh.path", "memory"), 1.0);
    assert_eq!(service["qmesh.calls.refused"].sum(), 1.0);
    in_flight.await.unwrap().unwrap();
    TestMesh::shut_down(nodes).await;
    let last = calling.read();
    assert_eq!(
        last["qmesh.calls.started"].sum(),
        last["qmesh.calls.ended"].sum(),
        "the call counters outlive the node"
    );
    assert!(!last.contains_key("qmesh.sessions"), "a stopped node exports no sessions");
}

#[tokio::test(start_paused = true)]
async fn a_call_by_name_carries_its_method_only_if_that_exists() {
    let (_serving, calling, nodes) = measured_nodes(&TestMesh::new()).await;
    // A gateway fetches the description too. The method `secret` never answers.
    nodes[1].describe("tests.Measured").await.unwrap();
    for method in (0..20).map(|number| format!("guess_{number}")).chain(["Secret".to_owned()]) {
        for service in ["tests.Measured", "tests.Absent"] {
            nodes[1].call_json(service, &method, &serde_json::json!({}), millis(100)).await.unwrap_err();
        }
    }
    let durations = &calling.read()["rpc.client.call.duration"];
    let calls = ["tests.Measured/secret", "_OTHER"].map(|it| durations.sum_with_label("rpc.method", it));
    assert_eq!(calls, [1.0, 41.0]);

    // The node has no typed client, but its calls have a retry budget too.
    let client = nodes[1].dynamic("tests.Measured");
    client.call("ask", &serde_json::json!({})).await.unwrap();
    assert!(calling.read()["qmesh.calls.retries.left"].sum() > 0.0);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_service_that_has_failed_permanently_is_reported_as_not_ready() {
    let (serving, _calling, nodes) = measured_nodes(&TestMesh::new()).await;
    for _ in 0..=RESTARTS_MAX {
        nodes[0].client::<MeasuredClient>().panic().await.unwrap_err();
    }
    sleep(secs(1)).await;
    let ready = &serving.read()["qmesh.service.ready"];
    assert_eq!((ready.points.len(), ready.sum()), (1, 0.0));
    TestMesh::shut_down(nodes).await;
}

/// Parses the table of `docs/reference/metrics.md`. Maps the name of each metric to its kind, its unit, its
/// labels, and whether the metric may be absent.
fn documented() -> BTreeMap<String, (String, String, Vec<String>, bool)> {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/metrics.md");
    let text = fs::read_to_string(path).unwrap();
    let (_, table) = text.split_once("| metric |").unwrap();
    let rows = table.lines().skip(2).take_while(|line| line.starts_with('|'));
    let row = |line: &str| {
        let cells: Vec<_> = line.trim_matches('|').split('|').map(str::trim).collect();
        let [name, kind, unit, labels, description] = cells[..] else { panic!("{line}") };
        let labels = labels.split(", ").filter(|label| !label.is_empty());
        let mut labels: Vec<_> = labels.map(|label| label.trim_matches('`').to_owned()).collect();
        labels.push("qmesh.node".to_owned());
        labels.sort();
        (
            name.trim_matches('`').to_owned(),
            (kind.to_owned(), unit.to_owned(), labels, description.contains("Absent until")),
        )
    };
    rows.map(row).collect()
}

#[tokio::test(start_paused = true)]
async fn the_metrics_page_matches_the_exported_metrics() {
    let mesh = TestMesh::new();
    let (serving, calling, nodes) = measured_nodes(&mesh).await;
    make_calls(&nodes[1]).await;
    make_calls(&nodes[0]).await;
    let mut all = serving.read();
    for (name, exported) in calling.read() {
        all.entry(name).or_default().points.extend(exported.points);
    }
    let documented = documented();
    for (name, exported) in &all {
        let (kind, unit, labels, _) =
            documented.get(name).unwrap_or_else(|| panic!("docs/reference/metrics.md has no {name}"));
        assert_eq!((exported.kind, &exported.unit), (kind.as_str(), unit), "{name}");
        let mut seen: Vec<_> = exported.points.keys().flatten().map(|(key, _)| key.clone()).collect();
        seen.sort();
        seen.dedup();
        assert_eq!(&seen, labels, "the labels of {name}");
    }
    for (name, (.., may_be_absent)) in &documented {
        assert!(*may_be_absent || all.contains_key(name), "nothing exports {name}");
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_metric_that_panics_is_reported_and_costs_no_other_metric() {
    expect_panics();
    let meter = Meter::new();
    let mesh = TestMesh::new();
    let node = mesh.node("node-0").telemetry(Telemetry::none().metrics(&meter.0)).start().await.unwrap();
    let metric = |name| Metric { name, unit: "1", kind: MetricKind::Gauge, description: "A test." };
    NodeRef::from(&node).observe(&metric("tests.broken"), || panic!("{EXPECTED_PANIC}"));
    NodeRef::from(&node).observe(&metric("tests.sound"), || vec![Reading::alone(1)]);
    for _ in 0..2 {
        assert!(meter.read().contains_key("tests.sound"));
    }
    let findings = node.diagnose().await.findings;
    assert_eq!(findings[0].what, format!("metrics on node-0 panicked: {EXPECTED_PANIC} (2 panics)"));
}
