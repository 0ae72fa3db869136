//! A tunnel has TCP semantics: each direction closes independently, and resets propagate.

use std::{io::ErrorKind, time::Duration};

use qmesh_services::tunnel::End;
use qmesh_test_support::wait::until;
use socket2::SockRef;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, Interest},
    net::TcpStream,
    task::JoinSet,
    time::timeout,
};

// `Scene` is the test fixture: an in-memory mesh. `in_time` awaits a future, and panics on a timeout.
use super::scene::{Scene, WAIT_MAX, accept, ask, in_time, socket};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_bytes_arrive_in_both_directions_at_once() {
    let scene = Scene::new();
    let (server, _host, _app, port) = scene.tunnel().await;
    let all: Vec<u8> = (0..5_000_000_u32).flat_map(|number| [number.to_le_bytes()[0], 7]).collect();
    let echo = async {
        let mut stream = accept(&server).await;
        let (mut from, mut to) = stream.split();
        tokio::io::copy(&mut from, &mut to).await.unwrap();
        to.shutdown().await.unwrap();
    };
    let client = async {
        let mut stream = TcpStream::connect(socket(port.address())).await.unwrap();
        let (mut from, mut to) = stream.split();
        let sending = async {
            to.write_all(&all).await.unwrap();
            to.shutdown().await.unwrap();
        };
        let mut back = Vec::new();
        let (_sent, read) = tokio::join!(sending, from.read_to_end(&mut back));
        read.unwrap();
        back
    };
    let ((), back) = in_time(async { tokio::join!(echo, client) }).await;
    assert!(back == all, "{} of {} bytes came back", back.len(), all.len());
    // `until` polls until the condition holds. `ends` counts the closed connections by close reason.
    until(WAIT_MAX, || port.connections().ends.contains_key(&End::Finished)).await;
    let counted = port.connections();
    let length = u64::try_from(all.len()).unwrap();
    assert_eq!((counted.sent_bytes, counted.received_bytes, counted.open.len()), (length, length, 0));
}

/// No later bytes and no FIN follow a request, so a relay that missed a part of it would wait forever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_around_each_buffer_size_are_answered_on_concurrent_connections() {
    let scene = Scene::new();
    let (server, _host, _app, port) = scene.tunnel().await;
    let mut tasks = JoinSet::new();
    for number in 0..8 {
        let mut client = TcpStream::connect(socket(port.address())).await.unwrap();
        tasks.spawn(async move {
            for length in (0..18).flat_map(|power| [1 << power, (1 << power) + 1, (2 << power) - 1]) {
                let (request, mut reply) = (vec![number; length], vec![u8::MAX; length]);
                let (mut from, mut to) = client.split();
                tokio::try_join!(to.write_all(&request), from.read_exact(&mut reply)).unwrap();
                assert!(reply == request, "the reply to {length} bytes differs");
            }
        });
        let (mut from, mut to) = accept(&server).await.into_split();
        tasks.spawn(async move { assert!(tokio::io::copy(&mut from, &mut to).await.unwrap() > 0) });
    }
    in_time(tasks.join_all()).await;
}

#[tokio::test]
async fn the_bytes_after_urgent_data_are_forwarded() {
    let scene = Scene::new();
    let (server, _host, _app, port) = scene.tunnel().await;
    let mut client = TcpStream::connect(socket(port.address())).await.unwrap();
    client.set_nodelay(true).unwrap();
    client.write_all(b"a").await.unwrap();
    let mut stream = accept(&server).await;
    // There is no await between the sends, so the relay finds both in its socket.
    SockRef::from(&client).send_out_of_band(b"b!").unwrap();
    SockRef::from(&client).send(b"c").unwrap();
    let mut received = [0; 3];
    in_time(stream.read_exact(&mut received)).await.unwrap();
    assert_eq!(&received, b"abc");
}

#[tokio::test]
async fn the_server_can_reply_after_the_client_half_closes() {
    let scene = Scene::new();
    let (server, _host, _app, port) = scene.tunnel().await;
    let served = async {
        let mut stream = accept(&server).await;
        let mut request = String::new();
        stream.read_to_string(&mut request).await.unwrap();
        for part in ["you ", "said ", &request] {
            stream.write_all(part.as_bytes()).await.unwrap();
        }
    };
    let stream = TcpStream::connect(socket(port.address())).await.unwrap();
    // `ask` sends the bytes, closes the write half, and reads the reply.
    let (reply, ()) = tokio::join!(ask(stream, b"hello"), served);
    assert_eq!(reply.unwrap(), b"you said hello");
}

