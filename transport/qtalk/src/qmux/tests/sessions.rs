//! Sessions and channels with their driver, while both sides are connected.

use std::{
    io,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, Sink, Stream, future::join_all};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex},
    net::{TcpListener, TcpStream},
    sync::mpsc,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::{CONFIRM_7, OPEN_7, hex, messages};
use crate::{Channel, ChannelError, Config, Session, SessionError, qmux::Message};

/// Longer than every timeout of a session. The clock of these tests is paused.
pub(super) const LONG: Duration = Duration::from_secs(600);

pub(super) fn pair(config: Config) -> (Session, Session) {
    let (left, right) = duplex(64 << 10);
    (Session::new(left, config.clone()), Session::new(right, config))
}

pub(super) async fn channel(opener: &Session, acceptor: &Session) -> (Channel, Channel) {
    (opener.open().await.unwrap(), acceptor.accept().await.unwrap())
}

/// Returns a session, its accepted channel, and the stream on which the test acts as the peer. `open` is the
/// OPEN message for the channel, in hexadecimal.
pub(super) async fn accepted(open: &str) -> (Session, Channel, DuplexStream) {
    let (ours, mut peer) = duplex(1024);
    let session = Session::new(ours, Config::default());
    peer.write_all(&hex(open)).await.unwrap();
    expect(&mut peer, CONFIRM_7).await;
    let channel = session.accept().await.unwrap();
    (session, channel, peer)
}

/// Asserts that the next bytes from `peer` are `text`, which is in hexadecimal.
pub(super) async fn expect(peer: &mut DuplexStream, text: &str) {
    let mut found = hex(text);
    timeout(LONG, peer.read_exact(&mut found)).await.unwrap().unwrap();
    assert_eq!(found, hex(text));
}

pub(super) async fn read_all(channel: &mut Channel) -> Result<Vec<u8>, ChannelError> {
    let mut all = Vec::new();
    while let Some(bytes) = channel.read().await? {
        all.extend_from_slice(&bytes);
    }
    Ok(all)
}

async fn call(client: &Session, request: Bytes) {
    let mut channel = client.open().await.unwrap();
    channel.write(request.clone()).await.unwrap();
    channel.close_write();
    assert!(read_all(&mut channel).await.unwrap() == request);
}

