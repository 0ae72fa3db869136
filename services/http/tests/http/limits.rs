//! Idle connections and long polls at the limits of a forwarder and of an HTTP service.

use std::future::pending;

use axum::{Router, body::Body, routing::any};
use futures_util::{
    StreamExt as _,
    future::{join_all, try_join_all},
    stream,
};
use http::StatusCode;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use qmesh::{Config, Failure, NodeRef, limit::Limit, testing::Mesh};
use qmesh_http::Proxy;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{fixture::*, proxy::connect};

/// A body of 16 KiB per second.
fn download(seconds: usize) -> Body {
    Body::from_stream(stream::iter(0..4 * seconds).then(async |_| {
        sleep(SECOND / 4).await;
        Ok::<_, Failure>(pattern(4096))
    }))
}

async fn limited(limit: Limit, max: usize) -> (Mesh, Proxy) {
    let feed = any(async || Body::from_stream(stream::pending::<Result<Vec<u8>, Failure>>()));
    let router = Router::new()
        .route("/", any(async || ()))
        .route("/slow", any(async |_body: bytes::Bytes| sleep(6 * SECOND).await))
        .route("/report", any(async || sleep(SECOND * 3 / 4).await))
        .route("/feed", feed.clone())
        .route("/feed/{name}", feed)
        .route("/download", any(async || download(2)))
        .route("/ticker", any(async || download(3600)))
        .route("/poll", any(pending::<()>));
    let mut config = Config::default();
    config.set_limit(limit, max);
    let mesh = Mesh::builder().nodes(2).config(config).furnish(move |site, node| match site.number() {
        CALLER => node,
        _ => node.serve(web(router.clone())),
    });
    let mesh = mesh.build().await;
    let proxy = Proxy::new(&mesh.node(CALLER)).to("web");
    (mesh, proxy)
}

async fn send(mesh: &Mesh, proxy: &Proxy, path: &str) -> DuplexStream {
    let mut stream = connect(mesh, proxy);
    stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n").as_bytes()).await.unwrap();
    stream
}

async fn status(stream: &mut DuplexStream) -> StatusCode {
    let mut start = [0; "HTTP/1.1 200".len()];
    soon(stream.read_exact(&mut start)).await.unwrap();
    StatusCode::from_bytes(&start["HTTP/1.1 ".len()..]).unwrap()
}

