//! Peers that send garbage, send too much, stall or do not read, while other peers keep calling.

use std::time::Duration;

use bytes::Bytes;
use qmesh_qtalk::{Config, Dialer, Peer};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::harness::{CBOR, Harness, TCP, call, proceed, with_timeout};
use crate::fixture::eventually;

const SHORT: Duration = Duration::from_millis(300);
/// The length-prefixed header frame of a call to `echo.Echo.Say`.
const SAY_HEADER: &[u8] = b"\0\0\0\x15{\"S\":\"echo.Echo.Say\"}";

async fn assert_served(peer: &Peer) {
    assert_eq!(call(peer, "echo.Echo.Say", json!(["hi"])).await.unwrap(), "hi");
}

/// Sends bytes on a new channel, and reads the channel to its end.
async fn response_to(peer: &Peer, bytes: &[u8]) -> String {
    let (mut channel, mut response) = (peer.session().open().await.unwrap(), Vec::new());
    channel.write(Bytes::copy_from_slice(bytes)).await.unwrap();
    with_timeout(channel.read_to_end(&mut response)).await.unwrap();
    String::from_utf8_lossy(&response).into_owned()
}

#[tokio::test]
async fn invalid_qmux_closes_only_its_own_session() {
    let harness = Harness::open(&[TCP]).await;
    let other = harness.peer().await;
    let huge_data = b"\x64\0\0\0\0\x40\0\0\0\x01\0\0\0\x68\0\0\0\0\xff\xff\xff\xff";
    for bytes in [&b"POST /echo.Echo/Say HTTP/1.1\r\nhost: localhost\r\n\r\n"[..], &[0xff; 64], huge_data] {
        let mut socket = TcpStream::connect(harness.socket()).await.unwrap();
        socket.write_all(bytes).await.unwrap();
        let _ended_or_reset = with_timeout(socket.read_to_end(&mut Vec::new())).await;
        assert_served(&other).await;
    }
}

#[tokio::test]
async fn a_malformed_oversized_or_stalled_call_does_not_affect_others() {
    let harness =
        Harness::limited(|limits| (limits.message_bytes_max, limits.body_time) = (1000, SHORT)).await;
    let (peer, other) = (harness.peer().await, harness.peer().await);
    let cases = [
        (b"\0\0\0\x02{]".to_vec(), "the call was not read"),
        (b"\xff\xff\xff\xff".to_vec(), "longer than the limit"),
        ([SAY_HEADER, b"\0\0\x03\xe9"].concat(), "longer than the limit of 1000"),
        (b"\0\0".to_vec(), "stalled"),
        ([SAY_HEADER, b"\0\0\0\x06[\""].concat(), "stalled"),
    ];
    let cases = cases.map(async |(bytes, why)| {
        let response = response_to(&peer, &bytes).await;
        assert!(response.contains(why), "{response}");
    });
    futures_util::future::join_all(cases).await;
    assert_served(&other).await;
    assert!(!peer.session().is_closed());
}

#[tokio::test]
async fn an_item_that_never_ends_fails_its_upload() {
    let mut harness = Harness::limited(|limits| limits.body_time = SHORT).await;
    let peer = harness.peer().await;
    // `proceed` starts a streaming call. `Observe` reports each read of its upload to `harness.observed`.
    let mut upload = proceed(&peer, "tests.Kinds.Observe", Value::Null).await;
    upload.writer.write_raw(Bytes::from_static(b"\0\0\0\x09123")).await.unwrap();
    harness.observed().await.unwrap_err();
}

#[tokio::test]
async fn deep_values_are_refused() {
    let harness = Harness::open(&[TCP, CBOR]).await;
    let json = format!("{}null{}", "[".repeat(50_000), "]".repeat(50_000));
    for (index, deep) in
        [json.into_bytes(), [vec![0x81; 50_000], vec![0xf6]].concat()].into_iter().enumerate()
    {
        let peer = harness.peer_at(index, Dialer::new()).await;
        let error = with_timeout(peer.call_frame("tests.Kinds.Mirror", deep.into())).await.unwrap_err();
        assert!(error.to_string().contains("not sent: "), "{error}");
        assert_served(&peer).await;
    }
}

#[tokio::test]
async fn calls_per_session_and_streams_per_gateway_are_limited() {
    let harness = Harness::limited(|limits| (limits.requests_per_connection, limits.streams) = (2, 2)).await;
    let (greedy, other) = (harness.peer().await, harness.peer().await);
    let endless = || proceed(&greedy, "tests.Probe.Endless", Value::Null);
    let open = [endless().await, endless().await];
    let refused = call(&greedy, "echo.Echo.Say", json!(["hi"])).await.unwrap_err();
    assert!(refused.contains("2 calls of this session are running"), "{refused}");
    assert_served(&other).await;
    let refused = call(&other, "shop.Cart.List", Value::Null).await.unwrap_err();
    assert_eq!(refused, "not sent: the gateway has too many streams in flight");
    drop(open);
    eventually("a call slot is free", async || call(&greedy, "shop.Cart.List", Value::Null).await.is_ok())
        .await;
}

#[tokio::test]
async fn an_idle_session_is_evicted_when_the_listener_is_full() {
    let harness = Harness::limited(|limits| (limits.connections, limits.handshake_time) = (2, SHORT)).await;
    let busy = harness.peer().await;
    let _stream = proceed(&busy, "tests.Probe.Endless", Value::Null).await;
    let mut silent = TcpStream::connect(harness.socket()).await.unwrap();
    let waiting = harness.peer().await;
    assert_served(&waiting).await;
    assert_eq!(
        silent.read(&mut [0]).await.unwrap(),
        0,
        "the idle connection must be closed before a third peer is served"
    );
    assert_served(&busy).await;
}

#[tokio::test]
async fn buffered_large_frames_are_limited_in_total_and_small_calls_succeed() {
    let harness =
        Harness::limited(|limits| (limits.bodies_bytes_max, limits.sessions_bytes_max) = (100_000, 150_000))
            .await;
    let other = harness.peer().await;
    let refusal =
        async |selector, arguments| call(&other, selector, arguments).await.err().unwrap_or_default();

    // Use up the memory budget with calls whose arguments never finish arriving. The gateway may refuse such
    // a call while a call from `other` holds part of the budget, so each attempt starts a new one.
    let hoarder = harness.peer().await;
    let unfinished = Bytes::from([SAY_HEADER, &99_000_u32.to_be_bytes(), &[b' '; 90_000]].concat());
    let held = parking_lot::Mutex::new(Vec::new());
    eventually("the memory budget for arguments is used up", async || {
        let mut channel = hoarder.session().open().await.unwrap();
        let _refused = channel.write(unfinished.clone()).await;
        held.lock().push(channel);
        refusal("echo.Echo.Say", json!(["x".repeat(20_000)])).await.contains("send fewer large frames")
    })
    .await;
    assert_served(&other).await;
    drop(held);

    // Use up the memory budget for responses by never reading them.
    let mut config = Config::default();
    config.window_bytes_max = 1000;
    let not_reading = harness.peer_at(0, Dialer::new().config(config)).await;
    let _unread = proceed(&not_reading, "tests.Probe.Endless", json!([70_000])).await;
    let is_full =
        async || refusal("tests.Kinds.Text", json!([20_000])).await.contains("cannot buffer a response");
    eventually("the memory budget for responses is used up", is_full).await;
    assert_served(&other).await;
    not_reading.session().close();
    eventually("the memory is released", async || !is_full().await).await;
}
