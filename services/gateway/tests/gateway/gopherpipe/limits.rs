//! The port's limits: a hostile connection uses limited time and memory, and does not affect others.

use std::time::Duration;

use qmesh_gateway::Limits;
use tokio::time::sleep;

use super::{
    client::{CLOSE, DATA, Harness, call, frame, text},
    login, login_response, with_chat,
};
use crate::fixture::{eventually, open_gateway};

const SHORT: Duration = Duration::from_millis(100);
const CONNECTIONS: &str = "gopherpipe_connections";
const BROKEN: &str = "connections_broken_total";
const HELD_BYTES: &str = "sessions_held_bytes";

async fn limited(change: impl FnOnce(&mut Limits)) -> Harness {
    let mut limits = Limits::default();
    change(&mut limits);
    Harness::start(open_gateway().limits(limits), with_chat).await
}

#[tokio::test]
async fn an_invalid_header_closes_the_connection_before_any_payload() {
    let harness = limited(|_| {}).await;
    for bytes in
        [&b"\x01\x00\xa0\x00\x01"[..], b"\x02\xff\xff\xff\xff", b"\x07\0\0\0\0", b"SSH-2.0-client\r\n"]
    {
        let mut client = harness.connect().await;
        client.send(bytes).await;
        client.expect_error("not sent: this is not a GopherPipe frame").await;
        assert_eq!(client.rest().await, b"");
    }
    eventually("all four connections are counted as broken", async || harness.metric(BROKEN, "") == 4).await;
}

#[tokio::test]
async fn an_oversized_request_or_response_fails_but_the_connection_stays_open() {
    let harness =
        limited(|limits| (limits.message_bytes_max, limits.sessions_bytes_max) = (1000, 100_000)).await;
    let mut client = harness.connect().await;
    client
        .send(
            &[frame(DATA, &vec![0; 10 << 20]), call("Chat", "LongText", 1, &text("60000")), login(2)]
                .concat(),
        )
        .await;
    client.expect_error("not sent: the call has more than 1000 bytes").await;
    client.expect_error("the call has run, but its answer cannot be sent").await;
    assert_eq!(client.frame().await, login_response(2));
    assert_eq!(harness.metric("calls_ended_total", "RESOURCE_EXHAUSTED"), 1);
}

#[tokio::test]
async fn partial_frames_use_only_their_callers_share_and_do_not_block_small_calls() {
    let harness = limited(|limits| limits.sessions_bytes_max = 300_000).await;
    let large = frame(DATA, &vec![0; 100_000]);
    let (mut header_only, mut almost_complete, mut other) =
        (harness.connect().await, harness.connect().await, harness.connect().await);
    header_only.send(&large[..100]).await;
    almost_complete.send(&large[..large.len() - 1]).await;
    eventually("one frame is held", async || harness.metric(HELD_BYTES, "") == 100_000).await;
    other.send(&[large, login(1)].concat()).await;
    other.expect_error("not sent: the gateway holds too many large frames of this caller").await;
    assert_eq!(other.frame().await, login_response(1));
    drop(almost_complete);
    eventually("the memory is free", async || harness.metric(HELD_BYTES, "") == 0).await;
}

#[tokio::test]
async fn slow_frames_slow_handshakes_and_stalled_readers_time_out() {
    let harness =
        limited(|limits| (limits.body_time, limits.handshake_time, limits.idle_time) = (SHORT, SHORT, SHORT))
            .await;
    let (mut slow, mut slow_handshake, mut not_reading) =
        (harness.connect().await, harness.connect().await, harness.connect().await);
    slow.send(&login(1)[..20]).await;
    slow_handshake.send(b"\x16\x03\x01").await;
    not_reading.send(&call("Chat", "LongText", 1, &text("1000000")).repeat(100)).await;
    slow.expect_error("not sent: the frame did not arrive within 100").await;
    assert_eq!(slow_handshake.rest().await, b"");
    eventually("all three connections are closed", async || harness.metric(BROKEN, "") == 3).await;
}

#[tokio::test]
async fn idle_connections_stay_open_until_slots_run_low() {
    let harness =
        limited(|limits| (limits.connections, limits.handshake_time, limits.idle_time) = (4, SHORT, SHORT))
            .await;
    let (mut unused, mut pausing) = (harness.connect().await, harness.connect().await);
    pausing.send(&login(1)).await;
    assert_eq!(pausing.frame().await, login_response(1));
    // Wait for several multiples of both timeouts.
    sleep(3 * SHORT).await;
    for client in [&mut unused, &mut pausing] {
        client.send(&login(2)).await;
        assert_eq!(client.frame().await, login_response(2));
    }
    assert_eq!(harness.metric(CONNECTIONS, ""), 2);

    let mut idle_clients = Vec::new();
    for bytes in [&b""[..], b"", b"\x01\0", b"\x01\0", b"", b"\x02\0\0\0\0"] {
        idle_clients.push(harness.connect().await);
        idle_clients.last_mut().unwrap().send(bytes).await;
    }
    let mut late = harness.connect().await;
    late.send(&[login(3), frame(CLOSE, b"")].concat()).await;
    assert_eq!(late.frame().await, login_response(3));
}
