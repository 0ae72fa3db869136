//! Traces that nodes retain themselves, without an external collector.

use std::time::Duration;

use futures_util::future::join_all;
use qmesh::{
    Config, Context, Failure, Node, NodeBuilder, Reason, Receiver,
    diagnostics::{SpanInfo, TraceFilter},
};
use qmesh_tests::{EXPECTED_PANIC, TestMesh, expect_panics, millis, secs, watch};
use tokio::time::sleep;

#[qmesh::service(name = "tests.Front")]
pub(crate) trait Front {
    async fn fast(&self) -> u64;
    async fn slow(&self) -> u64;
    #[oneway]
    async fn tell(&self);
    async fn download(&self) -> Receiver<u64>;
    /// Calls `tests.Back`, which panics.
    async fn breaks(&self, cx: &Context) -> Result<u64, Failure>;
}

#[qmesh::service(name = "tests.Back")]
pub(crate) trait Back {
    async fn panics(&self) -> u64;
}

struct Service;

impl Front for Service {
    async fn fast(&self) -> u64 {
        7
    }

    async fn slow(&self) -> u64 {
        sleep(millis(150)).await;
        7
    }

    async fn tell(&self) {}

    async fn download(&self) -> Receiver<u64> {
        Receiver::of([1])
    }

    async fn breaks(&self, cx: &Context) -> Result<u64, Failure> {
        cx.client::<BackClient>().panics().await
    }
}

impl Back for Service {
    async fn panics(&self) -> u64 {
        panic!("{EXPECTED_PANIC}")
    }
}

fn with_trace_rate(builder: NodeBuilder, per_second: u32) -> NodeBuilder {
    let mut config = Config::default();
    config.kept_traces_per_second = per_second;
    builder.config(config)
}

/// Starts three nodes: `node-0` with `tests.Back`, `front` with `tests.Front`, and `caller`. `per_second`
/// sets how many traces each node retains per second.
async fn three_nodes(mesh: &TestMesh, per_second: [u32; 3]) -> [Node; 3] {
    let [back, front, caller] = per_second;
    let back = with_trace_rate(mesh.node("node-0"), back).serve(BackServer::new(|| Service));
    let front = with_trace_rate(mesh.node("front"), front).serve(FrontServer::new(|| Service));
    let nodes = [
        back.start().await.unwrap(),
        front.start().await.unwrap(),
        with_trace_rate(mesh.node("caller"), caller).start().await.unwrap(),
    ];
    watch::converged(&nodes, secs(10)).await;
    nodes
}

fn with_outcome(outcome: &str) -> TraceFilter {
    let mut filter = TraceFilter::default();
    filter.outcome = Some(outcome.to_owned());
    filter
}

/// The spans of a trace, collected from all nodes.
fn spans(nodes: &[Node], trace: &str) -> Vec<SpanInfo> {
    nodes.iter().flat_map(|node| node.trace(trace)).collect()
}

/// The spans as lines, each below its parent.
fn tree(spans: &[SpanInfo]) -> Vec<String> {
    fn render_children(spans: &[SpanInfo], parent: Option<&str>, depth: usize, lines: &mut Vec<String>) {
        let mut children: Vec<_> = spans.iter().filter(|span| span.parent.as_deref() == parent).collect();
        children.sort_by_key(|span| span.unix_us);
        for span in children {
            let SpanInfo { node, kind, name, status, .. } = span;
            lines.push(format!("{}{node}: {kind} {name} {status}", "  ".repeat(depth)).trim_end().to_owned());
            render_children(spans, Some(&span.span), depth + 1, lines);
        }
    }
    let mut lines = Vec::new();
    render_children(spans, None, 0, &mut lines);
    assert_eq!(lines.len(), spans.len(), "parents are missing: {lines:#?} of {spans:#?}");
    lines
}

