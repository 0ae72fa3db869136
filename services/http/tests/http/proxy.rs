//! Programs that call through a `Proxy`, on connections in memory.

use axum::{Router, extract::Request, routing::any};
use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use hyper_util::rt::TokioIo;
use qmesh::testing::Mesh;
use qmesh_http::Proxy;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex},
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use tokio_tungstenite::{
    WebSocketStream, client_async,
    tungstenite::{Message, handshake::server::create_response_with_body, protocol::Role},
};

use crate::fixture::*;

/// The handler takes hyper's upgrade itself, as axum's extractor does. The feature `ws` of axum would change the
/// features of crates that the whole workspace is built on.
#[tokio::test(start_paused = true)]
async fn a_websocket_reaches_a_router_and_outlasts_the_timeout() {
    let (sender, mut upgrades) = mpsc::channel(1);
    let router = Router::new().fallback(move |request: Request| async move {
        let response = create_response_with_body(&request, axum::body::Body::empty).unwrap();
        sender.send(hyper::upgrade::on(request)).await.unwrap();
        response
    });
    let mesh = serve(1, move |_| web(router.clone())).await;
    for node in [CALLER, SERVER] {
        let stream = connect(&mesh, &Proxy::new(&mesh.node(node)));
        let (mut near, _) = soon(client_async("ws://web.mesh/chat", stream)).await.unwrap();
        let upgraded = soon(upgrades.recv().await.unwrap()).await.unwrap();
        let mut far = WebSocketStream::from_raw_socket(TokioIo::new(upgraded), Role::Server, None).await;
        for message in [Message::text("hi"), Message::Binary(pattern(LONG))] {
            let (sent, received) = tokio::join!(soon(far.send(message.clone())), soon(near.next()));
            assert!(sent.is_ok() && received.unwrap().unwrap() == message);
            let (sent, received) = tokio::join!(soon(near.send(message.clone())), soon(far.next()));
            assert!(sent.is_ok() && received.unwrap().unwrap() == message);
            sleep(15 * SECOND).await;
        }
        drop(near);
        assert!(!matches!(soon(far.next()).await, Some(Ok(_))));
    }
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_drain_closes_a_websocket_with_1012_after_its_current_frame() {
    for node in [CALLER, SERVER] {
        let mut script = Scripted::start().await;
        let stream = connect(&script.mesh, &Proxy::new(&script.mesh.node(CALLER)));
        let (near, mut far) = tokio::join!(client_async("ws://web.mesh/", stream), async {
            let (request, respond) = script.accept().await;
            respond.send(create_response_with_body(&request, axum::body::Body::empty).unwrap()).unwrap();
            let upgraded = TokioIo::new(hyper::upgrade::on(request).await.unwrap());
            WebSocketStream::from_raw_socket(upgraded, Role::Server, None).await
        });
        let (mut near, _) = near.unwrap();
        let sent = [Message::Binary(pattern(LONG)), Message::Binary(pattern(300)), Message::text("hi")];
        let is_restart =
            |message| matches!(message, Message::Close(Some(frame)) if u16::from(frame.code) == 1012);
        let start = Instant::now();
        let serving = async {
            for message in &sent[..2] {
                far.send(message.clone()).await.unwrap();
            }
            far.get_mut().write_all(b"\x81\x02h").await.unwrap();
            sleep(2 * SECOND).await;
            far.get_mut().write_all(b"i\x81\x04late").await.unwrap();
            assert!(is_restart(far.next().await.unwrap().unwrap()));
            drop(far);
        };
        tokio::join!(script.mesh.stop(node), serving, async {
            for message in &sent {
                assert!(near.next().await.unwrap().unwrap() == *message);
            }
            assert!(is_restart(near.next().await.unwrap().unwrap()));
            assert!(near.next().await.is_none());
            drop(near);
        });
        assert!(start.elapsed() < 4 * SECOND);
        finish(script.mesh).await;
    }
}

#[tokio::test(start_paused = true)]
async fn pages_of_other_sites_and_hosts_outside_the_mesh_are_refused() {
    let mesh = serve(1, |_| web(echo())).await;
    let by_host = Proxy::new(&mesh.node(CALLER));
    let port = by_host.to("web").allow_host("dev.example");
    for (proxy, host, headers, expected) in [
        (&port, "localhost:9000", "", "200"),
        (&port, "[::1]:9000", "", "200"),
        (&port, "DEV.example:9000", "", "200"),
        (&port, "virtual.example", "", "200"),
        (&port, "other.example:9000", "", "403"),
        (&port, "localhost.other.example:9000", "", "403"),
        (&port, "localhost:9000", "origin: http://127.0.0.1:3000\r\n", "200"),
        (&port, "localhost:9000", "origin: https://dev.example\r\n", "200"),
        (&port, "localhost:9000", "origin: https://other.example\r\n", "403"),
        (&port, "localhost:9000", "origin: null\r\n", "403"),
        (&port, "localhost:9000", "sec-fetch-site: cross-site\r\nsec-fetch-dest: image\r\n", "403"),
        (&port, "localhost:9000", "sec-fetch-site: cross-site\r\nsec-fetch-dest: document\r\n", "200"),
        (&port, "localhost:9000", "origin: null\r\nsec-fetch-site: same-origin\r\n", "200"),
        (&port, "localhost:9000", "origin: null\r\nsec-fetch-site: cross-site\r\n", "403"),
        (&port, "virtual.example", "referer: http://virtual.example/page\r\n", "200"),
        (&by_host, "web.mesh", "referer: http://shop.mesh/page\r\n", "200"),
        (&by_host, "web.mesh", "referer: http://other.example/web.mesh\r\n", "403"),
        (&by_host, "WEB.mesh", "", "200"),
        (&by_host, "web.mesh", "origin: https://other.example\r\n", "403"),
        (&by_host, "other.example", "", "403"),
    ] {
        let (mut stream, mut line) = (connect(&mesh, proxy), [0; "HTTP/1.1 200".len()]);
        stream
            .write_all(format!("GET / HTTP/1.1\r\nhost: {host}\r\n{headers}\r\n").as_bytes())
            .await
            .unwrap();
        soon(stream.read_exact(&mut line)).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&line), format!("HTTP/1.1 {expected}"), "{host} {headers}");
    }
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn stalled_readers_beyond_the_budget_are_disconnected_and_small_requests_pass() {
    const BUDGET: usize = 16 << 20;
    let router = echo().route("/endless", any(|| async { endless(&Counter::default()) }));
    let mesh = Mesh::builder().nodes(2).furnish(move |site, node| match site.number() {
        CALLER => node.configure(|config| config.limits.memory_budget_bytes = Some(BUDGET)),
        _ => node.serve(web(router.clone())),
    });
    let mesh = mesh.build().await;
    let (proxy, mut readers) = (Proxy::new(&mesh.node(CALLER)), Vec::new());
    for _ in 0..60 {
        let (mut near, far) = duplex(INLINE);
        near.write_all(b"GET /endless HTTP/1.1\r\nhost: web.mesh\r\n\r\n").await.unwrap();
        readers.push((near, mesh.node(CALLER).spawn(proxy.serve(far))));
        sleep(SECOND / 4).await;
    }
    let open = readers.iter().filter(|(_, serving)| !serving.is_finished()).count();
    assert!((5..40).contains(&open), "{open}");
    let (mut stream, mut line) = (connect(&mesh, &proxy), [0; "HTTP/1.1 200".len()]);
    stream.write_all(b"GET / HTTP/1.1\r\nhost: web.mesh\r\n\r\n").await.unwrap();
    soon(stream.read_exact(&mut line)).await.unwrap();
    assert_eq!(&line, b"HTTP/1.1 200");
    drop((readers, stream));
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_sends_no_request_is_disconnected() {
    let mesh = serve(1, |_| web(echo())).await;
    let proxy = Proxy::new(&mesh.node(CALLER));
    for sent in ["", "PRI * HT", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "GET / HTTP/1.1\r\n"] {
        let (mut stream, start) = (connect(&mesh, &proxy), Instant::now());
        stream.write_all(sent.as_bytes()).await.unwrap();
        timeout(61 * SECOND, stream.read_to_end(&mut Vec::new())).await.unwrap().unwrap();
        assert!(start.elapsed() >= 60 * SECOND, "{sent}");
    }
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_h2c_connection_closes_after_its_download() {
    let (mut script, (sender, body)) = (Scripted::start().await, pipe());
    let stream = connect(&script.mesh, &Proxy::new(&script.mesh.node(CALLER)));
    let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
    let connection = script.mesh.node(CALLER).spawn(connection);
    let (response, _) =
        client.send_request(Request::get("http://web.mesh/").body(()).unwrap(), true).unwrap();
    script.accept().await.1.send(http::Response::new(body)).unwrap();
    let mut download = soon(response).await.unwrap().into_body();
    sleep(12 * 60 * SECOND).await;
    sender.send("late".into()).await.unwrap();
    sender.finish();
    assert_eq!(soon(download.data()).await.unwrap().unwrap(), "late");
    assert!(soon(connection).await.is_ok());
    finish(script.mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_stalled_upload_gets_408() {
    let mesh = serve(1, |_| web(Router::new().fallback(async |whole: Bytes| whole))).await;
    let proxy = Proxy::new(&mesh.node(CALLER));
    for rest in [
        "content-length: 9\r\n\r\na",
        "content-length: 900000\r\n\r\na",
        "transfer-encoding: chunked\r\n\r\n",
    ] {
        let (mut stream, mut response) = (connect(&mesh, &proxy), String::new());
        stream.write_all(format!("POST / HTTP/1.1\r\nhost: web.mesh\r\n{rest}").as_bytes()).await.unwrap();
        timeout(75 * SECOND, stream.read_to_string(&mut response)).await.unwrap().unwrap();
        assert!(response.starts_with("HTTP/1.1 408"), "{response}");
    }
    finish(mesh).await;
}

pub(crate) fn connect(mesh: &Mesh, proxy: &Proxy) -> DuplexStream {
    let (near, far) = duplex(INLINE);
    mesh.node(CALLER).spawn(proxy.serve(far));
    near
}
