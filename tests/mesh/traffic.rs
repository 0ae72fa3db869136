//! The traffic that a node reports while it is being queried: callers, rates, queues and bytes.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{StreamExt as _, future::join_all};
use qmesh::{
    Config, Context, Failure, Node, Outcome, Reason, Receiver,
    diagnostics::{Flow, Latency, TapRequest, Traffic, deadlocks},
    prelude::CallError,
};
use qmesh_tests::{TestMesh, millis, secs, spawn, watch};
use tokio::time::sleep;

#[qmesh::service(name = "tests.Back")]
pub(crate) trait Back {
    async fn ask(&self, number: u64) -> u64;
    async fn wait(&self, millis: u64);
    async fn fail(&mut self) -> Result<(), String>;
    #[oneway]
    async fn tell(&mut self);
    async fn download(&self) -> Receiver<u64>;
    async fn sum(&self, numbers: Receiver<u64>) -> u64;
    /// Calls `tests.Front`. Blocks all other calls.
    async fn back(&mut self, cx: &Context) -> Result<u64, Failure>;
}

#[qmesh::service(name = "tests.Front")]
pub(crate) trait Front {
    async fn ask(&self) -> u64;
    /// Calls `tests.Back`.
    async fn relay(&self, cx: &Context, number: u64) -> Result<u64, Failure>;
    /// Calls `tests.Back`, which calls `tests.Front`. Blocks all other calls.
    async fn forth(&mut self, cx: &Context) -> Result<u64, Failure>;
    /// Calls `wait` of `tests.Back`, which sleeps for `millis` milliseconds.
    async fn relay_wait(&mut self, cx: &Context, millis: u64) -> Result<(), Failure>;
}

struct Service;

impl Back for Service {
    async fn ask(&self, number: u64) -> u64 {
        number
    }

    async fn wait(&self, millis: u64) {
        sleep(Duration::from_millis(millis)).await;
    }

    async fn fail(&mut self) -> Result<(), String> {
        Err("no".to_owned())
    }

    async fn tell(&mut self) {}

    async fn download(&self) -> Receiver<u64> {
        Receiver::of([1, 2])
    }

    async fn sum(&self, numbers: Receiver<u64>) -> u64 {
        numbers.collect().await.map_or(0, |numbers| numbers.iter().sum())
    }

    async fn back(&mut self, cx: &Context) -> Result<u64, Failure> {
        cx.client::<FrontClient>().ask().await
    }
}

impl Front for Service {
    async fn ask(&self) -> u64 {
        7
    }

    async fn relay(&self, cx: &Context, number: u64) -> Result<u64, Failure> {
        cx.client::<BackClient>().ask(number).await
    }

    async fn forth(&mut self, cx: &Context) -> Result<u64, Failure> {
        cx.client::<BackClient>().back().await.map_err(|error| match error {
            CallError::Service(failure) | CallError::Failed(failure) => failure,
        })
    }

    async fn relay_wait(&mut self, cx: &Context, millis: u64) -> Result<(), Failure> {
        cx.client::<BackClient>().wait(millis).await
    }
}

/// Returns the nodes `caller`, `front` with `tests.Front`, and `node-0` with `tests.Back`.
async fn three_nodes(mesh: &TestMesh) -> [Node; 3] {
    let mut config = Config::default();
    config.tap_payloads = true;
    let back = mesh.node("node-0").serve(BackServer::new(|| Service)).start().await.unwrap();
    let front = mesh.node("front").serve(FrontServer::new(|| Service)).config(config).start().await.unwrap();
    let caller = mesh.node("caller").start().await.unwrap();
    let nodes = [caller, front, back];
    watch::converged(&nodes, secs(10)).await;
    nodes
}

/// For each method: the number of finished calls, their failures, and the number in flight. The key has the
/// form `calling service>called service/method@node`.
fn counts_by_method(flows: &[Flow]) -> BTreeMap<String, (u64, BTreeMap<String, u64>, u64)> {
    let counts_by_method = flows.iter().map(|flow| {
        let Flow { from, node, service, method, calls, failed, in_flight, .. } = flow.clone();
        (format!("{from}>{service}/{method}@{node}"), (calls, failed, in_flight))
    });
    counts_by_method.collect()
}

fn failed(status: &str, count: u64) -> BTreeMap<String, u64> {
    BTreeMap::from([(status.to_owned(), count)])
}

