//! A port's limits and shutdown.

use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http_body::Frame;
use http_body_util::{BodyExt as _, Full, StreamBody};
use qmesh_gateway::Limits;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use crate::{
    fixture::{
        Fixture, FullResponse, STEP_TIMEOUT, drain_at, eventually, open_gateway, post, with_cart,
        with_default_drain,
    },
    probe::Signals,
};

const SHORT: Duration = Duration::from_millis(300);
/// The first bytes of HTTP/2, with empty settings.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Starts a mesh whose gateway has the default limits, as modified by `change`.
async fn start_with_limits(change: impl FnOnce(&mut Limits)) -> (Fixture, Signals) {
    let (mut limits, signals) = (Limits::default(), Signals::new());
    change(&mut limits);
    (Fixture::start(open_gateway().limits(limits), |node| with_cart(signals.serve()(node))).await, signals)
}

fn endless_stream_request(arguments: &'static str) -> http::Request<Full<Bytes>> {
    post("/tests.Probe/Endless", &[], Full::from(arguments))
}

#[tokio::test]
async fn a_connection_that_goes_idle_at_any_stage_is_closed() {
    let (mesh, _) =
        start_with_limits(|limits| (limits.handshake_time, limits.idle_time) = (SHORT, SHORT)).await;
    let full_request = b"GET /openapi.json HTTP/1.1\r\nhost: localhost\r\n\r\n";
    let closed = [&b""[..], b"\x16\x03\x01", b"PRI * HT", &full_request[..30], full_request, PREFACE].map(
        async |bytes| {
            let mut stream = TcpStream::connect(mesh.address()).await.unwrap();
            stream.write_all(bytes).await.unwrap();
            assert!(timeout(STEP_TIMEOUT, stream.read_to_end(&mut Vec::new())).await.is_ok(), "{bytes:?}");
        },
    );
    futures_util::future::join_all(closed).await;
}

#[tokio::test]
async fn a_used_connection_outlasts_the_idle_timeout_unless_slots_are_scarce() {
    for (connections, keep_alive, is_kept) in
        [(8, 20 * STEP_TIMEOUT, true), (1, 20 * STEP_TIMEOUT, false), (8, SHORT, false)]
    {
        let (mesh, _) = start_with_limits(|limits| {
            (limits.connections, limits.idle_time, limits.keep_alive_time) =
                (connections, SHORT, Some(keep_alive));
        })
        .await;
        let mut stream = TcpStream::connect(mesh.address()).await.unwrap();
        stream.write_all(b"GET /qmesh/health HTTP/1.1\r\nhost: balancer\r\n\r\n").await.unwrap();
        let (mut response, patience) = (Vec::new(), if is_kept { 4 * SHORT } else { STEP_TIMEOUT });
        let closed = timeout(patience, stream.read_to_end(&mut response)).await;
        assert_eq!(closed.is_err(), is_kept, "{connections} slots for {keep_alive:?}");
        assert!(is_kept || response.ends_with(b"\r\nSERVING\n"));
    }
}

#[tokio::test]
async fn headers_that_cannot_be_metadata_are_left_out() {
    let (mesh, _) = start_with_limits(|_| ()).await;
    let large = "x".repeat(9000);
    let headers =
        [("tenant", "blue"), ("x-amzn-oidc-data", &large), ("$wsra", "192.0.2.1"), ("cf-ipcity", "Zürich")];
    let mut request = post("/tests.Probe/Seen", &headers, Full::<Bytes>::from("{}"));
    for name in ["x-latin-1", "tracestate"] {
        request.headers_mut().insert(name, http::HeaderValue::from_bytes(b"Z\xfcrich").unwrap());
    }
    let seen = FullResponse::read(mesh.http1(request).await).await.json();
    let metadata = seen.as_array().unwrap().iter().filter(|entry| entry.as_str().unwrap().contains('='));
    assert_eq!(metadata.collect::<Vec<_>>(), ["cf-ipcity=Zürich", "tenant=blue"]);
    let names: Vec<_> = (0..80).map(|number| format!("x-{number}")).collect();
    let many: Vec<_> = names.iter().map(|name| (name.as_str(), "1")).collect();
    assert_eq!(mesh.post_with("/tests.Probe/Seen", &many, "{}").await.status, StatusCode::OK);
}

