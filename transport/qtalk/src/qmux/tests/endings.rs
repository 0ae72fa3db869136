//! Session shutdown, as seen by the application and by the peer.

use std::time::Duration;

use futures_util::FutureExt;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, duplex},
    time::{Instant, sleep, timeout},
};

use super::{
    FIRST, OPEN_7, hex,
    sessions::{LONG, accepted, channel, expect, pair, read_all},
};
use crate::{
    ChannelError, Config, Session, SessionError,
    qmux::{Machine, Violation},
};

#[tokio::test(start_paused = true)]
async fn queued_data_arrives_after_the_last_handle_is_dropped() {
    let (left, right) = pair(Config::default());
    let (mut near, mut far) = channel(&left, &right).await;
    drop(left);
    near.write(vec![7; 1 << 20].into()).await.unwrap();
    drop(near);
    assert!(matches!(right.closed().await, SessionError::PeerClosed));
    assert!(read_all(&mut far).await.unwrap() == vec![7; 1 << 20]);
}

#[tokio::test(start_paused = true)]
async fn closed_waits_until_data_blocked_on_flow_control_is_written() {
    // `accepted` returns a session that has accepted this OPEN message, the channel, and the raw stream on
    // which the test acts as the peer.
    let (session, mut channel, mut peer) = accepted("64 00000007 00000000 01000000").await;
    assert!(channel.write("zz".into()).now_or_never().is_none());
    channel.close_write();
    session.close();
    assert!(session.is_closed() && timeout(Duration::from_secs(4), session.closed()).await.is_err());
    peer.write_all(&hex("67 00000000 00000002")).await.unwrap();
    expect(&mut peer, "68 00000007 00000002 7a7a 69 00000007").await;
    assert_eq!(peer.read(&mut [0]).await.unwrap(), 0);
    // After the peer's CLOSE, the session need not wait for the peer's stream to end.
    let start = Instant::now();
    peer.write_all(&hex("6a 00000000")).await.unwrap();
    assert!(matches!(session.closed().await, SessionError::Closed));
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_gets_all_data_that_a_dropped_writer_accepted() {
    let (left, right) = pair(Config { window_bytes_max: 100, ..Config::default() });
    let (mut near, mut far) = channel(&left, &right).await;
    let writing = async move { near.write_all(&[7; 130]).await.unwrap() };
    let reading = async {
        sleep(LONG).await;
        read_all(&mut far).await.unwrap()
    };
    let ((), read) = timeout(2 * LONG, async { tokio::join!(writing, reading) }).await.unwrap();
    assert_eq!(read, [7; 130]);
}

/// The session lingers because, on TCP, a WINDOW_ADJUST that arrives at a closed socket causes a reset, which
/// loses the data in flight.
#[tokio::test(start_paused = true)]
async fn a_closed_session_lingers_while_the_peer_reads_until_a_timeout() {
    for (adjusts, expected) in [(0, 1000), (4, 3800), (20, 5000)] {
        let (session, mut channel, mut peer) = accepted(OPEN_7).await;
        channel.write("zz".into()).await.unwrap();
        channel.close();
        session.close();
        let start = Instant::now();
        let adjusting = async {
            for _ in 0..adjusts {
                sleep(Duration::from_millis(700)).await;
                if peer.write_all(&hex("67 00000000 00000000")).await.is_err() {
                    break;
                }
            }
        };
        let (waited, ()) = tokio::join!(session.closed().map(|_| start.elapsed()), adjusting);
        assert_eq!(waited, Duration::from_millis(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn close_times_out_with_an_error_if_the_peer_does_not_read() {
    let (session, mut channel, _peer) = accepted(OPEN_7).await;
    channel.write(vec![0; 10_000].into()).await.unwrap();
    sleep(LONG).await;
    assert!(!session.is_closed());
    let start = Instant::now();
    session.close();
    assert!(matches!(session.closed().await, SessionError::Stalled));
    assert_eq!(start.elapsed(), Config::default().close_timeout);
}

#[tokio::test(start_paused = true)]
async fn a_channel_truncated_by_the_session_end_does_not_look_complete() {
    let (left, right) = pair(Config::default());
    let (mut near, mut far) = channel(&left, &right).await;
    near.write("half".into()).await.unwrap();
    left.close();
    assert!(matches!(near.write("more".into()).await, Err(ChannelError::Session(SessionError::Closed))));
    drop(near);
    far.closed().await;
    assert_eq!(far.read().await.unwrap().unwrap(), "half");
    assert!(matches!(far.read().await, Err(ChannelError::Session(SessionError::PeerClosed))));
}

#[tokio::test(start_paused = true)]
async fn data_from_a_departed_peer_is_read_although_writes_fail() {
    let (ours, mut peer) = duplex(1 << 20);
    let session = Session::new(ours, Config::default());
    let data = hex("68 00000000 00000002 7a7a");
    peer.write_all(&[hex(OPEN_7), data, hex("69 00000000")].concat()).await.unwrap();
    drop(peer);
    assert!(matches!(session.closed().await, SessionError::PeerClosed));
    assert_eq!(read_all(&mut session.accept().await.unwrap()).await.unwrap(), b"zz");
    assert!(matches!(session.accept().await, Err(SessionError::PeerClosed)));
}

#[tokio::test(start_paused = true)]
async fn a_failed_write_ends_the_session_after_the_last_input() {
    let ((input, mut peer), (output, _)) = (duplex(1024), duplex(1024));
    let session = Session::new(tokio::io::join(input, output), Config::default());
    peer.write_all(&hex(OPEN_7)).await.unwrap();
    let mut channel = session.accept().await.unwrap();
    sleep(Duration::from_millis(500)).await;
    peer.write_all(&hex("68 00000000 00000002 7a7a")).await.unwrap();
    assert!(matches!(timeout(LONG, session.closed()).await, Ok(SessionError::Io(_))));
    assert_eq!(channel.read().await.unwrap().unwrap(), "zz");
}

/// This differs from Go, where only one caller of `Accept` is notified of the end, and a broken stream makes
/// a server panic.
#[tokio::test(start_paused = true)]
async fn a_violation_closes_the_stream_without_a_message_and_fails_all_handles() {
    let (session, channel, mut peer) = accepted("64 00000007 00000000 01000000").await;
    let (mut reader, mut writer) = channel.split();
    let closed = writer.closed();
    let violating = async {
        expect(&mut peer, "64 00000001 00100000 00080000").await;
        peer.write_all(&[99]).await.unwrap();
        assert_eq!(peer.read(&mut [0]).await.unwrap(), 0);
    };
    let waiting = async {
        tokio::join!(
            session.accept(),
            session.accept(),
            session.open(),
            reader.read(),
            writer.write("z".into())
        )
    };
    let ((first, second, opened, read, written), (), ()) =
        timeout(LONG, async { tokio::join!(waiting, closed, violating) }).await.unwrap();
    for result in [first, second, opened, session.accept().await, session.open().await] {
        assert!(matches!(result, Err(SessionError::Protocol(Violation::UnknownType(99)))));
    }
    for error in [read.unwrap_err(), written.unwrap_err()] {
        assert!(matches!(error, ChannelError::Session(SessionError::Protocol(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_opens_gets_backpressure_and_then_stalls_the_session() {
    let (ours, peer) = duplex(64 << 10);
    let session = Session::new(ours, Config { accept_queue_max: 0, ..Config::default() });
    let (mut input, mut output) = tokio::io::split(peer);
    let flood = hex(OPEN_7).repeat(260_000);
    let mut writing = std::pin::pin!(output.write_all(&flood));
    assert!(timeout(Duration::from_secs(20), &mut writing).await.is_err());
    let mut replies = vec![0; 260_000 * 5];
    timeout(LONG, async { tokio::try_join!(writing, input.read_exact(&mut replies)) })
        .await
        .unwrap()
        .unwrap();
    assert!(replies == hex("66 00000007").repeat(260_000));
    let start = Instant::now();
    assert!(timeout(LONG, output.write_all(&flood)).await.unwrap().is_err());
    assert!(matches!(session.closed().await, SessionError::Stalled));
    assert_eq!(start.elapsed().as_secs(), Config::default().stall_timeout.as_secs());
}

#[test]
fn a_session_ends_with_its_runtime() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let (left, _right) = runtime.block_on(async { pair(Config::default()) });
    drop(runtime);
    assert!(matches!(left.closed().now_or_never(), Some(SessionError::Closed)));
    assert!(matches!(left.accept().now_or_never(), Some(Err(SessionError::Closed))));
}

#[test]
fn a_shutdown_that_loses_data_reports_why() {
    let mut machine = Machine::accepted(OPEN_7);
    machine.writes(FIRST, "z").shut_down();
    machine.receives("63").assert_violation(Violation::UnknownType(99));

    let mut machine = Machine::accepted("64 00000007 00000000 01000000");
    machine.writes(FIRST, "z").shut_down();
    machine.end(SessionError::PeerClosed);
    assert!(matches!(machine.reason(), Some(SessionError::PeerClosed)));
}
