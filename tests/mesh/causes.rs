//! Failed and slow calls are retained with their causes, at any rate of calls.

use std::time::Duration;

use futures_util::{FutureExt as _, future::join_all};
use qmesh::{
    Code, Config, Context, Node, NodeRef, Rules, ServiceClient as _, Status,
    diagnostics::{SpanInfo, TraceFilter, TraceInfo, TraceRow, Waterfall},
    prelude::{Describe, Deserialize, Serialize},
    server::Decision,
    testing::MemoryStore,
};
use qmesh_tests::{
    EXPECTED_PANIC, TestMesh, expect_panics, millis, secs,
    stranger::{self, Stranger},
    watch,
};
use serde_json::json;
use tokio::time::sleep;

#[qmesh::service(name = "tests.Till")]
trait Till {
    /// Calls `tests.Ledger`, and then takes this long.
    async fn sell(&self, cx: &Context, pause_ms: u64) -> Result<(), Status>;
}

#[qmesh::service(name = "tests.Ledger")]
trait Ledger {
    async fn book(&mut self, cx: &Context, what: String) -> Result<(), Status>;
}

#[derive(Serialize, Deserialize, Describe)]
struct Shop;

impl Till for Shop {
    async fn sell(&self, cx: &Context, pause_ms: u64) -> Result<(), Status> {
        cx.client::<LedgerClient>().by_key("ada").book(String::new()).await.map_err(Status::from_call)?;
        if pause_ms > 0 {
            sleep(millis(pause_ms)).await;
        }
        Ok(())
    }
}

impl Ledger for Shop {
    async fn book(&mut self, cx: &Context, what: String) -> Result<(), Status> {
        match what.as_str() {
            "" => {}
            "slow" => sleep(millis(150)).await,
            "block" => std::thread::sleep(millis(120)),
            "panic" => panic!("{EXPECTED_PANIC}"),
            "declared" => {
                cx.trace_attribute("shop.register", 7);
                cx.trace_error("503", "the register is closed");
            }
            error => return Err(Status::new(Code::DataLoss, error)),
        }
        Ok(())
    }
}

/// Starts `node-0` with the ledger, `till` and `caller`.
async fn start(mesh: &TestMesh, configure: impl Fn(&mut Config)) -> [Node; 3] {
    let mut config = Config::default();
    configure(&mut config);
    let node = |name| mesh.node(name).config(config.clone());
    let nodes = [
        node("node-0").serve(LedgerServer::per_key(|_| Shop)).start().await.unwrap(),
        node("till").serve(TillServer::new(|| Shop)).start().await.unwrap(),
        node("caller").start().await.unwrap(),
    ];
    watch::converged(&nodes, secs(10)).await;
    nodes
}

fn search(nodes: &[Node], set: impl FnOnce(&mut TraceFilter)) -> Vec<TraceInfo> {
    let mut filter = TraceFilter::default();
    set(&mut filter);
    let rows = TraceRow::merge(nodes.iter().flat_map(|node| node.traces(&filter)));
    rows.into_iter().map(|row| row.call).collect()
}

fn failed(nodes: &[Node]) -> Vec<TraceInfo> {
    search(nodes, |filter| filter.outcome = Some("failed".to_owned()))
}

fn waterfall(nodes: &[Node], trace: &str) -> Waterfall {
    Waterfall::new(&nodes.iter().flat_map(|node| node.trace(trace)).collect::<Vec<SpanInfo>>())
}