#[tokio::test]
async fn a_call_may_outlast_the_idle_timeout() {
    let (mesh, _) = start_with_limits(|limits| limits.idle_time = SHORT).await;
    let slow = || post("/shop.Cart/Count", &[], Full::from(r#"{"to":1,"every_ms":5500}"#));
    let (first, second) = tokio::join!(mesh.http1(slow()), mesh.http2(slow()));
    for response in [first, second] {
        assert_eq!(FullResponse::read(response).await.text(), "{\"item\":1}\n{\"end\":true}\n");
    }
}

#[tokio::test]
async fn a_connection_beyond_the_limit_is_queued() {
    let (mesh, _) = start_with_limits(|limits| limits.connections = 1).await;
    let first = mesh.http1(endless_stream_request("{}")).await;
    let mut second = Box::pin(mesh.post("/shop.Cart/Total", "{}"));
    assert!(timeout(SHORT, &mut second).await.is_err());
    drop(first);
    assert_eq!(second.await.status, StatusCode::OK);
}

#[tokio::test]
async fn a_full_port_refuses_and_still_reports_its_health() {
    let limit = qmesh::limit::Limit::GatewayConnections;
    let limited = |node: qmesh::NodeBuilder| node.configure(|config| config.set_limit(limit, 1));
    let mesh =
        Fixture::start_with(open_gateway(), limited, |node| with_cart(Signals::new().serve()(node))).await;
    let _stream = mesh.http1(endless_stream_request("{}")).await;
    assert_eq!(mesh.get("/qmesh/health", &[]).await.status, StatusCode::OK);
    let refused = mesh.post("/shop.Cart/Total", "{}").await;
    assert_eq!(refused.status, StatusCode::SERVICE_UNAVAILABLE);
    assert!(refused.text().contains("gateway.connections=1"), "{refused:?}");
}

#[tokio::test]
async fn long_polls_at_the_limit_leave_room_for_other_methods() {
    let (mesh, signals) = start_with_limits(|limits| limits.calls = 8).await;
    let polls = futures_util::future::join_all((0..8).map(|_| mesh.post("/tests.Probe/Wait", "{}")));
    let others = async {
        for _ in 0..8 {
            signals.begun().await;
        }
        assert_eq!(mesh.post("/tests.Probe/Wait", "{}").await.status, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(mesh.post("/shop.Cart/Total", "{}").await.status, StatusCode::OK);
        (0..8).for_each(|_| signals.allow());
    };
    tokio::join!(polls, others);
}

#[tokio::test]
async fn a_disconnected_or_stalled_caller_loses_its_stream() {
    let (mesh, signals) = start_with_limits(|limits| limits.idle_time = SHORT).await;
    drop(mesh.http1(endless_stream_request("{}")).await);
    signals.dropped().await;
    drop(mesh.http2(endless_stream_request("{}")).await);
    signals.dropped().await;
    let _unread = mesh.http1(endless_stream_request(r#"{"length":100000}"#)).await;
    signals.dropped().await;
}

#[tokio::test]
async fn calls_and_streams_beyond_the_limit_are_unavailable_and_not_sent() {
    let (mesh, signals) = start_with_limits(|limits| (limits.calls, limits.streams) = (1, 1)).await;
    let assert_overloaded = |answer: FullResponse| {
        let problem = answer.json();
        assert_eq!(
            [&problem["code"], &problem["reason"], &problem["outcome"]],
            ["UNAVAILABLE", "overloaded", "not_sent"]
        );
    };
    let stream = mesh.http1(endless_stream_request("{}")).await;
    assert_overloaded(mesh.post("/shop.Cart/List", "{}").await);
    let second = async {
        signals.begun().await;
        assert_overloaded(mesh.post("/shop.Cart/Total", "{}").await);
        signals.allow();
    };
    assert_eq!(tokio::join!(mesh.post("/tests.Probe/Wait", "{}"), second).0.text(), "true");
    assert_eq!(mesh.post("/shop.Cart/Total", "{}").await.status, StatusCode::OK);
    drop(stream);
    eventually("the stream slot is free", async || {
        mesh.post("/shop.Cart/List", "{}").await.status == StatusCode::OK
    })
    .await;
}

#[tokio::test]
async fn bodies_are_limited_in_size_total_size_and_read_time() {
    let (mesh, _) = start_with_limits(|limits| {
        (limits.message_bytes_max, limits.bodies_bytes_max, limits.body_time) = (100, 50, SHORT);
    })
    .await;
    let long = format!("{{{}}}", " ".repeat(99));
    assert_eq!(mesh.post("/shop.Cart/Total", &long).await.status, StatusCode::PAYLOAD_TOO_LARGE);
    let line = mesh.post_with("/shop.Cart/AddMany", &[("content-type", "application/jsonl")], &long).await;
    assert_eq!(line.json()["reason"], "too_large");
    // These bodies declare no length, and never end.
    for (bytes, reason) in [(101, "too_large"), (51, "overloaded"), (1, "deadline_exceeded")] {
        let (sender, frames) = qmesh::stream(1);
        sender.send(Frame::data(Bytes::from(" ".repeat(bytes)))).await.unwrap();
        let answer =
            FullResponse::read(mesh.http2(post("/shop.Cart/Total", &[], StreamBody::new(frames))).await)
                .await;
        assert_eq!([&answer.json()["reason"], &answer.json()["outcome"]], [reason, "not_sent"]);
    }
}

#[tokio::test]
async fn the_total_size_of_in_flight_arguments_is_limited() {
    let (mesh, signals) = start_with_limits(|limits| limits.bodies_bytes_max = 50_000).await;
    let large = format!(r#"{{"text":"{}"}}"#, "x".repeat(30_000));
    let keep = async || mesh.post("/tests.Probe/Keep", &large).await;
    let others = async {
        signals.begun().await;
        let problem = keep().await.json();
        assert_eq!([&problem["reason"], &problem["outcome"]], ["overloaded", "not_sent"]);
        assert_eq!(mesh.post("/shop.Cart/Total", "{}").await.status, StatusCode::OK);
        signals.allow();
    };
    assert_eq!(tokio::join!(Box::pin(keep()), Box::pin(others)).0.text(), "true");
    signals.allow();
    assert_eq!(keep().await.text(), "true");
}

#[tokio::test]
async fn a_websocket_needs_a_valid_handshake_and_a_free_slot() {
    let (mesh, _) = start_with_limits(|limits| limits.websockets = 1).await;
    let upgrade = async |version| {
        let request = http::Request::get("/qmesh/socket").header("connection", "keep-alive, Upgrade");
        let request =
            request.header("upgrade", "websocket").header("sec-websocket-protocol", "other, qmesh.v1");
        let request = request.header("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA==");
        mesh.http1(request.header("sec-websocket-version", version).body(Full::<Bytes>::default()).unwrap())
            .await
    };
    assert_eq!(upgrade("8").await.status(), StatusCode::BAD_REQUEST);
    let first = upgrade("13").await;
    assert_eq!(first.headers()["sec-websocket-protocol"], "qmesh.v1");
    let socket = hyper::upgrade::on(first).await.unwrap();
    assert_eq!(upgrade("13").await.status(), StatusCode::SERVICE_UNAVAILABLE);
    drop(socket);
    eventually("the WebSocket slot is free", async || {
        upgrade("13").await.status() == StatusCode::SWITCHING_PROTOCOLS
    })
    .await;
}

#[tokio::test]
async fn a_timeout_is_capped_at_the_limit() {
    let (mesh, _) = start_with_limits(|limits| limits.call_time = SHORT).await;
    let answer =
        mesh.post_with("/tests.Probe/Wait", &[("qmesh-timeout-ms", &u64::MAX.to_string())], "{}").await;
    assert_eq!(answer.status, StatusCode::GATEWAY_TIMEOUT);
}

#[tokio::test]
async fn a_drain_closes_the_port_finishes_calls_and_fails_streams() {
    let (mesh, signals) = start_with_limits(|_| {}).await;
    let _silent = TcpStream::connect(mesh.address()).await.unwrap();
    let streams =
        [mesh.http1(endless_stream_request("{}")).await, mesh.http2(endless_stream_request("{}")).await];
    let drain = async {
        signals.begun().await;
        let allow = async {
            eventually("the port closes", async || TcpStream::connect(mesh.address()).await.is_err()).await;
            signals.allow();
        };
        tokio::join!(mesh.front.shutdown(), allow);
    };
    assert_eq!(tokio::join!(mesh.post("/tests.Probe/Wait", "{}"), Box::pin(drain)).0.text(), "true");
    for stream in streams {
        let problem = FullResponse::read(stream).await.json()["error"].take();
        assert_eq!([&problem["code"], &problem["reason"]], ["UNKNOWN", "unavailable"], "{problem}");
    }
}

#[tokio::test]
async fn a_drain_fails_a_stream_that_is_older_than_its_timeout() {
    let signals = Signals::new();
    let mesh = Fixture::start_with(open_gateway(), with_default_drain, signals.serve()).await;
    let stream = mesh.http1(endless_stream_request("{}")).await;
    let response = drain_at(&mesh.front, Duration::from_secs(26), FullResponse::read(stream)).await;
    assert_eq!(response.json()["error"]["reason"], "unavailable");
}

#[tokio::test]
async fn a_drain_does_not_wait_for_idle_connections() {
    let long_drain =
        |node: qmesh::NodeBuilder| node.configure(|config| config.drain_timeout = 2 * STEP_TIMEOUT);
    let mesh = Fixture::start_with(open_gateway(), long_drain, with_cart).await;
    let mut idle = Vec::new();
    for bytes in [&b""[..], b"\x16", b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n", PREFACE] {
        let mut stream = TcpStream::connect(mesh.address()).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        idle.push(stream);
    }
    assert_eq!(mesh.post("/shop.Cart/Total", "{}").await.status, StatusCode::OK);
    timeout(STEP_TIMEOUT, mesh.front.shutdown()).await.unwrap();
}

#[tokio::test]
async fn a_dropped_port_ends_its_connections_and_their_calls() {
    let (mesh, signals) = start_with_limits(|_| {}).await;
    let stream = mesh.http2(endless_stream_request("{}")).await;
    drop(mesh.port);
    assert!(timeout(STEP_TIMEOUT, stream.into_body().collect()).await.unwrap().is_err());
    signals.dropped().await;
}
