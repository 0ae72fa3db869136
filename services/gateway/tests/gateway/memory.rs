//! The node's memory budget, as the gateway's callers see it. `tests/e2e/gateway/test_memory.py` measures real processes.

use std::{
    future::pending,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::join_all};
use http::StatusCode;
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use qmesh::{Caller, Codec, NodeBuilder, NodeRef, prelude::*, raw::RawRequest};
use qmesh_gateway::Limits;
use qmesh_ingress::budget::{Budget, ReplyMeter, Reservation};
use serde_json::json;
use tokio::time::sleep;

use crate::{
    fixture::{Fixture, FullResponse, eventually, open_gateway, post},
    probe::Signals,
};

const BUDGET_BYTES: usize = 8 << 20;
const SHORT: Duration = Duration::from_millis(300);
const LINES: (&str, &str) = ("content-type", "application/jsonl");

/// The runs of `Blobs::fetch` and the items of `Blobs::tally`. Each is used by one test.
static FETCHES: AtomicU32 = AtomicU32::new(0);
static TALLIED: AtomicU32 = AtomicU32::new(0);

#[qmesh::service(name = "tests.Blobs")]
pub(crate) trait Blobs {
    async fn get(&self, length: u32) -> String;
    #[idempotent]
    async fn fetch(&self, length: u32) -> String;
    async fn count(&self, texts: Receiver<String>) -> u32;
    async fn tally(&self, texts: Receiver<String>);
    async fn fill(&self, lengths: Receiver<u32>) -> String;
    /// Never reads its stream.
    async fn ignore(&self, texts: Receiver<String>);
}

struct Store;

impl Blobs for Store {
    async fn get(&self, length: u32) -> String {
        "x".repeat(length as usize)
    }

    async fn count(&self, mut texts: Receiver<String>) -> u32 {
        let mut count = 0;
        while let Ok(Some(_)) = texts.recv().await {
            count += 1;
        }
        count
    }

    async fn fetch(&self, length: u32) -> String {
        FETCHES.fetch_add(1, Relaxed);
        self.get(length).await
    }

    async fn tally(&self, mut texts: Receiver<String>) {
        while let Ok(Some(_)) = texts.recv().await {
            TALLIED.fetch_add(1, Relaxed);
        }
    }

    async fn fill(&self, lengths: Receiver<u32>) -> String {
        self.get(lengths.collect().await.unwrap().iter().sum()).await
    }

    async fn ignore(&self, _texts: Receiver<String>) {
        pending().await
    }
}

async fn start(limits: Limits) -> (Fixture, Signals, Budget) {
    let signals = Signals::new();
    let front = |node: NodeBuilder| {
        let node = node.configure(|config| config.limits.memory_budget_bytes = Some(BUDGET_BYTES));
        node.serve(BlobsServer::new(|| Store))
    };
    let back = |node| signals.serve()(node).serve(BlobsServer::new(|| Store).named("tests.RemoteBlobs"));
    let mesh = Fixture::start_with(open_gateway().limits(limits), front, back).await;
    let budget = Budget::of(&(&mesh.front).into());
    (mesh, signals, budget)
}

/// Reserves all that large messages may use, on behalf of other callers.
fn exhaust(budget: &Budget) -> Vec<Reservation> {
    (0..1000).filter_map(|caller| budget.account(caller).reserve(100_000).ok()).collect()
}

fn verdict(response: &FullResponse) -> serde_json::Value {
    let problem = response.json();
    json!([response.status.as_u16(), problem["code"], problem["reason"], problem["outcome"]])
}

/// Starts an upload, and leaves it open after `start`.
async fn upload(mesh: &Fixture, path: &str, header: (&str, &str), start: Vec<u8>) -> FullResponse {
    let (sender, frames) = qmesh::stream(1);
    sender.send(Frame::data(Bytes::from(start))).await.unwrap();
    FullResponse::read(mesh.http2(post(path, &[header], StreamBody::new(frames))).await).await
}

