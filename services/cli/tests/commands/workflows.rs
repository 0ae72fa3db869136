//! Workflows in operation: `qmesh workflow`, `doctor`, traces, metrics and the gateway.

use std::time::Duration;

use qmesh::{Backoff, NodeBuilder, Rules, diagnostics::Export, prelude::*, testing::MemoryStore};
use qmesh_test_support::{
    process::STEP_TIMEOUT,
    wait::{eventually, within},
};
use qmesh_workflows::{Flow, RunStatus, Stop, Workflow, WorkflowError, testing::replay};
use serde_json::{Value, json};

use crate::{
    gateway::exchange,
    host::{Host, names},
    state::node,
};

const TRIP: Workflow<u32, String> = Workflow::new("tests.Trip");
const BOOKING: Workflow<(), u32> = Workflow::new("tests.Booking");
/// An id that trimming or a terminal could change.
const ODD_ID: &str = " a/ü \u{1b}[31m\u{9b},";

#[qmesh::service(name = "tests.Hotel")]
trait Hotel {
    async fn book(&mut self) -> u32;
}

impl Hotel for u32 {
    async fn book(&mut self) -> Self {
        *self += 1;
        *self
    }
}

async fn trip(flow: &mut Flow, steps: u32) -> Result<String, Stop> {
    flow.set_attribute("steps", steps);
    for number in 0..steps {
        flow.step("plan", |_| async move { Ok::<_, Stop>(number) }).await?;
    }
    let city: String = flow.signal("city").await?;
    if city.is_empty() {
        return Err("the city is missing".into());
    }
    flow.child("hotel", BOOKING, &()).await?;
    Ok(city)
}

async fn changed_trip(flow: &mut Flow, steps: u32) -> Result<String, Stop> {
    let hour = Duration::from_hours(1);
    let insure =
        flow.step("insure", |attempt| async move { (attempt.number > 1).then_some(()).ok_or("closed") });
    insure.backoff(Backoff::new(hour, hour)).await?;
    trip(flow, steps).await
}

async fn booking(flow: &mut Flow, (): ()) -> Result<u32, Stop> {
    let hotel = flow.client::<HotelClient>();
    Ok(flow.call("book", hotel.book()).await?)
}

fn agency(host: &Host, store: &MemoryStore) -> NodeBuilder {
    node(host, "agency")
        .serve(TRIP.server(trip).durable(store.clone()))
        .serve(BOOKING.server(booking).durable(store.clone()))
        .serve(HotelServer::new(|| 0_u32))
}

async fn reaches(node: &Node, id: &str, status: RunStatus) {
    let has_status = async || TRIP.run(node, id).status().await.is_ok_and(|run| run.status == status);
    eventually(STEP_TIMEOUT, &format!("{id:?} is {status}"), has_status).await;
}

async fn start_waiting(node: &Node, id: &str, steps: u32) {
    TRIP.start(node, id, &steps).await.unwrap();
    reaches(node, id, RunStatus::Waiting).await;
}

/// The arguments of `qmesh workflow` for a line in which `ODD` is that id.
fn words(line: &str) -> Vec<&str> {
    ["workflow"].into_iter().chain(line.split(' ').map(|it| if it == "ODD" { ODD_ID } else { it })).collect()
}

async fn expect(host: &Host, line: &str, code: i32, text: &str) -> String {
    let run = host.run(&words(line)).await;
    assert!(run.code == code && (run.stdout.contains(text) || run.stderr.contains(text)), "{line}: {run:?}");
    assert!(!run.stdout.contains(['\u{1b}', '\u{9b}']), "{line}: {run:?}");
    run.stdout
}