#[tokio::test(start_paused = true)]
async fn a_failure_names_its_cause_whether_or_not_its_call_was_sampled() {
    expect_panics();
    for is_sampled in [true, false] {
        let nodes = start(&TestMesh::new(), |_| {}).await;
        let ledger = nodes[2].client::<LedgerClient>();
        for (key, what, code, text) in [
            ("ada", "the checksum is wrong", Some("DATA_LOSS"), "the checksum is wrong"),
            ("bob", "declared", Some("503"), "the register is closed"),
            ("cy", "panic", None, EXPECTED_PANIC),
        ] {
            if !is_sampled {
                use_up_the_rate_of_traces(&nodes[2]);
            }
            let _any_result = ledger.by_key(key).book(what.to_owned()).await;
            sleep(millis(10)).await;
            let found = search(&nodes[..1], |filter| filter.text = Some(text.to_uppercase()));
            let [call] = &found[..] else { panic!("{what}: {found:#?}") };
            assert_eq!((call.code.as_deref(), call.key.as_deref()), (code, Some(key)));
            assert!(!call.is_ok() && call.detail.contains(text), "{call:?}");
            let Waterfall { rows, incomplete, .. } = waterfall(&nodes, &call.trace);
            assert_eq!(incomplete.is_empty(), is_sampled, "{incomplete:?}");
            let has_attribute = rows.iter().any(|row| row.span.attributes.contains_key("shop.register"));
            assert_eq!(has_attribute, what == "declared");
        }
        TestMesh::shut_down(nodes).await;
    }
}

/// Starts calls and drops them, which takes no virtual time.
fn use_up_the_rate_of_traces(node: &Node) {
    let client = node.client::<TillClient>();
    for _ in 0..2 * Config::default().kept_traces_per_second {
        drop(async { client.sell(0).await }.now_or_never());
    }
}

/// The names of the spans of each slow call with this key.
fn slow_calls(nodes: &[Node], key: &str) -> Vec<Vec<String>> {
    let slow = search(nodes, |filter| (filter.min_ms, filter.key) = (100, Some(key.to_owned())));
    let names =
        |call: &TraceInfo| waterfall(nodes, &call.trace).rows.into_iter().map(|row| row.span.name).collect();
    slow.iter().map(names).collect()
}