#[tokio::test]
async fn the_client_can_keep_sending_after_the_server_half_closes() {
    let scene = Scene::new();
    let (server, _host, _app, port) = scene.tunnel().await;
    let mut client = TcpStream::connect(socket(port.address())).await.unwrap();
    client.write_all(b"a").await.unwrap();
    let mut stream = accept(&server).await;
    stream.shutdown().await.unwrap();
    assert_eq!(in_time(client.read(&mut [0; 8])).await.unwrap(), 0);
    client.write_all(b"bc").await.unwrap();
    client.shutdown().await.unwrap();
    let mut rest = Vec::new();
    in_time(stream.read_to_end(&mut rest)).await.unwrap();
    assert_eq!(rest, b"abc");
}

#[tokio::test]
async fn a_reset_by_the_client_resets_the_server() {
    let scene = Scene::new();
    let (server, _host, _app, port) = scene.tunnel().await;
    let mut client = TcpStream::connect(socket(port.address())).await.unwrap();
    client.write_all(b"a").await.unwrap();
    let mut stream = accept(&server).await;
    in_time(stream.read_exact(&mut [0])).await.unwrap();
    client.set_zero_linger().unwrap();
    drop(client);
    assert_eq!(in_time(stream.read(&mut [0])).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    until(WAIT_MAX, || port.connections().ends.contains_key(&End::ClientReset)).await;
}

#[tokio::test]
async fn a_reset_after_a_half_close_still_reaches_the_server() {
    let scene = Scene::new();
    let (server, _host, _app, port) = scene.tunnel().await;
    let mut client = TcpStream::connect(socket(port.address())).await.unwrap();
    client.write_all(b"a").await.unwrap();
    client.shutdown().await.unwrap();
    let mut stream = accept(&server).await;
    in_time(stream.read_to_end(&mut Vec::new())).await.unwrap();
    client.set_zero_linger().unwrap();
    drop(client);
    // The server sees the reset without having written anything.
    in_time(stream.ready(Interest::ERROR)).await.unwrap();
    until(WAIT_MAX, || port.connections().ends.contains_key(&End::ClientReset)).await;
}

#[tokio::test]
async fn a_reset_by_the_server_reaches_the_client_after_earlier_data() {
    let scene = Scene::new();
    let (server, _host, _app, port) = scene.tunnel().await;
    let mut client = TcpStream::connect(socket(port.address())).await.unwrap();
    client.write_all(b"a").await.unwrap();
    let mut stream = accept(&server).await;
    stream.write_all(b"b").await.unwrap();
    in_time(client.read_exact(&mut [0])).await.unwrap();
    stream.set_zero_linger().unwrap();
    drop(stream);
    assert_eq!(in_time(client.read(&mut [0])).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    until(WAIT_MAX, || port.connections().ends.contains_key(&End::ServerReset)).await;
}

#[tokio::test]
async fn a_client_that_does_not_read_applies_backpressure_to_the_server() {
    let scene = Scene::new();
    let (server, _host, _app, port) = scene.tunnel().await;
    let mut client = TcpStream::connect(socket(port.address())).await.unwrap();
    client.write_all(b"a").await.unwrap();
    let mut stream = accept(&server).await;
    in_time(stream.read_exact(&mut [0])).await.unwrap();
    let (mut sent, chunk) = (0, vec![1; 64 * 1024]);
    while let Ok(written) = timeout(Duration::from_secs(1), stream.write(&chunk)).await {
        sent += written.unwrap();
        assert!(sent < 64 << 20, "backpressure did not stop the server");
    }
    drop(stream);
    let mut rest = Vec::new();
    in_time(client.read_to_end(&mut rest)).await.unwrap();
    assert_eq!(rest.len(), sent, "nothing is lost");
}

#[tokio::test]
async fn the_last_reply_of_a_server_reaches_a_client_that_still_sends() {
    let scene = Scene::new();
    let (server, _host, _app, port) = scene.tunnel().await;
    let mut client = TcpStream::connect(socket(port.address())).await.unwrap();
    client.write_all(b"a").await.unwrap();
    let mut stream = accept(&server).await;
    let chunk = vec![1; 64 * 1024];
    while let Ok(written) = timeout(Duration::from_millis(300), client.write(&chunk)).await {
        written.unwrap();
    }
    stream.write_all(b"too large").await.unwrap();
    // Closing with unread bytes sends a reset.
    drop(stream);
    let mut reply = Vec::new();
    let read_result = in_time(client.read_to_end(&mut reply)).await;
    assert_eq!(
        (&reply[..], read_result.unwrap_err().kind()),
        (&b"too large"[..], ErrorKind::ConnectionReset)
    );
}