#[tokio::test]
async fn a_full_budget_rejects_large_calls_and_admits_small_ones() {
    let (mesh, signals, budget) = start(Limits::default()).await;
    let large = json!({"text": "x".repeat(500_000)}).to_string();
    let others = exhaust(&budget);
    let rejected = mesh.post("/tests.Probe/Keep", &large).await;
    assert_eq!(verdict(&rejected), json!([429, "RESOURCE_EXHAUSTED", "overloaded", "not_executed"]));
    assert_eq!(rejected.header("retry-after"), "1");
    assert_eq!(mesh.post("/tests.Blobs/Get", r#"{"length":1}"#).await.text(), r#""x""#);
    drop(others);
    signals.allow();
    assert_eq!(mesh.post("/tests.Probe/Keep", &large).await.text(), "true");
    eventually("all memory is released", async || budget.used() == 0).await;
}

#[tokio::test]
async fn a_call_whose_last_answer_did_not_fit_is_rejected_before_it_runs() {
    let (mesh, _, budget) = start(Limits::default()).await;
    let get = async || mesh.post("/tests.Blobs/Get", r#"{"length":500000}"#).await;
    let others = exhaust(&budget);
    assert_eq!(verdict(&get().await), json!([500, "RESOURCE_EXHAUSTED", "overloaded", "unknown"]));
    assert_eq!(verdict(&get().await), json!([429, "RESOURCE_EXHAUSTED", "overloaded", "not_executed"]));
    drop(others);
    assert_eq!(get().await.status, StatusCode::OK);
}

#[tokio::test]
async fn small_calls_recover_from_a_large_answer_while_the_budget_stays_full() {
    let (mesh, _, budget) = start(Limits::default()).await;
    let _others = exhaust(&budget);
    let large = mesh.post("/tests.Blobs/Get", r#"{"length":500000}"#).await;
    assert_eq!(large.status, StatusCode::INTERNAL_SERVER_ERROR);
    let mut statuses = Vec::new();
    for _ in 0..6 {
        statuses.push(mesh.post("/tests.Blobs/Get", r#"{"length":1}"#).await.status.as_u16());
    }
    // After four halvings, the estimate is small enough for the call to fit.
    assert_eq!(statuses[0], 429);
    assert_eq!(statuses[4..], [200, 200]);
}

#[tokio::test]
async fn an_answer_is_charged_until_it_is_written() {
    let (mesh, _, budget) = start(Limits::default()).await;
    // The answer is larger than the client's window.
    let request = post("/tests.Blobs/Get", &[], Full::new(Bytes::from(r#"{"length":3000000}"#)));
    let unread = mesh.http2(request).await;
    eventually("the answer is charged", async || budget.used() > 3_000_000).await;
    assert_eq!(FullResponse::read(unread).await.body.len(), 3_000_002);
    eventually("the answer is released", async || budget.used() < 100_000).await;
}

#[tokio::test]
async fn a_reply_is_charged_on_arrival_while_its_call_is_not_polled() {
    let (mesh, _, budget) = start(Limits::default()).await;
    let caller = Caller::outside("ada").unwrap();
    // The service is local to the first node, and remote to the second.
    for node in [&mesh.front, &mesh.back] {
        let client = NodeRef::from(node).raw("tests.Blobs", Codec::Json, &caller);
        let get = |length: u32| {
            let arguments = json!({ "length": length }).to_string().into();
            let meter = ReplyMeter::new(budget.caller(&caller).into_reservation());
            let request = RawRequest { method: "get".into(), arguments, ..RawRequest::default() };
            Box::pin(client.call_metered(request, Some(Arc::new(meter))))
        };
        let others = exhaust(&budget);
        let rejected = get(500_000).await.unwrap_err();
        drop(others);
        assert!(rejected.to_string().contains("memory budget"), "{rejected}");
        let mut call = get(500_000);
        assert!(call.as_mut().now_or_never().is_none());
        eventually("the reply is charged", async || budget.used() > 500_000).await;
        call.await.unwrap();
        eventually("the reply is released", async || budget.used() == 0).await;
    }
}

#[tokio::test]
async fn a_call_whose_reply_does_not_fit_is_not_retried() {
    let (mesh, _, budget) = start(Limits::default()).await;
    let (caller, _others) = (Caller::outside("ada").unwrap(), exhaust(&budget));
    for node in [&mesh.front, &mesh.back] {
        let client = NodeRef::from(node).raw("tests.Blobs", Codec::Json, &caller);
        for _ in 0..10 {
            let arguments = Bytes::from(r#"{"length":200000}"#);
            let meter = ReplyMeter::new(budget.caller(&caller).into_reservation());
            let request = RawRequest { method: "fetch".into(), arguments, ..RawRequest::default() };
            let rejected = Box::pin(client.call_metered(request, Some(Arc::new(meter)))).await.unwrap_err();
            assert!(rejected.to_string().contains("memory budget"), "{rejected}");
            assert_eq!(FETCHES.swap(0, Relaxed), 1);
        }
    }
}

#[tokio::test]
async fn a_full_budget_spares_an_upload_of_small_items_that_are_read_at_once() {
    let (mesh, _, budget) = start(Limits::default()).await;
    let (sender, frames) = qmesh::stream(1);
    let send = async {
        let mut others = Vec::new();
        // Together, the items exceed the free part of the queue.
        for sent in 1..=10 {
            sender.send(Frame::data(Bytes::from(format!("\"{}\"\n", "x".repeat(2_000))))).await.unwrap();
            eventually("the item is read", async || TALLIED.load(Relaxed) == sent).await;
            for bytes in [100_000, 1_000, 10] {
                let accounts = (0..200).map(|caller| budget.account((bytes, caller)).lasting());
                others.extend(accounts.filter_map(|account| account.reserve(bytes).ok()));
            }
        }
        sender.finish();
        others
    };
    let call = pin!(mesh.http2(post("/tests.Blobs/Tally", &[LINES], StreamBody::new(frames))));
    let (response, _others) = tokio::join!(call, send);
    assert!(FullResponse::read(response).await.status.is_success());
}

#[tokio::test]
async fn items_that_a_handler_has_read_are_released() {
    let (mesh, _, budget) = start(Limits::default()).await;
    for path in ["/tests.Blobs/Count", "/tests.RemoteBlobs/Count"] {
        let (sender, frames) = qmesh::stream(1);
        let send = async {
            // Each item is followed by a pause, so that it is a batch of its own.
            for _ in 0..10 {
                sender.send(Frame::data(Bytes::from(format!("\"{}\"\n", "x".repeat(50_000))))).await.unwrap();
                sleep(SHORT / 30).await;
            }
            eventually("only the overhead is charged", async || budget.used() < 150_000).await;
            sender.finish();
        };
        let call = pin!(mesh.http2(post(path, &[LINES], StreamBody::new(frames))));
        assert_eq!(FullResponse::read(tokio::join!(call, send).0).await.status, StatusCode::OK);
    }
}

#[tokio::test]
async fn an_item_times_out_once_it_has_started() {
    let mut limits = Limits::default();
    limits.body_time = SHORT;
    let (mesh, ..) = start(limits).await;
    let line = upload(&mesh, "/tests.Blobs/Count", LINES, b"\"a\"\n\"b".into()).await;
    assert_eq!(verdict(&line), json!([504, "DEADLINE_EXCEEDED", "deadline_exceeded", "unknown"]));
    let grpc = ("content-type", "application/grpc");
    assert_eq!(upload(&mesh, "/tests.Blobs/Count", grpc, b"\0\0\0".into()).await.header("grpc-status"), "4");

    let (sender, frames) = qmesh::stream(1);
    let idle_between_items = async move {
        for chunk in ["\"a\"\n ", "\"b\""] {
            sender.send(Frame::data(Bytes::from(chunk))).await.unwrap();
            sleep(if chunk.ends_with(' ') { 3 * SHORT } else { Duration::ZERO }).await;
        }
        sender.finish();
    };
    let call = mesh.http2(post("/tests.Blobs/Count", &[LINES], StreamBody::new(frames)));
    assert_eq!(FullResponse::read(tokio::join!(call, idle_between_items).0).await.text(), "2");
}

#[tokio::test]
async fn items_that_a_handler_has_not_read_stay_charged() {
    let (mesh, _, budget) = start(Limits::default()).await;
    for path in ["/tests.Blobs/Ignore", "/tests.RemoteBlobs/Ignore"] {
        let item = format!("\"{}\"\n", "x".repeat(300_000));
        let stalled = upload(&mesh, path, LINES, item.into());
        let charged = async {
            eventually("the item is charged", async || budget.used() > 300_000).await;
            sleep(SHORT).await;
            budget.used()
        };
        tokio::select! {
            biased;
            response = Box::pin(stalled) => panic!("the upload has ended: {response:?}"),
            used = charged => assert!(used > 300_000, "{path}: {used}"),
        }
        eventually("the item is released", async || budget.used() < 150_000).await;
    }
}

#[tokio::test]
async fn the_reply_to_an_upload_is_charged() {
    let (mesh, _, budget) = start(Limits::default()).await;
    let caller = Caller::outside("ada").unwrap();
    for node in [&mesh.front, &mesh.back] {
        let client = NodeRef::from(node).raw("tests.Blobs", Codec::Json, &caller);
        let fill = || {
            let meter = ReplyMeter::new(budget.caller(&caller).into_reservation());
            let upload = Some(Receiver::of([Bytes::from("500000")]));
            let request =
                RawRequest { method: "fill".into(), arguments: "{}".into(), upload, ..RawRequest::default() };
            Box::pin(client.call_metered(request, Some(Arc::new(meter))))
        };
        let others = exhaust(&budget);
        let rejected = fill().await.unwrap_err();
        drop(others);
        assert!(rejected.to_string().contains("memory budget"), "{rejected}");
        fill().await.unwrap();
    }
}

#[tokio::test]
async fn stalled_streams_are_aborted_when_their_backlogs_do_not_fit() {
    let (mesh, signals, budget) = start(Limits::default()).await;
    let open =
        || mesh.http2(post("/tests.Probe/Endless", &[], Full::new(Bytes::from(r#"{"length":20000}"#))));
    let unread = join_all((0..12).map(|_| Box::pin(open()))).await;
    signals.dropped().await;
    assert_eq!(mesh.post("/tests.Blobs/Get", r#"{"length":1}"#).await.text(), r#""x""#);
    drop(unread);
    eventually("all memory is released", async || budget.used() == 0).await;
}

#[tokio::test]
async fn graphql_variables_are_rejected_before_they_are_parsed() {
    let (mesh, ..) = start(Limits::default()).await;
    for (lists, text) in [(2_000, "memory budget"), (100_000, "too many JSON values")] {
        let body = format!(
            r#"{{"query":"{{services}}","variables":{{"v":[{}0]}}}}"#,
            "[[[[[[[[0]]]]]]]],".repeat(lists)
        );
        let response = mesh.post("/graphql", &body).await;
        assert_eq!(response.status, StatusCode::PAYLOAD_TOO_LARGE);
        assert!(response.text().contains(text), "{}", response.text());
    }
}