fn times_reached(mesh: &Mesh, limit: Limit) -> u64 {
    NodeRef::from(&mesh.node(CALLER)).limiter(limit).times_reached()
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_gives_way_and_busy_ones_do_not() {
    for limit in [Limit::ForwardConnections, Limit::Descriptors] {
        let (mesh, proxy) = limited(limit, 2).await;
        let first_poll = send(&mesh, &proxy, "/poll").await;
        let mut idle = send(&mesh, &proxy, "/").await;
        assert_eq!(status(&mut idle).await, 200);
        assert_eq!(status(&mut send(&mesh, &proxy, "/").await).await, 200);
        soon(idle.read_to_end(&mut Vec::new())).await.unwrap();
        assert_eq!(times_reached(&mesh, limit), 1);

        let second_poll = send(&mesh, &proxy, "/poll").await;
        sleep(SECOND).await;
        let start = Instant::now();
        for _ in 0..3 {
            assert_eq!(status(&mut send(&mesh, &proxy, "/").await).await, 503);
        }
        assert_eq!(start.elapsed(), SECOND);
        assert_eq!(times_reached(&mesh, limit), 4);
        drop((first_poll, second_poll));
        finish(mesh).await;
    }
}

async fn connect_http2(mesh: &Mesh, proxy: &Proxy) -> http2::SendRequest<Body> {
    let stream = TokioIo::new(connect(mesh, proxy));
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    mesh.node(CALLER).spawn(connection);
    sender.send_request(request("GET", "/", 0)).await.unwrap();
    sender
}

fn request(method: &str, path: &str, bytes: usize) -> http::Request<Body> {
    let request = http::Request::builder().method(method).uri(format!("http://localhost{path}"));
    request.body(Body::from(pattern(bytes))).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_full_http2_connection_is_reported_and_its_queued_requests_succeed() {
    for bytes in [0, LONG] {
        let (mesh, proxy) = limited(Limit::ForwardRequests, 2).await;
        let mut sender = connect_http2(&mesh, &proxy).await;
        let start = Instant::now();
        for response in join_all((0..8).map(|_| sender.send_request(request("POST", "/slow", bytes)))).await {
            assert_eq!(response.unwrap().status(), 200);
        }
        assert!(start.elapsed() >= 24 * SECOND, "the batch must run two at a time");
        assert!(times_reached(&mesh, Limit::ForwardRequests) > 0);
        drop(sender);
        finish(mesh).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_with_timeouts_keeps_its_backpressure() {
    let (mesh, proxy) = limited(Limit::ForwardRequests, 12).await;
    let mut sender = connect_http2(&mesh, &proxy).await;
    let start = Instant::now();
    let batch = (0..120).map(|_| {
        let mut report = request("POST", "/report", 0);
        report.headers_mut().insert("qmesh-timeout-ms", 10_000.into());
        sender.send_request(report)
    });
    for response in join_all(batch).await {
        assert_eq!(response.unwrap().status(), 200);
    }
    // Only the first wave can be taken for long polls.
    assert!(start.elapsed() >= 6 * SECOND, "{:?}", start.elapsed());
    drop(sender);
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_batch_of_downloads_keeps_its_backpressure() {
    let (mesh, proxy) = limited(Limit::ForwardRequests, 2).await;
    let mut sender = connect_http2(&mesh, &proxy).await;
    let start = Instant::now();
    let batch = (0..8).map(|_| sender.send_request(request("GET", "/download", 0)));
    let read = async |response: Result<http::Response<_>, hyper::Error>| {
        axum::body::to_bytes(Body::new(response.unwrap().into_body()), usize::MAX).await.unwrap().len()
    };
    let lengths = join_all(batch.map(async |response| read(response.await).await)).await;
    assert_eq!(lengths, [32 << 10; 8]);
    assert_eq!(start.elapsed().as_secs(), 8, "the batch must run two at a time");
    drop(sender);
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_busy_stream_without_an_end_leaves_its_http2_limit() {
    let (mesh, proxy) = limited(Limit::ForwardRequests, 1).await;
    let mut sender = connect_http2(&mesh, &proxy).await;
    let ticker = Body::new(sender.send_request(request("GET", "/ticker", 0)).await.unwrap().into_body());
    tokio::select! {
        read = axum::body::to_bytes(ticker, usize::MAX) => panic!("the stream has ended: {:?}", read.err()),
        response = timeout(30 * SECOND, sender.send_request(request("POST", "/", 0))) => {
            assert_eq!(response.unwrap().unwrap().status(), 200);
        }
    }
    drop(sender);
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_batch_of_slow_gets_keeps_its_backpressure_before_its_first_answer() {
    let (mesh, proxy) = limited(Limit::ForwardRequests, 256).await;
    let mut sender = connect_http2(&mesh, &proxy).await;
    let start = Instant::now();
    for response in join_all((0..600).map(|_| sender.send_request(request("GET", "/slow", 0)))).await {
        assert_eq!(response.unwrap().status(), 200);
    }
    assert!(start.elapsed() >= 12 * SECOND, "at most twice the limit may run: {:?}", start.elapsed());
    drop(sender);
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn streams_and_long_polls_leave_room_on_their_http2_connection() {
    let (mesh, proxy) = limited(Limit::ForwardRequests, 2).await;
    let mut sender = connect_http2(&mesh, &proxy).await;
    let start = Instant::now();
    let mut feeds = join_all((0..4).map(|_| sender.send_request(request("POST", "/feed", 0)))).await;
    let polls: Vec<_> = (0..4).map(|_| sender.send_request(request("GET", "/poll", 0))).collect();
    assert_eq!(sender.send_request(request("POST", "/", 0)).await.unwrap().status(), 200);
    assert!(start.elapsed() < 3 * SECOND);
    let feed = feeds[0].as_mut().unwrap().body_mut();
    timeout(30 * SECOND, next_data(feed)).await.expect_err("the stream continues");

    drop((feeds, polls));
    sleep(SECOND).await;
    let start = Instant::now();
    join_all((0..3).map(|_| sender.send_request(request("POST", "/slow", 0)))).await;
    assert_eq!(start.elapsed().as_secs(), 12, "the limit must be back at two");
    drop(sender);
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn an_http2_connection_refuses_at_its_limit_of_waiting_requests() {
    let (mesh, proxy) = limited(Limit::Http2Waiting, 1).await;
    let mut sender = connect_http2(&mesh, &proxy).await;
    let feed = sender.send_request(request("GET", "/feed", 0)).await.unwrap();
    sleep(SECOND).await;
    assert_eq!(soon(sender.send_request(request("GET", "/feed", 0))).await.unwrap().status(), 503);
    assert_eq!(times_reached(&mesh, Limit::Http2Waiting), 1);
    drop((feed, sender));
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn long_polls_at_the_limit_leave_room_for_other_routes() {
    let (mesh, _) = limited(Limit::SessionStreams, 8).await;
    let client = client(&mesh, CALLER);
    let mut polls: JoinSet<_> = (0..7).map(|_| client.send(get("/poll"))).collect();
    sleep(SECOND / 4).await;
    assert_eq!(client.send(get("/poll")).await.unwrap_err().reason(), qmesh::Reason::Overloaded);
    assert_eq!(client.send(post("")).await.unwrap().status(), 200);
    assert!(polls.try_join_next().is_none());
    drop(polls);
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn unannounced_streams_at_the_limit_leave_room_for_other_routes() {
    let (mesh, _) = limited(Limit::SessionStreams, 8).await;
    let client = client(&mesh, CALLER);
    let feeds = try_join_all((0..7).map(|_| client.send(get("/feed")))).await.unwrap();
    assert_eq!(client.send(get("/feed")).await.unwrap_err().reason(), qmesh::Reason::Overloaded);
    assert_eq!(client.send(post("")).await.unwrap().status(), 200);
    drop(feeds);
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn streams_of_many_routes_leave_a_channel_for_other_services() {
    let (mesh, _) = limited(Limit::SessionStreams, 16).await;
    let client = client(&mesh, CALLER);
    let mut feeds = Vec::new();
    for name in 'a'..='o' {
        feeds.push(client.send(get(&format!("/feed/{name}"))).await.unwrap());
    }
    assert_eq!(client.send(get("/feed/p")).await.unwrap_err().reason(), qmesh::Reason::Overloaded);
    drop(feeds);
    finish(mesh).await;
}
