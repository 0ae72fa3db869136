//! Attacks by calls with streams. The fixture `Scene` has the node under attack (`host`) and the attacker
//! (`stranger`).

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::Bytes;
use futures_util::future::join_all;
use qmesh::{Receiver, Server};
use qmesh_tests::{
    millis, secs,
    stranger::{frame, header, kind, read_frame},
};
use qmesh_transport::{Channel, ResetCode, Session, WriteError};
use tokio::time::{sleep, timeout};

use super::{open_channel, scene::Scene};

/// A service whose streams the stranger misuses.
#[qmesh::service(name = "tests.Taps")]
pub(crate) trait Taps {
    async fn sum(&self, numbers: Receiver<u64>) -> u64;
    /// Reads nothing for a minute.
    async fn full(&self, blobs: Receiver<Vec<u8>>) -> u64;
    /// Sends blobs of 16 KiB without end.
    async fn flow(&self) -> Receiver<Vec<u8>>;
}

const BLOB_BYTES: usize = 16 << 10;

#[derive(Clone, Default)]
pub(crate) struct TapsService {
    /// The number of blobs that `flow` has produced. Each test has its own counter, because tests run
    /// concurrently: a minute of virtual time can pass before another test's download has stopped.
    produced: Arc<AtomicU64>,
}

pub(crate) fn taps(taps_service: &TapsService) -> Server<TapsContract, TapsService> {
    let taps_service = taps_service.clone();
    TapsServer::new(move || taps_service.clone())
}

impl Taps for TapsService {
    async fn sum(&self, mut numbers: Receiver<u64>) -> u64 {
        let mut sum = 0_u64;
        while let Ok(Some(number)) = numbers.recv().await {
            sum = sum.wrapping_add(number);
        }
        sum
    }

    async fn full(&self, blobs: Receiver<Vec<u8>>) -> u64 {
        sleep(secs(60)).await;
        drop(blobs);
        0
    }

    async fn flow(&self) -> Receiver<Vec<u8>> {
        let produced = Arc::clone(&self.produced);
        Receiver::of((0..u64::MAX).map(move |_| {
            produced.fetch_add(1, Relaxed);
            vec![7; BLOB_BYTES]
        }))
    }
}

/// Opens a channel and starts a call of this method.
async fn start_call(session: &dyn Session, method: (&str, &str)) -> Channel {
    let mut channel = open_channel(session, "tests.Taps", &[method]).await;
    channel.writer.write_all(frame(kind::STREAM, &[0, 0, 0x90])).await.unwrap();
    channel
}

const SUM: (&str, &str) = ("sum", "sum(numbers: Receiver<u64>) -> u64");
const FULL: (&str, &str) = ("full", "full(blobs: Receiver<Vec<u8>>) -> u64");
const FLOW: (&str, &str) = ("flow", "flow() -> Receiver<Vec<u8>>");

/// Malformed frames in a stream, each with the method whose call it belongs to. A `CUT` frame aborts a
/// stream.
fn bad_streams() -> Vec<(&'static str, (&'static str, &'static str), Bytes)> {
    let (item, end, cut) = (frame(kind::ITEM, &[7]), frame(kind::END, b""), frame(kind::CUT, &[8, 3, 16, 3]));
    let both = |one: &Bytes, other: &Bytes| Bytes::from([&one[..], &other[..]].concat());
    vec![
        ("an item on a call without a stream", FLOW, item.clone()),
        ("an end on a call without a stream", FLOW, end.clone()),
        ("the end twice", SUM, both(&end, &end)),
        ("an item after the end", SUM, both(&end, &item)),
        ("a cut after the end", SUM, both(&end, &cut)),
        ("a flood of cuts", SUM, cut.repeat(1000).into()),
        ("a cut that is not valid Protobuf", SUM, frame(kind::CUT, &[0xff; 9])),
        ("an item that cannot be read", SUM, frame(kind::ITEM, &[0xc1])),
        ("a frame of an unknown kind", SUM, frame(0xff, b"what?")),
        ("a second call", SUM, frame(kind::STREAM, &[0, 0, 0x90])),
        ("a reply", SUM, frame(kind::REPLY, &[0, 0, 0])),
        ("an item of 4 GiB", SUM, header(kind::ITEM, u32::MAX, b"short")),
        ("an item of 4 GiB, and no stream", FLOW, header(kind::ITEM, u32::MAX, b"short")),
    ]
}