#[tokio::test]
async fn an_operator_lists_shows_exports_signals_and_cancels_runs() {
    let host = Host::new();
    let node = agency(&host, &MemoryStore::new()).start().await.unwrap();
    for (id, steps) in [(ODD_ID, 1), ("long", 120), ("short", 0)] {
        start_waiting(&node, id, steps).await;
    }
    let ids = async |line| names(&host.json(&words(line)).await, "id");
    assert_eq!(ids("list").await, [ODD_ID, "long", "short"]);
    assert_eq!(ids("list tests.Trip --status blocked,waiting --after ODD --limit 1").await, ["long"]);
    expect(&host, "list --limit 2", 0, "tests.Trip has more runs").await;
    expect(&host, "show tests.Trip ODD", 0, "█").await;
    assert_eq!(ids("list tests.Trip --attribute steps=120").await, ["long"]);
    assert_eq!(ids("list --version 1 --since 1h --status waiting --limit 2").await, [ODD_ID, "long"]);
    expect(&host, "list --until 1h", 0, "found no matching runs").await;
    expect(&host, "cancel tests.Trip --version 2", 0, "no run matches").await;
    expect(&host, "cancel tests.Trip --attribute steps=120 --dry-run", 0, "steps=120").await;

    for _ in 0..2 {
        expect(&host, "signal tests.Trip long tip -5 --idempotency-key once", 0, "sent").await;
    }
    let long = host.json(&words("show tests.Trip long")).await;
    assert_eq!(names(&long["signals_not_taken"], "value"), ["-5"]);
    let last = &long["timeline"][120];
    assert!(last["number"] == 120 && last["operation"] == "signal city" && last["took"].is_u64(), "{last}");

    let exported = expect(&host, "export tests.Trip --status waiting,blocked", 0, "").await;
    assert_eq!((exported.lines().count(), replay(TRIP.server(trip), &exported).await.unwrap()), (3, 3));
    let exported = expect(&host, "export tests.Trip ODD", 0, "").await;
    assert!(replay(TRIP.server(changed_trip), &exported).await.unwrap_err().to_string().contains("insure"));

    expect(&host, "signal tests.Trip ODD city \"Oslo\"", 0, "sent").await;
    assert_eq!(TRIP.run(&node, ODD_ID).result().await.unwrap(), "Oslo");
    assert_eq!(host.json(&words("show tests.Trip ODD")).await["output"], "Oslo");
    expect(&host, "cancel tests.Trip --attribute steps=120", 0, "\"long\"").await;
    assert!(matches!(TRIP.run(&node, "long").result().await, Err(WorkflowError::Cancelled)));
    expect(&host, "cancel tests.Trip short --force", 0, "terminated").await;
    expect(&host, "retry tests.Trip short", 4, "has already ended").await;
    assert_eq!(ids("list --status terminated").await, ["short"]);
    let untaken = host.json(&words("list --untaken-signals")).await;
    assert_eq!(names(&untaken, "id"), ["long"]);
    assert_eq!(untaken[0]["untaken_signals"], json!({ "tip": 1 }));
    assert_eq!(untaken[0]["attributes"], json!({ "steps": "120" }));

    expect(&host, "signal tests.Trip short city \"\" --start 2", 0, "sent").await;
    assert!(matches!(TRIP.run(&node, "short").result().await, Err(WorkflowError::Failed(_))));
    expect(&host, "resume tests.Trip short --from plan", 4, "2 operations are named").await;
    expect(&host, "resume tests.Trip --status failed --from plan", 1, "1 run cannot resume").await;
    expect(&host, "resume tests.Trip --attribute steps=2 --from city", 0, "resumed \"short\"").await;
}

#[tokio::test]
async fn mistakes_and_refusals_have_their_exit_codes() {
    let host = Host::new();
    let node = agency(&host, &MemoryStore::new()).start().await.unwrap();
    start_waiting(&node, "a", 0).await;
    for (line, code, text) in [
        ("show tests.Hotel a", 5, "known workflows: tests.Booking, tests.Trip"),
        ("show tests.Trip b", 4, "has no run \"b\""),
        ("export tests.Trip b", 4, "has no run \"b\""),
        ("cancel tests.Trip b", 4, "has no run \"b\""),
        ("cancel tests.Trip ", 2, "RUN_ID"),
        ("cancel tests.Trip --force", 2, "RUN_ID"),
        ("cancel tests.Trip a --dry-run", 2, "--dry-run"),
        ("cancel tests.Trip a --version 1", 2, "cannot be used with"),
        ("cancel tests.Trip --attribute steps=1 --attribute steps=0", 2, "two values"),
        ("resume tests.Trip a", 4, "not failed"),
        ("signal tests.Trip a city Oslo", 2, "not JSON"),
        ("signal tests.Trip a city 7", 4, "expected a string"),
        ("list --status asleep", 2, "waiting"),
        ("retry tests.Trip", 2, "RUN_ID"),
        ("retry tests.Trip --status failed", 2, "blocked, retrying"),
        ("retry tests.Trip --status blocked", 0, "no run is blocked"),
    ] {
        expect(&host, line, code, text).await;
    }
    let rules = Rules::new().allow(["node/*"], ["*"]).unwrap();
    node.authorize_by(rules.allow(["client/cli"], ["workflow.tests.Trip/*"]).unwrap());
    expect(&host, "show tests.Trip a", 0, "waiting").await;
    expect(&host, "export tests.Trip a", 0, "waiting").await;
    expect(&host, "cancel tests.Trip a", 6, "may not call tests.Trip/cancel").await;
    let action = host.run(&["inspect", "workflow.tests.Trip", "run", "a", "--run", "cancel", "--yes"]).await;
    assert!(action.code == 4 && action.stderr.contains("may not call tests.Trip/cancel"), "{action:?}");

    let rules = Rules::new().allow(["node/*"], ["*"]).unwrap();
    node.authorize_by(rules.allow(["client/cli"], ["workflow.tests.Trip/list"]).unwrap());
    expect(&host, "list tests.Trip --status waiting", 0, "signal `city`").await;
    expect(&host, "list tests.Trip --version 1", 6, "may not call workflow.tests.Trip/search").await;
}