async fn echo(server: Session) {
    let mut tasks = JoinSet::new();
    while let Ok(mut channel) = server.accept().await {
        tasks.spawn(async move {
            let request = read_all(&mut channel).await.unwrap();
            channel.write(request.into()).await.unwrap();
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_sides_call_each_other_over_tcp_on_two_threads() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let left = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (mut servers, mut callers) = (JoinSet::new(), JoinSet::new());
    for stream in [left, listener.accept().await.unwrap().0] {
        stream.set_nodelay(true).unwrap();
        let session = Session::new(stream, Config::default());
        servers.spawn(echo(session.clone()));
        for caller in 0..32_u8 {
            let session = session.clone();
            callers.spawn(async move {
                let lengths = if caller == 0 { vec![16 << 20] } else { [0, 1, 100, 5000, 200_000].repeat(6) };
                for length in lengths {
                    call(&session, [caller, 1, 2].repeat(length / 3 + 1)[..length].to_vec().into()).await;
                }
            });
        }
    }
    timeout(Duration::from_secs(60), callers.join_all()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_unread_channel_blocks_only_its_writer_and_loses_nothing() {
    let (left, right) = pair(Config::default());
    let (mut writer, mut reader) = channel(&left, &right).await;
    let mut writing = pin!(async move { writer.write(vec![7; 16 << 20].into()).await });
    assert!(timeout(LONG, &mut writing).await.is_err());
    let (mut other, mut other_reader) = channel(&left, &right).await;
    other.write("hello".into()).await.unwrap();
    assert_eq!(other_reader.read().await.unwrap().unwrap(), "hello");
    let (written, read) = tokio::join!(writing, read_all(&mut reader));
    assert!(written.is_ok() && read.unwrap() == vec![7; 16 << 20]);
}

#[tokio::test(start_paused = true)]
async fn async_read_and_async_write_work_with_the_smallest_windows() {
    let (left, right) = pair(Config { window_bytes_max: 0, ..Config::default() });
    let (near, far) = channel(&left, &right).await;
    let ((mut reader, mut writer), (mut far_reader, mut far_writer)) = (near.split(), far.split());
    let (sent, mut echoed, start) = (b"0123456789a".repeat(100), Vec::new(), Instant::now());
    tokio::try_join!(
        async { writer.write_all(&sent).await.and(writer.shutdown().await) },
        async move { tokio::io::copy(&mut far_reader, &mut far_writer).await },
        reader.read_to_end(&mut echoed),
    )
    .unwrap();
    assert_eq!((echoed, start.elapsed()), (sent, Duration::ZERO));
    assert!(matches!(writer.write("late".into()).await, Err(ChannelError::WriteClosed)));
}

#[tokio::test(start_paused = true)]
async fn a_rejected_or_cancelled_open_leaks_no_channel() {
    let (left, right) = pair(Config { channels_max: 1, ..Config::default() });
    assert!(left.open().now_or_never().is_none());
    let mut abandoned = right.accept().await.unwrap();
    abandoned.closed().await;
    assert_eq!(abandoned.read().await.unwrap(), None);
    assert!(matches!(left.open().await, Err(SessionError::Refused)));
    drop(abandoned);
    let _open = channel(&left, &right).await;
    assert!(matches!(left.open().await, Err(SessionError::TooManyChannels)));
}

#[tokio::test(start_paused = true)]
async fn a_writer_sees_the_peers_close_but_not_its_eof() {
    let (_session, mut channel, mut peer) = accepted("64 00000007 00000000 01000000").await;
    let mut closed = pin!(channel.closed());
    peer.write_all(&hex("69 00000000")).await.unwrap();
    assert!(timeout(LONG, &mut closed).await.is_err());
    let close = hex("6a 00000000");
    let (written, _) = tokio::join!(channel.write("no window".into()), peer.write_all(&close));
    assert!(matches!(written, Err(ChannelError::Closed)));
    assert!(closed.now_or_never().is_some() && channel.closed().now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_write_is_finished_before_the_next_one_but_not_after_a_drop() {
    let (_session, mut channel, mut peer) = accepted("64 00000007 00000001 01000000").await;
    assert!(channel.write("aa".into()).now_or_never().is_none());
    peer.write_all(&hex("67 00000000 00000002")).await.unwrap();
    assert!(timeout(LONG, channel.write("bb".into())).await.is_err());
    let start = Instant::now();
    drop(channel);
    let data = "68 00000007 00000001 61 68 00000007 00000001 61 68 00000007 00000001 62";
    expect(&mut peer, &format!("{data} 69 00000007 6a 00000007")).await;
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_dropped_reader_lets_the_peer_finish_its_write_and_get_the_response() {
    let (left, right) = pair(Config { window_bytes_max: 100, ..Config::default() });
    let (mut near, far) = channel(&left, &right).await;
    let (_, mut writer) = far.split();
    timeout(LONG, near.write(vec![0; 1000].into())).await.unwrap().unwrap();
    writer.write("no".into()).await.unwrap();
    assert_eq!(near.read().await.unwrap().unwrap(), "no");
}

#[tokio::test(start_paused = true)]
async fn the_driver_sends_small_window_adjustments_on_a_timer() {
    let (_session, mut channel, mut peer) = accepted(OPEN_7).await;
    peer.write_all(&hex("68 00000000 00000002 7a7a")).await.unwrap();
    sleep(LONG).await;
    channel.read().await.unwrap();
    expect(&mut peer, "67 00000007 00000002").await;
}

/// A writer that records the messages in each write.
struct Recorder(DuplexStream, Arc<Mutex<Vec<Vec<Message>>>>);

impl AsyncWrite for Recorder {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, data).map_ok(|length| {
            self.1.lock().push(messages(&data[..length]));
            length
        })
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_calls_are_batched_into_few_writes_without_window_adjusts() {
    let ((output, server_input), (server_output, input)) = (duplex(1 << 20), duplex(1 << 20));
    let writes = Arc::default();
    let client =
        Session::new(tokio::io::join(input, Recorder(output, Arc::clone(&writes))), Config::default());
    let server = Session::new(tokio::io::join(server_input, server_output), Config::default());
    tokio::select! {
        () = echo(server) => panic!("the session ended"),
        _ = join_all((0..100).map(|_| call(&client, "hello".into()))) => {}
    }
    let writes = writes.lock();
    assert!(writes.len() <= 10 && writes.concat().len() >= 300, "{} writes", writes.len());
    assert!(!writes.concat().iter().any(|message| matches!(message, Message::WindowAdjust { .. })));
}

/// A message-based carrier, made of an incoming and an outgoing queue.
struct Queues(mpsc::Receiver<Bytes>, mpsc::Sender<Bytes>);

impl Stream for Queues {
    type Item = io::Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_recv(cx).map(|item| item.map(Ok))
    }
}

impl Sink<Bytes> for Queues {
    type Error = io::Error;

    fn poll_ready(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn start_send(self: Pin<&mut Self>, item: Bytes) -> io::Result<()> {
        self.1.try_send(item).map_err(io::Error::other)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[tokio::test(start_paused = true)]
async fn each_sent_item_is_one_message_and_received_items_need_not_align() {
    let ((to_session, input), (output, mut from_session)) = (mpsc::channel(9), mpsc::channel(9));
    let session = Session::over_messages(Queues(input, output), Config::default());
    for item in ["64 00000007", "", "40000000 01000000 68 00000000 00000002 7a", "7a 69 00000000"] {
        to_session.send(hex(item).into()).await.unwrap();
    }
    let mut channel = session.accept().await.unwrap();
    let request = read_all(&mut channel).await.unwrap();
    channel.write(request.into()).await.unwrap();
    drop((channel, session));
    for item in [CONFIRM_7, "68 00000007 00000002 7a7a", "69 00000007", "6a 00000007"] {
        assert_eq!(from_session.recv().await.unwrap(), hex(item));
    }
    assert_eq!(from_session.recv().await, None);
}

#[tokio::test(start_paused = true)]
async fn flushed_waits_until_the_peer_has_read_what_was_written() {
    let (session, mut channel, mut peer) = accepted(OPEN_7).await;
    timeout(LONG, session.flushed()).await.unwrap();
    channel.write(Bytes::from(vec![0; 5000])).await.unwrap();
    assert!(timeout(LONG, session.flushed()).await.is_err());
    let mut data = vec![0; 5000];
    let (read, ()) = tokio::join!(peer.read_exact(&mut data), session.flushed());
    read.unwrap();
}