#[tokio::test(start_paused = true)]
async fn a_failed_call_across_three_nodes_is_retained_by_each_node() {
    expect_panics();
    let mesh = TestMesh::new();
    let nodes = three_nodes(&mesh, [50, 50, 50]).await;
    assert!(nodes[2].client::<FrontClient>().breaks().await.is_err());
    sleep(millis(10)).await;
    let failed = nodes[1].traces(&with_outcome("panicked"));
    // The panic happened in `tests.Back`. The handler of `front` returned an application error, so its node
    // lists no panicked call.
    assert!(failed.is_empty(), "{failed:#?}");
    let failed = nodes[0].traces(&with_outcome("failed"));
    assert_eq!(failed.len(), 1, "{failed:#?}");
    let call = &failed[0];
    assert_eq!((&*call.service, &*call.method, &*call.kind), ("tests.Back", "panics", "server"));
    assert_eq!((&*call.status, &*call.node, call.peer.as_deref()), ("panicked", "node-0", Some("front")));
    let all = spans(&nodes, &call.trace);
    let expected = [
        "caller: client tests.Front/breaks service_error",
        "  caller: client tests.Front/breaks service_error",
        "    front: server tests.Front/breaks service_error",
        "      front: internal queue",
        "      front: internal handler",
        "        front: client tests.Back/panics panicked",
        "          front: client tests.Back/panics panicked",
        "            node-0: server tests.Back/panics panicked",
        "              node-0: internal queue",
        "              node-0: internal handler panicked",
    ];
    assert_eq!(tree(&all), expected);
    assert!(nodes.iter().all(|node| !node.trace(&call.trace[..6]).is_empty()));
    let is_callers_attempt =
        |span: &&SpanInfo| span.node == "caller" && span.attributes.contains_key("qmesh.attempt");
    let attempt = all.iter().find(is_callers_attempt).unwrap();
    assert_eq!(attempt.attributes["qmesh.candidates"], serde_json::json!(["front 0 connected"]));
    assert_eq!(attempt.attributes["qmesh.path"], "memory");
    assert_eq!(attempt.attributes["qmesh.retries.left"], 8);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_call_is_still_retained_after_thousands_of_fast_ones() {
    let mesh = TestMesh::new();
    let nodes = three_nodes(&mesh, [100_000; 3]).await;
    let client = nodes[2].client::<FrontClient>();
    client.fast().await.unwrap();
    client.slow().await.unwrap();
    for _ in 0..50 {
        join_all((0..100).map(|_| async { client.fast().await.unwrap() })).await;
    }
    let mut slow = TraceFilter::default();
    slow.min_ms = 100;
    for node in [&nodes[1], &nodes[2]] {
        let retained = node.traces(&slow);
        assert_eq!(retained.len(), 1, "{retained:#?}");
        assert_eq!(retained[0].method, "slow");
        assert!((150_000..200_000).contains(&retained[0].duration_us), "{retained:#?}");
    }
    let all = spans(&nodes, &nodes[1].traces(&slow)[0].trace);
    assert_eq!(tree(&all).len(), 5);
    let mut everything = TraceFilter::default();
    everything.max = u32::MAX;
    assert_eq!(nodes[1].traces(&everything).len(), 1024, "the limit of one response");
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn whole_traces_are_retained_at_the_configured_rate() {
    let mesh = TestMesh::new();
    let nodes = three_nodes(&mesh, [10, 10, 10]).await;
    let client = nodes[2].client::<FrontClient>();
    sleep(secs(1)).await;
    for _ in 0..3000 {
        client.fast().await.unwrap();
        sleep(millis(1)).await;
    }
    let retained = nodes[2].traces(&TraceFilter::default());
    // The node retains an initial burst of 10 traces, and 10 more for each of the roughly three seconds that
    // the calls took.
    assert!((38..=42).contains(&retained.len()), "{}", retained.len());
    assert_eq!(nodes[1].traces(&TraceFilter::default()).len(), retained.len());
    for call in &retained {
        assert_eq!(tree(&spans(&nodes, &call.trace)).len(), 5);
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_retains_no_traces_still_propagates_them() {
    expect_panics();
    let mesh = TestMesh::new();
    let nodes = three_nodes(&mesh, [50, 0, 50]).await;
    let client = nodes[2].client::<FrontClient>();
    client.fast().await.unwrap();
    assert!(client.breaks().await.is_err());
    assert!(client.slow().timeout(Duration::ZERO).await.is_err());
    nodes[1].client::<FrontClient>().fast().await.unwrap();
    assert!(nodes[1].client::<BackClient>().panics().await.is_err());
    sleep(millis(10)).await;
    assert_eq!(nodes[1].traces(&TraceFilter::default()), []);
    let [from_front, call] = &nodes[0].traces(&TraceFilter::default())[..] else { panic!("two calls") };
    assert_eq!(spans(&nodes, &from_front.trace).len(), 1, "traces that start at `front` are not recorded");
    let expected = [
        "caller: client tests.Front/breaks service_error",
        "  caller: client tests.Front/breaks service_error",
        "    node-0: server tests.Back/panics panicked",
        "      node-0: internal queue",
        "      node-0: internal handler panicked",
    ];
    assert_eq!(tree(&spans(&nodes, &call.trace)), expected);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn one_way_streaming_and_local_calls_are_retained() {
    let mesh = TestMesh::new();
    let nodes = three_nodes(&mesh, [50; 3]).await;
    let client = nodes[2].client::<FrontClient>();
    client.tell().await.unwrap();
    client.tell().try_send().unwrap();
    client.download().await.unwrap().collect().await.unwrap();
    let local_client = nodes[1].client::<FrontClient>();
    local_client.fast().await.unwrap();
    nodes[2].call_json("tests.Front", "fast", &serde_json::json!({}), secs(1)).await.unwrap();
    sleep(millis(10)).await;
    let summaries = |node: &Node| {
        let calls = node.traces(&TraceFilter::default()).into_iter();
        calls.map(|call| format!("{} {} {}", call.kind, call.method, call.status)).collect::<Vec<_>>()
    };
    assert_eq!(
        summaries(&nodes[2]),
        ["client fast ok", "client download ok", "producer tell ok", "producer tell ok"]
    );
    assert_eq!(
        summaries(&nodes[1]),
        ["server fast ok", "client fast ok", "server download ok", "consumer tell ok", "consumer tell ok"]
    );
    for call in nodes[2].traces(&TraceFilter::default()) {
        let count = if call.method == "tell" { 4 } else { 5 };
        assert_eq!(tree(&spans(&nodes, &call.trace)).len(), count, "{call:?}");
    }
    let local_call = &nodes[1].traces(&TraceFilter::default())[1];
    let local_spans = spans(&nodes, &local_call.trace);
    assert_eq!(tree(&local_spans).len(), 5);
    assert!(local_spans.iter().any(|span| span.attributes.get("qmesh.path") == Some(&"here".into())));
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_failed_call_that_was_not_sampled_leaves_one_span() {
    let mesh = TestMesh::new();
    let nodes = three_nodes(&mesh, [1, 1, 1]).await;
    let client = nodes[2].client::<FrontClient>();
    client.fast().await.unwrap();
    let failure = client.slow().timeout(millis(60)).await.unwrap_err();
    assert_eq!(failure.reason(), Reason::DeadlineExceeded);
    let failed = nodes[2].traces(&with_outcome("failed"));
    assert_eq!(failed.len(), 1, "{failed:#?}");
    let call = &failed[0];
    assert_eq!((&*call.status, call.outcome.as_deref()), ("deadline_exceeded", Some("unknown")));
    assert_eq!((&*call.detail, &*call.node), (failure.detail(), "caller"));
    assert!((60_000..=70_000).contains(&call.duration_us), "{call:?}");
    let retained = nodes[2].trace(&call.trace);
    assert_eq!(retained.len(), 1);
    // `qmesh.alone` marks the only retained span of a trace that was not sampled.
    assert_eq!(retained[0].attributes["qmesh.alone"], true);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_refused_call_is_retained_by_the_serving_node() {
    let mesh = TestMesh::new();
    let front = FrontServer::new(|| Service).authorize(|_, _, _| qmesh::server::Decision::Deny);
    let nodes = [
        with_trace_rate(mesh.node("node-0"), 50).serve(front).start().await.unwrap(),
        with_trace_rate(mesh.node("caller"), 0).start().await.unwrap(),
    ];
    watch::converged(&nodes, secs(10)).await;
    assert_eq!(nodes[1].client::<FrontClient>().fast().await.unwrap_err().reason(), Reason::Refused);
    let refused = nodes[0].traces(&with_outcome("refused"));
    assert_eq!(refused.len(), 1, "{refused:#?}");
    assert_eq!((&*refused[0].kind, refused[0].peer.as_deref()), ("server", Some("caller")));
    TestMesh::shut_down(nodes).await;
}