async fn streams_that_break_the_protocol_end_their_channel(scene: Scene) {
    // `introduce` dials the node and sends a valid hello.
    let (session, _control) = scene.stranger.introduce("tests").await.unwrap();
    let (attacks, broken) = (bad_streams(), scene.host.counts().broken_channels);
    // An item that cannot be decoded may come from another version of the contract. The handler
    // gets an error, and the channel is not counted as broken.
    let count = attacks.len() as u64 - 1;
    join_all(attacks.into_iter().map(async |(what, method, bytes)| {
        let mut channel = start_call(&*session, method).await;
        channel.writer.write_all(bytes).await.unwrap();
        let stopped = timeout(scene.time_limits.slack, channel.writer.stopped()).await;
        assert_eq!(stopped, Ok(WriteError::Stopped(ResetCode::PROTOCOL)), "{what}");
    }))
    .await;
    assert_eq!(scene.host.counts().broken_channels - broken, count, "each broken channel was counted");
    scene.finish().await;
}

async fn a_well_formed_stream_is_accepted(scene: Scene) {
    let (session, _control) = scene.stranger.introduce("tests").await.unwrap();
    let mut channel = start_call(&*session, SUM).await;
    let items = [frame(kind::ITEM, &[7]), frame(kind::ITEM, &[8]), frame(kind::END, b"")].concat();
    channel.writer.write_all(items.into()).await.unwrap();
    channel.writer.finish().unwrap();
    let (kind, reply) = read_frame(&mut channel).await.unwrap().unwrap();
    assert_eq!((kind, &reply[..]), (kind::REPLY, &[0, 0, 0, 15][..]));
    assert_eq!(read_frame(&mut channel).await.unwrap(), None, "the channel ends after the reply");
    scene.finish().await;
}

async fn an_unread_upload_stops_at_the_flow_control_window(scene: Scene) {
    let (session, _control) = scene.stranger.introduce("tests").await.unwrap();
    let mut channel = start_call(&*session, FULL).await;
    let blob = [&[0xc5, 0x40, 0x00][..], &[7; BLOB_BYTES]].concat();
    let item = frame(kind::ITEM, &blob);
    let mut written = 0;
    while let Ok(sent) = timeout(millis(500), channel.writer.write_all(item.clone())).await {
        sent.unwrap();
        written += item.len();
        assert!(written < 8 << 20, "{written} bytes were accepted although the handler reads nothing");
    }
    scene.finish().await;
}

async fn unread_downloads_stop_at_the_flow_control_window(scene: Scene) {
    let (session, _control) = scene.stranger.introduce("tests").await.unwrap();
    let held = join_all((0..20).map(|_| start_call(&*session, FLOW))).await;
    scene.healthy_load.wait_for_answers(100).await;
    let stopped = timeout(secs(60), async {
        let mut produced = 0;
        while produced != scene.taps_service.produced.load(Relaxed) {
            produced = scene.taps_service.produced.load(Relaxed);
            sleep(millis(500)).await;
        }
    });
    assert!(stopped.await.is_ok(), "the service keeps producing unread blobs");
    drop(held);
    scene.finish().await;
}

on_both_transports!(
    streams_that_break_the_protocol_end_their_channel,
    a_well_formed_stream_is_accepted,
    an_unread_upload_stops_at_the_flow_control_window;
    slow: unread_downloads_stop_at_the_flow_control_window
);