#[tokio::test(start_paused = true)]
async fn an_unsampled_call_that_is_slow_in_its_queue_or_its_commit_is_found() {
    let (mesh, store) = (TestMesh::new(), MemoryStore::new());
    let nodes = start(&mesh, |_| {}).await;
    let ledger = nodes[2].client::<LedgerClient>().by_key("ada");
    ledger.book(String::new()).await.unwrap();
    use_up_the_rate_of_traces(&nodes[2]);
    let before = slow_calls(&nodes[..1], "ada").len();
    let (first, second) = tokio::join!(biased; ledger.book("slow".to_owned()), ledger.book(String::new()));
    first.and(second).unwrap();
    let slow = slow_calls(&nodes[..1], "ada");
    assert_eq!(slow.len(), before + 2, "{slow:?}");
    assert!(slow.iter().any(|spans| spans == &["tests.Ledger/book", "queue"]), "{slow:?}");
    TestMesh::shut_down(nodes).await;

    let mesh = TestMesh::new();
    let durable = LedgerServer::per_key(|_| Shop).durable(store.clone());
    let nodes = [mesh.node("node-0").serve(durable).start().await.unwrap()];
    let ledger = nodes[0].client::<LedgerClient>();
    for (key, what) in [("bob", ""), ("cy", "slow")] {
        store.set_latency(Duration::ZERO);
        ledger.by_key(key).book(String::new()).await.unwrap();
        let before = slow_calls(&nodes, key).len();
        store.set_latency(millis(150));
        use_up_the_rate_of_traces(&nodes[0]);
        ledger.by_key(key).book(what.to_owned()).await.unwrap();
        let slow = slow_calls(&nodes, key);
        assert_eq!(slow.len(), before + 1, "{slow:?}");
        assert!(slow.iter().any(|spans| spans == &["tests.Ledger/book", "commit"]), "{slow:?}");
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test]
async fn an_unsampled_call_that_blocks_its_thread_is_found() {
    let (mesh, mut config) = (TestMesh::new(), Config::default());
    // On the real clock, the default rate would allow the next trace within 20 ms.
    config.kept_traces_per_second = 1;
    let node =
        mesh.node("node-0").config(config).serve(LedgerServer::per_key(|_| Shop)).start().await.unwrap();
    let ledger = node.client::<LedgerClient>().by_key("ada");
    ledger.book(String::new()).await.unwrap();
    use_up_the_rate_of_traces(&node);
    let before = slow_calls(std::slice::from_ref(&node), "ada").len();
    ledger.book("block".to_owned()).await.unwrap();
    assert_eq!(slow_calls(std::slice::from_ref(&node), "ada").len(), before + 1);
    node.shutdown().await;
}

/// Makes `calls` calls, 100 at a time, of which ten fail and ten are slow.
async fn rare_errors_and_slow_calls_are_all_found(calls: u64) {
    let nodes = start(&TestMesh::new(), |_| {}).await;
    let ledger = nodes[2].client::<LedgerClient>();
    let book = async |number: u64| {
        let what = match number % (calls / 10) {
            777 => format!("the checksum of {number} is wrong"),
            778 => "slow".to_owned(),
            _ if number.is_multiple_of(2) => format!("the order {number} is unknown"),
            _ => String::new(),
        };
        let _any_result = ledger.by_key(&format!("key-{}", number % 100)).book(what).await;
    };
    for first in (0..calls).step_by(100) {
        join_all((first..first + 100).map(&book)).await;
    }
    sleep(secs(1)).await;
    assert_eq!(search(&nodes, |filter| filter.text = Some("checksum".to_owned())).len(), 10);
    // The first calls are slow too, since they wait for their entities.
    let slow = search(&nodes, |filter| (filter.min_ms, filter.max_ms) = (150, Some(155)));
    assert_eq!(slow.iter().filter(|call| call.key.as_deref() == Some("key-78")).count(), 10);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn ten_rare_errors_are_found_beside_a_frequent_one() {
    rare_errors_and_slow_calls_are_all_found(10_000).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn slow_ten_errors_among_a_hundred_thousand_calls_are_found() {
    rare_errors_and_slow_calls_are_all_found(100_000).await;
}

#[tokio::test(start_paused = true)]
async fn the_fast_part_of_a_slow_trace_is_kept_and_its_loss_is_reported() {
    let nodes = start(&TestMesh::new(), |config| config.kept_traces_per_second = 100_000).await;
    nodes[2].client::<TillClient>().sell(200).await.unwrap();
    sleep(secs(1)).await;
    let ledger = nodes[0].client::<LedgerClient>().by_key("bob");
    for _ in 0..5000 {
        ledger.book(String::new()).await.unwrap();
    }
    let slow = &search(&nodes, |filter| filter.min_ms = 100)[0];
    let whole = waterfall(&nodes, &slow.trace);
    assert_eq!((whole.rows.len(), &whole.incomplete[..]), (10, &[][..]));
    for (rest, missing) in
        [(&nodes[1..], "the part of node-0"), (&nodes[..2], "the part of the caller caller")]
    {
        let notices = waterfall(rest, &slow.trace).incomplete;
        assert!(notices.len() == 1 && notices[0].starts_with(missing), "{notices:?}");
    }
    assert_eq!(search(&nodes, |filter| filter.key = Some("ada".to_owned())).len(), 1);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn causes_can_be_switched_off() {
    let nodes = start(&TestMesh::new(), |config| config.trace_causes = Some(false)).await;
    nodes[2].client::<LedgerClient>().by_key("secret").book("secret".to_owned()).await.unwrap_err();
    let call = &failed(&nodes)[0];
    assert_eq!(call.code.as_deref(), Some("DATA_LOSS"));
    assert!(!format!("{call:?} {:?}", waterfall(&nodes, &call.trace)).contains("secret"));
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_service_that_restricts_its_callers_withholds_causes_from_members_by_default() {
    for trace_causes in [None, Some(true)] {
        let (mesh, mut config) = (TestMesh::new(), Config::default());
        config.trace_causes = trace_causes;
        let ledger = LedgerServer::per_key(|_| Shop).authorize(|_, _, _| Decision::Allow);
        let node = mesh.node("node-0").config(config).serve(ledger).start().await.unwrap();
        node.client::<LedgerClient>().by_key("secret").book("secret".to_owned()).await.unwrap_err();
        let client = Stranger::cli_client_in_memory(&mesh.network, &mesh.identity, "node-0").unwrap();
        let (_session, mut control) = client.introduce("tests").await.unwrap();
        let trace = &failed(std::slice::from_ref(&node))[0].trace;
        for query in [
            json!({ "traces": { "max": 9 } }),
            json!({ "traces": { "max": 9, "text": "secret" } }),
            json!({ "trace": { "trace": trace } }),
        ] {
            let answer = stranger::query(&mut control, &query).await.unwrap().to_string();
            assert_eq!(answer.contains("secret"), trace_causes.is_some(), "{answer}");
            let is_search = query["traces"]["text"].is_string();
            assert_eq!(answer.contains(trace), trace_causes.is_some() || !is_search, "{answer}");
        }
        node.shutdown().await;
    }
}

/// Whether a member's query finds the text in the traces of `node-0`.
async fn member_reads(mesh: &TestMesh, text: &str) -> bool {
    let client = Stranger::cli_client_in_memory(&mesh.network, &mesh.identity, "node-0").unwrap();
    let (_session, mut control) = client.introduce("tests").await.unwrap();
    let answer = stranger::query(&mut control, &json!({ "traces": { "max": 99 } })).await.unwrap();
    assert!(answer["traces"].is_array(), "{answer}");
    answer.to_string().contains(text)
}

#[tokio::test(start_paused = true)]
async fn the_causes_of_an_ended_service_are_shown_until_a_rule_applies() {
    let mesh = TestMesh::new();
    let nodes = [mesh.node("node-0").start().await.unwrap(), mesh.node("node-1").start().await.unwrap()];
    watch::converged(&nodes, secs(10)).await;
    let open = |name: &'static str| LedgerServer::per_key(|_| Shop).named(name);
    let restricted = |name| open(name).authorize(|_, _, _| Decision::Allow);
    let fail = async |service: &str, text: &str| {
        let ledger = nodes[0].client_named::<LedgerClient>(service);
        ledger.by_key(text).book(text.to_owned()).await.unwrap_err();
    };
    for (server, service, text) in [
        (open("tests.Shop"), "tests.Shop", "pears"),
        (open("tests.Stall"), "tests.Stall", "plums"),
        (restricted("tests.Vault"), "tests.Vault", "gold"),
        (open("tests.Vault"), "tests.Vault", "silver"),
    ] {
        let served = NodeRef::from(&nodes[0]).serve(server).await.unwrap();
        fail(service, text).await;
        assert!(!member_reads(&mesh, "gold").await);
        served.stop().await;
    }
    assert!(member_reads(&mesh, "pears").await && member_reads(&mesh, "plums").await);
    assert!(!member_reads(&mesh, "gold").await);

    let _moved = NodeRef::from(&nodes[1]).serve(restricted("tests.Shop")).await.unwrap();
    sleep(secs(5)).await;
    fail("tests.Shop", "truffles").await;
    assert!(!member_reads(&mesh, "truffles").await, "the key of a call to another node");
    NodeRef::from(&nodes[0]).serve(restricted("tests.Stall")).await.unwrap().stop().await;
    assert!(member_reads(&mesh, "pears").await && !member_reads(&mesh, "plums").await);
    nodes[0].authorize_by(Rules::new().allow(["*"], ["*"]).unwrap());
    assert!(!member_reads(&mesh, "pears").await);
    TestMesh::shut_down(nodes).await;
}