#[tokio::test]
async fn state_find_pages_through_an_index() {
    let host = Host::new();
    let hotels =
        HotelServer::per_key(|_| 0_u32).durable(MemoryStore::new()).index("guests", |it| format!("{it} "));
    let node = node(&host, "hotels").serve(hotels).start().await.unwrap();
    for key in ["a", "b", "b", "c", "d"] {
        node.client::<HotelClient>().by_key(key).book().await.unwrap();
    }
    let find = ["state", "find", "tests.Hotel", "guests", "1 "];
    assert_eq!(host.json(&find).await, json!(["a", "c", "d"]));
    let page = host.run(&[&find[..], &["--after", "a", "--limit", "1"]].concat()).await;
    assert!(page.stdout == "c\n" && page.stderr.contains("there are more"), "{page:?}");
    let unknown = host.run(&["state", "find", "tests.Hotel", "stars", "5"]).await;
    assert!(unknown.code == 4 && unknown.stderr.contains("has no index"), "{unknown:?}");
}

#[tokio::test]
async fn a_blocked_run_is_reported_until_its_code_is_back() {
    let (host, store, export) = (Host::new(), MemoryStore::new(), Export::new([], "test", true).unwrap());
    let first = agency(&host, &store).start().await.unwrap();
    start_waiting(&first, "old", 1).await;
    first.shutdown().await;

    let changed = node(&host, "agency").serve(TRIP.server(changed_trip).durable(store.clone()));
    let changed = changed.telemetry(export.telemetry()).start().await.unwrap();
    reaches(&changed, "old", RunStatus::Blocked).await;
    let doctor = host.run(&["doctor", "-o", "json"]).await;
    assert!(
        doctor.code == 1 && doctor.stdout.contains("workflow_blocked") && doctor.stdout.contains("insure"),
        "{doctor:?}"
    );

    TRIP.start(&changed, "new", &1).await.unwrap();
    reaches(&changed, "new", RunStatus::Retrying).await;
    expect(&host, "retry tests.Trip --status blocked,retrying", 1, "\"old\" is still blocked").await;
    reaches(&changed, "new", RunStatus::Waiting).await;
    expect(&host, "skip tests.Trip old", 4, "nothing to skip").await;
    expect(&host, "cancel tests.Trip new", 0, "").await;
    for (name, label, value) in [
        ("runs_started_total", "tests.Trip", " 1"),
        ("runs_ended_total", "\"cancelled\"", " 1"),
        ("attempts_total", "\"failed\"", " 1"),
        ("attempts_total", "\"ok\"", " 2"),
        ("runs_blocked", "tests.Trip", " 1"),
    ] {
        let name = format!("qmesh_workflow_{name}{{");
        let is_wanted = |line: &str| line.starts_with(&name) && line.contains(label) && line.ends_with(value);
        within(STEP_TIMEOUT, &name, || export.metrics().unwrap().text().unwrap().lines().any(is_wanted))
            .await;
    }
    changed.shutdown().await;

    let restored = agency(&host, &store).start().await.unwrap();
    expect(&host, "retry tests.Trip old", 0, "retried").await;
    reaches(&restored, "old", RunStatus::Waiting).await;
    assert!(!host.run(&["doctor", "-o", "json"]).await.stdout.contains("workflow_blocked"));
}

#[tokio::test]
async fn one_trace_has_a_runs_steps_its_child_and_their_calls() {
    let host = Host::new();
    let node = agency(&host, &MemoryStore::new()).start().await.unwrap();
    host.json(&["call", "tests.Trip/start", r#"{"input":1}"#, "--by-key", "a"]).await;
    expect(&host, "signal tests.Trip a city \"Oslo\"", 0, "").await;
    TRIP.run(&node, "a").result().await.unwrap();
    let run = host.json(&words("show tests.Trip a")).await;
    assert_eq!(host.json(&words("show tests.Booking a/hotel")).await["trace"], run["trace"]);
    let parts = ["tests.Trip/start", "plan", "tests.Booking/start_child", "tests.Hotel/book"];
    let is_whole = |spans: &Value| parts.iter().all(|part| spans.to_string().contains(part));
    host.eventually(&["trace", run["trace"].as_str().unwrap()], is_whole).await;
}

#[tokio::test]
async fn an_http_client_starts_signals_and_awaits_a_run() {
    let host = Host::new();
    let gateway = host.start(&["dev", "--no-mdns", "--no-replicas", "--gateway", "0"]).await;
    let _node = agency(&host, &MemoryStore::new()).start().await.unwrap();
    let post =
        async |path, json| exchange(&gateway, &format!("POST /{path}"), "qmesh-key: a\r\n", json).await;
    let starts = async || post("tests.Trip/Start", r#"{"input":1}"#).await.starts_with("HTTP/1.1 200");
    eventually(STEP_TIMEOUT, "the gateway finds the workflow", starts).await;
    for (path, json, expected) in [
        ("tests.Trip/Start", r#"{"input":2}"#, "HTTP/1.1 409"),
        ("tests.Trip/Signal", r#"{"name":"city","value":"Oslo"}"#, "HTTP/1.1 200"),
        ("tests.Trip/Result", "{}", r#""output":"Oslo""#),
        ("tests.Trip/CancelChild", r#"{"operation":""}"#, "HTTP/1.1 40"),
        ("workflow.tests.Trip/List", "{}", "HTTP/1.1 40"),
    ] {
        let response = post(path, json).await;
        assert!(response.contains(expected), "{path}: {response}");
    }
}
