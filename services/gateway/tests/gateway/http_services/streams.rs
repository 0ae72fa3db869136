//! Streamed bodies and upgrades: on each kind of connection, at the limits, and when they are cut.

use std::{io, time::Duration};

use bytes::Bytes;
use futures_util::stream;
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::{
    body::Incoming,
    client::conn::{http1, http2},
    rt::Executor as _,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use qmesh::outside::{PortCertificate, WebConnector};
use qmesh_gateway::{Callers, Gateway, Limits};
use tokio::{net::TcpStream, time::timeout};

use super::{
    BILLING, TOKENS, allowing,
    app::{UPGRADE, assert_closed, assert_cut, events, get, socket, start},
    outcome,
};
use crate::fixture::{Fixture, FullResponse, STEP_TIMEOUT, eventually, open_gateway, post};

fn limited(change: impl FnOnce(&mut Limits)) -> Gateway {
    let mut limits = Limits::default();
    change(&mut limits);
    open_gateway().limits(limits)
}

async fn over_tls(
    mesh: &Fixture,
    root: &[u8],
    protocol: &str,
    mut request: Request<Full<Bytes>>,
) -> Response<Incoming> {
    let (connector, stream) = (
        WebConnector::with_roots(&[root], protocol).unwrap(),
        TcpStream::connect(mesh.address()).await.unwrap(),
    );
    let stream = TokioIo::new(connector.connect("localhost", stream).await.unwrap());
    if protocol == "h2" {
        let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        TokioExecutor::new().execute(connection);
        *request.uri_mut() = format!("https://localhost{}", request.uri()).parse().unwrap();
        return timeout(STEP_TIMEOUT, sender.send_request(request)).await.unwrap().unwrap();
    }
    let (mut sender, connection) = http1::handshake(stream).await.unwrap();
    TokioExecutor::new().execute(connection.with_upgrades());
    request.headers_mut().insert("host", "localhost".parse().unwrap());
    timeout(STEP_TIMEOUT, sender.send_request(request)).await.unwrap().unwrap()
}

async fn assert_complete(body: Incoming) {
    assert_eq!(FullResponse::read(Response::new(body)).await.header("sum"), "7");
}

#[tokio::test]
async fn uploads_events_trailers_cuts_and_upgrades_pass_on_each_kind_of_connection() {
    let directory = tempfile::tempdir().unwrap();
    let (chain, key) = (directory.path().join("certificate"), directory.path().join("key"));
    let gateway = limited(|limits| limits.message_bytes_max = 1000);
    let (mesh, signals) = start(gateway.tls(PortCertificate::self_signed(&chain, &key).unwrap())).await;
    let root = std::fs::read(chain).unwrap();
    for (scheme, protocol) in [("http", "http/1.1"), ("http", "h2"), ("https", "http/1.1"), ("https", "h2")] {
        println!("{scheme} with {protocol}");
        let send = async |request| match (scheme, protocol) {
            ("https", _) => over_tls(&mesh, &root, protocol, request).await,
            (_, "h2") => mesh.http2(request).await,
            _ => mesh.http1(request).await,
        };
        let seen =
            FullResponse::read(send(post("/orders", &[], vec![0; 5_000_000].into())).await).await.json();
        assert_eq!([&seen["bytes"], &seen["x-forwarded-proto"]], ["5000000", scheme]);
        let rest = events(send(get("/orders/events", &[])).await).await;
        signals.proceed.notify_one();
        assert_complete(rest).await;
        let rest = events(send(get("/orders/cut", &[])).await).await;
        signals.proceed.notify_one();
        assert_cut(rest).await;
        if protocol != "h2" {
            socket(send(get("/orders/socket", &UPGRADE)).await).await;
        }
    }
}

#[tokio::test]
async fn a_silent_stream_outlasts_the_idle_timeout() {
    let (mesh, signals) = start(limited(|limits| limits.idle_time = Duration::from_millis(300))).await;
    let first = events(mesh.http1(get("/orders/events", &[])).await).await;
    let mut second = events(mesh.http2(get("/orders/events", &[])).await).await;
    // An idle connection would be dropped by then.
    timeout(Duration::from_secs(5), second.frame()).await.unwrap_err();
    signals.proceed.notify_waiters();
    tokio::join!(assert_complete(first), assert_complete(second));
}

#[tokio::test]
async fn calls_streams_and_websockets_count_against_their_limits() {
    let (mesh, signals) = start(limited(|it| (it.calls, it.streams, it.websockets) = (1, 2, 1))).await;
    let second = async {
        timeout(STEP_TIMEOUT, signals.waiting.notified()).await.unwrap();
        assert_eq!(outcome(&mesh.get("/orders", &[]).await), (503, "not_sent"));
        signals.proceed.notify_one();
    };
    assert_eq!(tokio::join!(mesh.get("/orders/wait", &[]), second).0.status, 200);

    let upgraded = socket(mesh.http1(get("/orders/socket", &UPGRADE)).await).await;
    assert_eq!(outcome(&mesh.get("/orders/socket", &UPGRADE).await), (503, "not_sent"));
    let _open = events(mesh.http1(get("/orders/events", &[])).await).await;
    assert_eq!(
        outcome(&mesh.get("/orders/events", &[("accept", "text/event-stream")]).await),
        (503, "not_sent")
    );
    assert_eq!(outcome(&mesh.get("/orders/events", &[]).await), (502, "unknown"));
    assert_eq!(mesh.get("/orders", &[]).await.status, 200);
    drop(upgraded);
    eventually("the slots are free", async || {
        mesh.http1(get("/orders/socket", &UPGRADE)).await.status() == 101
    })
    .await;
}

#[tokio::test]
async fn a_withdrawn_token_or_rule_cuts_streams_uploads_and_websockets() {
    let check = async |withdraws_token: bool| {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, TOKENS).unwrap();
        let gateway = Gateway::new(Callers::new().token_file(file.path()).unwrap());
        let (mesh, signals) = start(gateway.authorize_by(allowing("*"))).await;
        let rest = events(mesh.http2(get("/orders/events", &[BILLING])).await).await;
        let upgraded =
            socket(mesh.http1(get("/orders/socket", &[UPGRADE[0], UPGRADE[1], BILLING])).await).await;
        let endless = StreamBody::new(stream::pending::<io::Result<Frame<Bytes>>>());
        let (upload, ()) = tokio::join!(mesh.http1(post("/orders/wait", &[BILLING], endless)), async {
            timeout(STEP_TIMEOUT, signals.waiting.notified()).await.unwrap();
            if withdraws_token {
                std::fs::write(&file, "other 00000000000000000000").unwrap();
            } else {
                mesh.front.authorize_by(allowing("orders/head"));
            }
        });
        assert_eq!(outcome(&FullResponse::read(upload).await), (502, "unknown"));
        tokio::join!(assert_cut(rest), assert_closed(upgraded));
    };
    tokio::join!(Box::pin(check(true)), Box::pin(check(false)));
}

#[tokio::test]
async fn a_drain_waits_for_a_stream_and_then_cuts_the_rest() {
    let (mesh, signals) = start(open_gateway()).await;
    let rest = events(mesh.http1(post("/orders/events", &[], Full::<Bytes>::default())).await).await;
    let upgraded = socket(mesh.http1(get("/orders/socket", &UPGRADE)).await).await;
    tokio::join!(mesh.front.shutdown(), assert_closed(upgraded), async {
        eventually("the port closes", async || TcpStream::connect(mesh.address()).await.is_err()).await;
        signals.proceed.notify_one();
        assert_complete(rest).await;
    });
}

#[tokio::test]
async fn a_websocket_closes_with_its_port() {
    let (mesh, _) = start(open_gateway()).await;
    let upgraded = socket(mesh.http1(get("/orders/socket", &UPGRADE)).await).await;
    drop(mesh.port);
    assert_closed(upgraded).await;
}