#[tokio::test(start_paused = true)]
async fn calls_of_every_shape_are_counted_on_both_sides() {
    let mesh = TestMesh::new();
    let nodes = three_nodes(&mesh).await;
    let [caller, _, back] = &nodes;
    let client = caller.client::<BackClient>();
    client.ask(1).await.unwrap();
    // `flows` lists the outgoing calls of a node, and `served` lists its incoming calls.
    assert_eq!(caller.traffic().flows, [], "the first query starts the measurement");
    assert_eq!(back.traffic().served, []);

    for number in 0..30 {
        client.ask(number).await.unwrap();
    }
    for _ in 0..5 {
        client.fail().await.unwrap_err();
    }
    for _ in 0..10 {
        client.tell().await.unwrap();
    }
    client.tell().try_send().unwrap();
    assert_eq!(client.download().await.unwrap().count().await, 2);
    assert_eq!(client.sum(Receiver::of([1, 2])).await.unwrap(), 3);
    client.wait(1000).timeout(millis(100)).await.unwrap_err();
    for number in 0..4 {
        let arguments = serde_json::json!({"number": number});
        caller.call_json("tests.Back", "ask", &arguments, secs(1)).await.unwrap();
    }
    sleep(secs(2)).await;
    let expected = |node: &str, late: &str| {
        let key = |method: &str| format!(">tests.Back/{method}@{node}");
        BTreeMap::from([
            (key("ask"), (34, BTreeMap::new(), 0)),
            (key("fail"), (5, failed("service_error", 5), 0)),
            (key("tell"), (11, BTreeMap::new(), 0)),
            (key("download"), (1, BTreeMap::new(), 0)),
            (key("sum"), (1, BTreeMap::new(), 0)),
            (key("wait"), (1, failed(late, 1), 0)),
        ])
    };
    assert_eq!(counts_by_method(&caller.traffic().flows), expected("node-0", "deadline_exceeded"));
    // The service saw that the caller had abandoned the call.
    assert_eq!(counts_by_method(&back.traffic().served), expected("caller", "cancelled"));
    shut_down(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn latencies_and_calls_in_flight_match_the_load() {
    let mesh = TestMesh::new();
    let nodes = three_nodes(&mesh).await;
    let [caller, _, back] = &nodes;
    let client = caller.client::<BackClient>();
    client.ask(1).await.unwrap();
    let before = (caller.traffic(), back.traffic());
    let waits = (1..=100_u64).map(|wait| client.wait(wait));
    let running_calls = spawn(join_all(waits.map(|call| async move { call.await.unwrap() })));
    sleep(millis(50)).await;
    let midway = caller.traffic().flows[0].clone();
    assert!((40..=60).contains(&midway.in_flight) && midway.calls + midway.in_flight == 100, "{midway:?}");
    running_calls.await.unwrap();

    let after = (caller.traffic(), back.traffic());
    let elapsed_us = |one: &Traffic, other: &Traffic| {
        assert_eq!(one.since_us, other.since_us);
        other.clock_us - one.clock_us
    };
    assert!((100_000..150_000).contains(&elapsed_us(&before.0, &after.0)));
    for flow in [&after.0.flows[0], &after.1.served[0]] {
        assert_eq!((flow.calls, flow.in_flight), (100, 0));
        let p50 = Latency::quantile_us(&flow.latency, 0.5).unwrap();
        let p99 = Latency::quantile_us(&flow.latency, 0.99).unwrap();
        assert!((50_000..60_000).contains(&p50) && (99_000..120_000).contains(&p99), "{p50} {p99}");
        let since = flow.since(Some(&midway));
        assert_eq!(since.calls, 100 - midway.calls);
    }
    shut_down(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_nested_call_is_attributed_to_the_calling_service() {
    let mesh = TestMesh::new();
    let nodes = three_nodes(&mesh).await;
    let [caller, front, back] = &nodes;
    for node in &nodes {
        drop(node.traffic());
    }
    for number in 0..3 {
        assert_eq!(caller.client::<FrontClient>().relay(number).await.unwrap(), number);
    }
    back.client::<BackClient>().ask(1).await.unwrap();
    let ok = |calls: u64| (calls, BTreeMap::new(), 0);
    let edges = |node: &Node| counts_by_method(&node.traffic().flows);
    assert_eq!(edges(caller), BTreeMap::from([(">tests.Front/relay@front".to_owned(), ok(3))]));
    assert_eq!(edges(front), BTreeMap::from([("tests.Front>tests.Back/ask@node-0".to_owned(), ok(3))]));
    assert_eq!(
        edges(back),
        BTreeMap::from([(">tests.Back/ask@node-0".to_owned(), ok(1))]),
        "local calls are counted too"
    );
    let served = BTreeMap::from([
        (">tests.Back/ask@front".to_owned(), ok(3)),
        (">tests.Back/ask@node-0".to_owned(), ok(1)),
    ]);
    assert_eq!(counts_by_method(&back.traffic().served), served);
    shut_down(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn traffic_is_measured_only_while_it_is_queried() {
    let mesh = TestMesh::new();
    let nodes = three_nodes(&mesh).await;
    let [caller, ..] = &nodes;
    let client = caller.client::<BackClient>();
    client.ask(1).await.unwrap();
    let first = caller.traffic();
    assert_eq!((first.flows.len(), first.waiting.len()), (0, 0));
    client.ask(1).await.unwrap();
    sleep(secs(9)).await;
    assert_eq!(caller.traffic().flows[0].calls, 1, "the node still measures after nine seconds");
    client.ask(1).await.unwrap();
    sleep(secs(11)).await;
    client.ask(1).await.unwrap();
    let second = caller.traffic();
    assert_eq!(second.flows, [], "the measurement restarts after eleven seconds");
    assert!(second.since_us > first.since_us && second.clock_us >= second.since_us);
    shut_down(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_call_without_an_endpoint_has_no_node() {
    let mesh = TestMesh::new();
    let nodes = three_nodes(&mesh).await;
    let [_, _, back] = &nodes;
    back.shutdown().await;
    drop(nodes[0].traffic());
    nodes[0].client::<BackClient>().ask(1).timeout(millis(100)).await.unwrap_err();
    assert_eq!(
        counts_by_method(&nodes[0].traffic().flows),
        BTreeMap::from([(">tests.Back/ask@".to_owned(), (1, failed("no_endpoint", 1), 0))])
    );
    shut_down(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn services_and_sessions_report_their_activity() {
    let mesh = TestMesh::new();
    let nodes = three_nodes(&mesh).await;
    let [caller, front, _] = &nodes;
    let client = caller.client::<FrontClient>();
    client.ask().await.unwrap();
    drop(front.traffic());
    let waits = spawn(client.relay_wait(3000));
    sleep(millis(10)).await;
    let behind = spawn(client.ask());
    sleep(secs(2)).await;
    let Traffic { services, waiting, sessions, .. } = front.traffic();
    let load = &services[0];
    assert_eq!((load.service.as_str(), load.ready, load.depth), ("tests.Front", true, 2));
    // `held_up` would name a `&mut self` method that is waiting for `&self` methods to finish.
    assert_eq!((load.running.as_deref(), load.held_up.as_deref()), (Some("relay_wait"), None));
    assert!((1990..=2020).contains(&load.running_ms) && load.oldest_ms >= 1990, "{load:?}");
    let [wait] = waiting.as_slice() else { panic!("{waiting:?}") };
    assert_eq!(
        (wait.from.as_str(), wait.handler.as_str(), wait.exclusive),
        ("tests.Front", "relay_wait", true)
    );
    assert_eq!((wait.service.as_str(), wait.method.as_str()), ("tests.Back", "wait"));
    assert_eq!(wait.node, "node-0");
    assert!((1990..=2020).contains(&wait.for_ms));
    assert_eq!(deadlocks([&front.traffic(), &nodes[2].traffic()]), [], "a slow call is not a deadlock");

    assert_eq!(sessions.iter().map(|session| session.peer.as_str()).collect::<Vec<_>>().len(), 2);
    let session = sessions.iter().find(|session| session.peer == "caller").unwrap();
    assert_eq!((session.path.as_str(), session.channels), ("memory", 1));
    waits.await.unwrap().unwrap();
    behind.await.unwrap().unwrap();
    let idle = front.traffic();
    assert_eq!((idle.services[0].running.as_deref(), idle.services[0].depth), (None, 0));
    assert_eq!(idle.waiting, []);
    shut_down(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn two_services_that_wait_for_each_other_are_found() {
    let mesh = TestMesh::new();
    let nodes = three_nodes(&mesh).await;
    let [caller, front, back] = &nodes;
    let snapshots = || [caller.traffic(), front.traffic(), back.traffic()];
    assert_eq!(deadlocks(&snapshots()), []);
    let stuck = spawn(caller.client::<FrontClient>().forth().timeout(secs(4)));
    sleep(millis(500)).await;
    assert_eq!(deadlocks(&snapshots()), [], "the calls have not waited long enough");
    sleep(secs(1)).await;
    let found = deadlocks(&snapshots());
    let [deadlock] = found.as_slice() else { panic!("{found:?}") };
    // The field `circle` is the cycle of handlers that wait for each other.
    let circle = deadlock.circle.iter().map(|(node, wait)| {
        format!(
            "{}/{}@{node} waits for {}/{}@{}",
            wait.from, wait.handler, wait.service, wait.method, wait.node
        )
    });
    let circle: Vec<_> = circle.collect();
    assert!(
        circle.contains(&"tests.Front/forth@front waits for tests.Back/back@node-0".to_owned()),
        "{circle:?}"
    );
    assert!(
        circle.contains(&"tests.Back/back@node-0 waits for tests.Front/ask@front".to_owned()),
        "{circle:?}"
    );
    assert_eq!(circle.len(), 2);
    stuck.await.unwrap().unwrap_err();
    sleep(secs(1)).await;
    assert_eq!(deadlocks(&snapshots()), [], "the calls have timed out");
    shut_down(&nodes).await;
}

/// A request for the tap of `tests.Back`. A tap lists the individual calls that a node has finished.
fn tap_request(after: u64, max: u32, payload: bool, wait: Duration) -> TapRequest {
    TapRequest { service: "tests.Back".to_owned(), after, max, payload, wait }
}

#[tokio::test(start_paused = true)]
async fn a_tap_reports_finished_calls() {
    let mesh = TestMesh::new();
    let nodes = three_nodes(&mesh).await;
    let [caller, front, _] = &nodes;
    let refused = caller.tap_with(tap_request(0, 10, true, Duration::ZERO)).await.unwrap_err();
    assert_eq!((refused.reason(), refused.outcome()), (Reason::Refused, Outcome::NotExecuted));
    assert!(refused.detail().contains("tap_payloads"), "{refused}");

    for node in [caller, front] {
        assert_eq!(node.tap_with(tap_request(0, 10, false, Duration::ZERO)).await.unwrap().calls, []);
    }
    front.tap_with(tap_request(0, 10, true, Duration::ZERO)).await.unwrap();
    let waiter = spawn({
        let front = front.clone();
        async move { front.tap_with(tap_request(0, 10, true, secs(5))).await.unwrap() }
    });
    caller.client::<FrontClient>().relay(4).await.unwrap();
    let tap = waiter.await.unwrap();
    let [call] = tap.calls.as_slice() else { panic!("{tap:?}") };
    assert_eq!((call.service.as_str(), call.method.as_str()), ("tests.Back", "ask"));
    assert_eq!(
        (call.caller.as_str(), call.from.as_str(), call.node.as_str()),
        ("front", "tests.Front", "node-0")
    );
    assert_eq!((call.status.as_str(), call.seq, tap.missed, tap.next), ("ok", 1, 0, 1));
    assert_eq!(call.payload, Some(serde_json::json!({"number": 4})));

    let client = caller.client::<BackClient>();
    client.fail().await.unwrap_err();
    client.tell().await.unwrap();
    client.sum(Receiver::of([1])).await.unwrap();
    client.wait(50).timeout(millis(20)).await.unwrap_err();
    let tap = caller.tap_with(tap_request(0, 10, false, Duration::ZERO)).await.unwrap();
    let calls: Vec<_> = tap.calls.iter().map(|call| (call.method.as_str(), call.status.as_str())).collect();
    let expected = [("fail", "service_error"), ("tell", "ok"), ("sum", "ok"), ("wait", "deadline_exceeded")];
    assert_eq!(calls, expected);
    assert!(tap.calls.iter().all(|call| call.payload.is_none() && call.caller == "caller"));
    assert!((20_000..30_000).contains(&tap.calls[3].duration_us) && !tap.calls[3].detail.is_empty());
    let rest = caller.tap_with(tap_request(tap.calls[1].seq, 1, false, Duration::ZERO)).await.unwrap();
    assert_eq!((rest.calls.len(), rest.calls[0].method.as_str(), rest.next), (1, "sum", 3));
    shut_down(&nodes).await;
}

async fn shut_down(nodes: &[Node]) {
    join_all(nodes.iter().map(Node::shutdown)).await;
}
