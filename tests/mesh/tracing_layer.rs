//! With qmesh's layer, a program's spans and events are in its traces, and its nodes retain its log records.

#![expect(clippy::disallowed_methods, reason = "the tests spawn tasks as a program does")]

use opentelemetry::trace::TracerProvider as _;
use qmesh::{
    Config, Context, Node,
    diagnostics::{LogPage, Sampling, SpanInfo, TraceFilter},
    server::Decision,
    trace::{TracingLayer, within},
};
use qmesh_tests::{
    TestMesh, millis, secs,
    spans::Spans,
    stranger::{self, Stranger},
    watch,
};
use serde_json::{Value, json};
use tokio::time::sleep;
use tracing::{Instrument as _, info, info_span, instrument, subscriber::DefaultGuard, warn};
use tracing_subscriber::{EnvFilter, Layer as _, filter::filter_fn, layer::SubscriberExt as _};

use crate::logs::subscribe;

#[qmesh::service(name = "tests.Kitchen")]
trait Kitchen {
    /// Returns the id of its trace.
    async fn cook(&self, cx: &Context, dish: String) -> Option<String>;
    async fn fetch(&self);
    async fn spawn(&self, cx: &Context) -> Option<String>;
    /// Holds the guard of a span across an await.
    async fn hold(&self);
    async fn burn(&self) -> Result<(), String>;
}

struct Cook;

impl Kitchen for Cook {
    async fn cook(&self, cx: &Context, dish: String) -> Option<String> {
        let _any_result = prepare(cx.client(), &dish).await;
        cx.trace_id()
    }

    async fn fetch(&self) {}

    async fn spawn(&self, cx: &Context) -> Option<String> {
        let later = |kitchen| async move {
            sleep(millis(10)).await;
            prepare(kitchen, "soup").await.unwrap();
        };
        tokio::spawn(later(cx.client()).in_current_span());
        cx.spawn(later(cx.client()));
        let too_late = later(cx.client());
        cx.spawn(async {
            sleep(secs(61)).await;
            too_late.await;
        });
        cx.trace_id()
    }

    async fn hold(&self) {
        let span = info_span!("held");
        let _entered = span.enter();
        sleep(millis(10)).await;
    }

    async fn burn(&self) -> Result<(), String> {
        warn!(degrees = 300, "Smoke");
        Err("burnt".to_owned())
    }
}

#[instrument(skip(kitchen), err)]
async fn prepare(kitchen: KitchenClient, dish: &str) -> Result<(), String> {
    info_span!(target: "hyper::client", "plumbing").in_scope(|| info!(portions = 2, "chopping"));
    kitchen.fetch().await.unwrap();
    if dish == "soup" { Ok(()) } else { Err(format!("no {dish} today")) }
}

fn install_layer() -> DefaultGuard {
    subscribe(tracing_subscriber::registry().with(EnvFilter::new("info")).with(TracingLayer::new()))
}

async fn start(mesh: &TestMesh) -> [Node; 2] {
    mesh.host_and_guest(|host| host.serve(KitchenServer::new(|| Cook))).await
}

/// The spans of this name, each with the name of its parent.
fn named<'a>(spans: &'a [SpanInfo], name: &str) -> Vec<(&'a str, &'a SpanInfo)> {
    let parent = |span: &SpanInfo| spans.iter().find(|it| Some(&it.span) == span.parent.as_ref());
    let found = spans.iter().filter(|span| span.name == name && span.kind != "server");
    found.map(|span| (parent(span).map_or("", |parent| &*parent.name), span)).collect()
}

async fn query_logs(mesh: &TestMesh, query: Value) -> Value {
    let client = Stranger::cli_client_in_memory(&mesh.network, &mesh.identity, "node-0").unwrap();
    let (_session, mut control) = client.introduce("tests").await.unwrap();
    stranger::query(&mut control, &json!({ "logs": query })).await.unwrap()
}

