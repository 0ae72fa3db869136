//! What a drain ends early, and what it lets finish, on the client's port and on the server's node.

use std::time::Duration;

use axum::{body::Body, extract::Request, response::Response};
use futures_util::{StreamExt as _, future::join_all, stream};
use http_body_util::BodyExt as _;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use qmesh::Failure;
use qmesh_http::Proxy;
use tokio::time::{Instant, sleep};

use crate::{fixture::*, proxy::connect};

const OLD: Duration = Duration::from_secs(30);
const GRPC: &str = "application/grpc";
const EVENTS: &str = "text/event-stream";

/// An exchange that is open when the drain begins.
#[derive(Clone, Copy, Debug)]
struct Case {
    method: &'static str,
    uploads: usize,
    head_after: Duration,
    content_type: &'static str,
    items: usize,
    item_every: Duration,
    item_bytes: usize,
    /// The seconds of the drain after which it fails. `None` if it completes.
    fails_after: Option<u64>,
}

const FINITE: Case = Case {
    method: "POST",
    uploads: 0,
    head_after: Duration::ZERO,
    content_type: GRPC,
    items: 20,
    item_every: SECOND,
    item_bytes: 10,
    fails_after: None,
};
const ENDLESS: Case = Case { items: usize::MAX, fails_after: Some(1), ..FINITE };
const SLOW: Case = Case { head_after: Duration::from_secs(15), items: 0, ..FINITE };

fn paced(items: usize, bytes: usize, every: Duration) -> Body {
    if items == 0 {
        return Body::empty();
    }
    Body::from_stream(stream::iter(0..items).then(move |_| async move {
        sleep(every).await;
        Ok::<_, Failure>(pattern(bytes))
    }))
}

/// Runs the cases over HTTP/2 while `node` drains, and returns the seconds that the drain took.
async fn drain_with(node: usize, age: Duration, cases: &[Case]) -> u64 {
    let mut script = Scripted::start().await;
    let stream = TokioIo::new(connect(&script.mesh, &Proxy::new(&script.mesh.node(CALLER))));
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    let drain_at = Instant::now() + age;
    let running = async move {
        let mut exchanges = Vec::new();
        for case in cases {
            let request = Request::builder().method(case.method).uri("http://web.mesh/");
            let request =
                request.header("qmesh-timeout-ms", "120000").body(paced(case.uploads, 8192, SECOND));
            let response = sender.send_request(request.unwrap());
            let (request, respond) = script.accept().await;
            let serving = async move {
                sleep(case.head_after).await;
                let head = Response::builder().header("content-type", case.content_type);
                drop(respond.send(head.body(paced(case.items, case.item_bytes, case.item_every)).unwrap()));
                drop(request.into_body().collect().await);
            };
            let receiving = async move {
                let response = response.await.unwrap();
                let is_whole = response.status() == 200 && response.into_body().collect().await.is_ok();
                assert_eq!(
                    (!is_whole).then(|| drain_at.elapsed().as_secs()),
                    case.fails_after,
                    "{case:?} on {node}"
                );
            };
            exchanges.push(async { tokio::join!(serving, receiving) });
        }
        let stopping = async {
            tokio::time::sleep_until(drain_at).await;
            script.mesh.stop(node).await;
            drain_at.elapsed().as_secs()
        };
        let (seconds, _) = tokio::join!(stopping, join_all(exchanges));
        (seconds, script.mesh)
    };
    let ((seconds, mesh), _closed) = tokio::join!(Box::pin(running), connection);
    finish(mesh).await;
    seconds
}

#[tokio::test(start_paused = true)]
async fn endless_streams_fail_after_their_grace_period() {
    for node in [CALLER, SERVER] {
        let events = Case { method: "GET", content_type: EVENTS, ..ENDLESS };
        let busy = Case { item_bytes: 8192, ..events };
        assert!(drain_with(node, OLD, &[ENDLESS, events, busy]).await <= 2);
        assert!(drain_with(node, SECOND, &[events, busy]).await <= 2);
    }
}

#[tokio::test(start_paused = true)]
async fn finite_streams_downloads_uploads_and_ordinary_requests_finish() {
    let answer = Case { method: "GET", content_type: EVENTS, items: 200, item_every: SECOND / 10, ..FINITE };
    let young = [FINITE, answer, Case { content_type: EVENTS, ..FINITE }, Case { method: "GET", ..SLOW }];
    let long = Case { items: 45, ..FINITE };
    let old = [
        Case { method: "GET", content_type: "text/csv", ..long },
        Case { content_type: EVENTS, ..long },
        Case { item_bytes: 8192, ..long },
        Case { uploads: 44, ..long },
        Case { head_after: 45 * SECOND, ..SLOW },
    ];
    for node in [CALLER, SERVER] {
        drain_with(node, SECOND, &young).await;
        drain_with(node, OLD, &old).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_poll_fails_on_a_draining_port_and_leaves_a_draining_instance() {
    let poll = Case { method: "GET", head_after: 60 * SECOND, ..ENDLESS };
    assert!(drain_with(CALLER, OLD, &[poll]).await <= 2);

    let mut script = Scripted::start().await;
    let request = Request::get("/").header("qmesh-timeout-ms", "120000").body(Body::empty()).unwrap();
    let polling = client(&script.mesh, CALLER).send(request);
    let (response, ()) = tokio::join!(polling, async {
        let _unanswered = script.accept().await;
        sleep(OLD).await;
        let start = Instant::now();
        script.mesh.stop(SERVER).await;
        assert!(start.elapsed() < 3 * SECOND);
    });
    response.unwrap_err();
    finish(script.mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_waits_for_its_reader_is_not_cut() {
    let script = Scripted::start().await;
    let (sender, items) = qmesh::stream(1);
    let mut items =
        qmesh_ingress::open_ended::OpenEnded::new((&script.mesh.node(SERVER)).into()).download(items);
    sender.send(pattern(1)).await.unwrap();
    items.recv().await.unwrap();
    sleep(OLD).await;
    script.mesh.stop(SERVER).await;
    for _ in 0..3 {
        let (item, sent) = tokio::join!(items.recv(), async {
            sleep(SECOND).await;
            sender.send(pattern(1)).await
        });
        assert!(item.is_ok() && sent.is_ok());
        sleep(11 * SECOND).await;
    }
    finish(script.mesh).await;
}