async fn logs(mesh: &TestMesh, query: Value) -> LogPage {
    serde_json::from_value(query_logs(mesh, query).await["logs"].take()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn spans_and_events_are_below_their_handler_with_their_fields_and_calls() {
    let _layer = install_layer();
    let nodes = start(&TestMesh::new()).await;
    let trace = nodes[1].client::<KitchenClient>().cook("pie".to_owned()).await.unwrap().unwrap();
    let spans = nodes[0].trace(&trace);
    let [("handler", prepare)] = named(&spans, "prepare")[..] else { panic!("{spans:#?}") };
    assert_eq!(prepare.attributes["dish"], "pie");
    assert_eq!((&*prepare.status, &*prepare.detail), ("service_error", "no pie today"));
    let [("prepare", event)] = named(&spans, "chopping")[..] else { panic!("{spans:#?}") };
    assert_eq!((&*event.kind, &event.attributes["portions"]), ("event", &json!(2)));
    assert!(named(&spans, "tests.Kitchen/fetch").iter().any(|(parent, _)| *parent == "prepare"));
    for plumbing in ["plumbing", "call", "Actor"] {
        assert!(named(&spans, plumbing).is_empty(), "{plumbing}");
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn spawned_tasks_continue_the_trace_for_a_minute() {
    let _layer = install_layer();
    let nodes = start(&TestMesh::new()).await;
    let kitchen = nodes[1].client::<KitchenClient>();
    let trace = kitchen.spawn().await.unwrap().unwrap();
    sleep(secs(62)).await;
    let spans = nodes[0].trace(&trace);
    let below = |name, parent| named(&spans, name).iter().filter(|(found, _)| *found == parent).count();
    assert_eq!((below("prepare", "handler"), below("tests.Kitchen/fetch", "prepare")), (2, 2), "{spans:#?}");
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_guard_that_is_held_across_an_await_passes_no_trace_to_other_tasks() {
    // This filter disables the span of the call.
    let filter = EnvFilter::new("mesh=info");
    let _layer = subscribe(tracing_subscriber::registry().with(filter).with(TracingLayer::new()));
    let nodes = start(&TestMesh::new()).await;
    let kitchen = nodes[1].client::<KitchenClient>();
    let holding = tokio::spawn(kitchen.hold());
    sleep(millis(5)).await;
    assert!(qmesh::trace::TraceParent::resumable().is_none());
    holding.await.unwrap().unwrap();
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_span_is_exported_once_with_or_without_tracing_opentelemetry() {
    for order in ["alone", "last", "first"] {
        let (mesh, mut spans) = (TestMesh::new(), Spans::default());
        let node = mesh.node("node-0").serve(KitchenServer::new(|| Cook));
        let node = spans.record("host", node, Sampling::Always);
        let other = tracing_opentelemetry::layer().with_tracer(spans.provider("host").tracer("a program"));
        let other = other.with_filter(filter_fn(|metadata| metadata.target().ends_with("tracing_layer")));
        let layers = match order {
            "alone" => TracingLayer::new().boxed(),
            "last" => other.and_then(TracingLayer::new()).boxed(),
            _ => TracingLayer::new().and_then(other).boxed(),
        };
        let _layers = subscribe(tracing_subscriber::registry().with(layers).with(EnvFilter::new("info")));
        let node = node.start().await.unwrap();
        watch::converged(std::slice::from_ref(&node), secs(10)).await;
        let trace = node.client::<KitchenClient>().cook("pie".to_owned()).await.unwrap().unwrap();
        sleep(secs(1)).await;
        let all = spans.all();
        let found = Vec::from_iter(all.iter().map(|(_, span)| span).filter(|span| span.name == "prepare"));
        let [prepare] = found[..] else { panic!("{order}: {:#?}", spans.tree()) };
        assert!(prepare.attributes.iter().any(|field| field.key.as_str() == "dish"), "{order}");
        assert_eq!(prepare.events.iter().filter(|event| event.name == "chopping").count(), 1, "{order}");
        assert!(matches!(prepare.status, opentelemetry::trace::Status::Error { .. }), "{order}");
        assert!(all.iter().any(|(_, span)| span.parent_span_id == prepare.span_context.span_id()), "{order}");
        assert_eq!(named(&node.trace(&trace), "prepare").len(), 1, "{order}");
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn records_are_searched_and_followed() {
    let (_layer, mesh) = (install_layer(), TestMesh::new());
    let nodes = start(&mesh).await;
    let kitchen = nodes[1].client::<KitchenClient>();
    let trace = kitchen.cook("soup".to_owned()).await.unwrap().unwrap();
    kitchen.burn().await.unwrap_err();
    for (filter, expected) in [
        (json!({ "service": "tests.Kitchen" }), &["chopping", "Smoke"][..]),
        (json!({ "service": "tests.Kitchen", "max": 1 }), &["Smoke"]),
        (json!({ "level": "warn" }), &["Smoke"]),
        (json!({ "text": "sMOKE" }), &["Smoke"]),
        (json!({ "text": "300" }), &["Smoke"]),
        (json!({ "trace": trace[..8] }), &["chopping"]),
        (json!({ "node": "guest" }), &[]),
    ] {
        let page = logs(&mesh, json!({ "filter": filter })).await;
        assert_eq!(Vec::from_iter(page.records.iter().map(|record| &record.message)), expected, "{filter}");
    }
    let cursor = logs(&mesh, json!({ "filter": {} })).await.cursor;
    kitchen.cook("x".repeat(100_000)).await.unwrap();
    let page = logs(&mesh, json!({ "filter": {}, "after": cursor })).await;
    let [first, error] = &page.records[..] else { panic!("{page:?}") };
    assert_eq!((first.method.as_deref(), &first.fields["portions"]), (Some("cook"), &json!(2)));
    assert!(error.message.starts_with("no xxx") && error.message.len() < 4100);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_record_has_the_trace_of_an_unrecorded_handler_and_of_within() {
    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
    let (_layer, mesh, mut config) = (install_layer(), TestMesh::new(), Config::default());
    config.kept_traces_per_second = 1;
    let node = mesh.node("node-0").config(config).serve(KitchenServer::new(|| Cook)).start().await.unwrap();
    let kitchen = node.client::<KitchenClient>();
    for _ in 0..5 {
        kitchen.fetch().await.unwrap();
    }
    kitchen.burn().await.unwrap_err();
    let spawning = async { tokio::spawn(async { warn!("consumed") }.in_current_span()).await.unwrap() };
    within(&format!("00-{TRACE}-b7ad6b7169203331-00"), spawning).await;

    let page = logs(&mesh, json!({ "filter": { "text": "tracing_layer" } })).await;
    let [smoke, consumed] = &page.records[..] else { panic!("{page:?}") };
    assert_eq!(consumed.trace.as_deref(), Some(TRACE));
    let mut filter = TraceFilter::default();
    filter.trace.clone_from(&smoke.trace);
    assert_eq!(node.traces(&filter).len(), 1);
    let spans = node.trace(smoke.trace.as_ref().unwrap());
    assert!(matches!(named(&spans, "Smoke")[..], [("tests.Kitchen/burn", _)]), "{spans:#?}");
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn the_causes_that_a_listener_hides_are_withheld_by_default() {
    let (_layer, mesh) = (install_layer(), TestMesh::new());
    let node = mesh.node("node-0").start().await.unwrap();
    warn!(target: "qmesh::ingress", cause = "secret", "an external call has failed");
    let page = logs(&mesh, json!({ "filter": { "text": "secret" } })).await;
    assert!(page.has_withheld && page.records.is_empty(), "{page:?}");
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn records_and_fields_follow_the_setting_for_causes() {
    for trace_causes in [None, Some(true), Some(false)] {
        let (_layer, mesh, mut config) = (install_layer(), TestMesh::new(), Config::default());
        config.trace_causes = trace_causes;
        let kitchen = KitchenServer::new(|| Cook).authorize(|_, _, _| Decision::Allow);
        let node = mesh.node("node-0").config(config).serve(kitchen).start().await.unwrap();
        let trace = node.client::<KitchenClient>().cook("secret".to_owned()).await.unwrap().unwrap();
        info!("a secret outside a handler");
        let answer = query_logs(&mesh, json!({ "filter": { "text": "secret" } })).await;
        assert_eq!(answer.to_string().contains("secret"), trace_causes == Some(true), "{answer}");
        assert_eq!(answer["logs"]["has_withheld"] == true, trace_causes.is_none(), "{answer}");
        assert_eq!(format!("{:?}", node.trace(&trace)).contains("secret"), trace_causes != Some(false));
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_records_of_an_ended_service_follow_the_rules_that_it_had() {
    for has_rules in [false, true] {
        let (_layer, mesh) = (install_layer(), TestMesh::new());
        let node = mesh.node("node-0").start().await.unwrap();
        let kitchen = KitchenServer::new(|| Cook);
        let kitchen = if has_rules { kitchen.authorize(|_, _, _| Decision::Allow) } else { kitchen };
        let served = qmesh::NodeRef::from(&node).serve(kitchen).await.unwrap();
        node.client::<KitchenClient>().burn().await.unwrap_err();
        info!("outside a handler");
        served.stop().await;
        for text in ["smoke", "outside a handler"] {
            let page = logs(&mesh, json!({ "filter": { "text": text } })).await;
            assert_eq!(page.records.is_empty(), has_rules, "{page:?}");
        }
        node.shutdown().await;
    }
}
