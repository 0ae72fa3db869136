//! Attacks by unread responses, and by one-way sends that are too many, or are large and stay queued. The
//! fixture `Scene` has the node under attack (`host`) and the attacker (`stranger`).

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use qmesh::{Receiver, Server};
use qmesh_tests::{
    millis, secs,
    stranger::{frame, kind, read_frame},
};
use qmesh_transport::{Channel, ResetCode, WriteError};
use tokio::time::{sleep, timeout};

use super::{
    open_channel,
    scene::{ONE_WAY_WINDOW, Scene},
};

/// A service whose answers have any size that the caller asks for.
#[qmesh::service(name = "tests.Depot")]
pub(crate) trait Depot {
    /// Returns a text of `bytes` bytes after `millis` milliseconds.
    async fn haul(&self, bytes: u64, millis: u64) -> String;
    /// Returns a text of `bytes` bytes once the stream has ended.
    async fn weigh(&self, crates: Receiver<u64>, bytes: u64) -> String;
    /// Takes `millis` milliseconds.
    #[oneway]
    async fn leave(&mut self, millis: u64);
}

/// A service whose queue has one slot.
#[qmesh::service(name = "tests.Attic")]
pub(crate) trait Attic {
    /// Takes `millis` milliseconds.
    #[oneway]
    async fn stow(&mut self, ballast: String, millis: u64);
}

pub(crate) struct StorageService;

pub(crate) fn depot() -> Server<DepotContract, StorageService> {
    DepotServer::new(|| StorageService)
}

pub(crate) fn attic() -> Server<AtticContract, StorageService> {
    AtticServer::new(|| StorageService).queue(1)
}

impl Attic for StorageService {
    async fn stow(&mut self, _ballast: String, millis: u64) {
        sleep(Duration::from_millis(millis)).await;
    }
}

fn text(bytes: u64) -> String {
    "x".repeat(usize::try_from(bytes).expect("the size is below 4 MiB"))
}

impl Depot for StorageService {
    async fn haul(&self, bytes: u64, millis: u64) -> String {
        if millis > 0 {
            sleep(Duration::from_millis(millis)).await;
        }
        text(bytes)
    }

    async fn weigh(&self, crates: Receiver<u64>, bytes: u64) -> String {
        drop(crates.collect().await);
        text(bytes)
    }

    async fn leave(&mut self, millis: u64) {
        sleep(Duration::from_millis(millis)).await;
    }
}

const HAUL: (&str, &str) = ("haul", "haul(bytes: u64, millis: u64) -> String");
const WEIGH: (&str, &str) = ("weigh", "weigh(crates: Receiver<u64>, bytes: u64) -> String");
const LEAVE: (&str, &str) = ("leave", "leave(millis: u64) one-way");
const STOW: (&str, &str) = ("stow", "stow(ballast: String, millis: u64) one-way");
const MIB: usize = 1 << 20;
/// The limit for unread responses on the node under attack: capacity for two responses of the maximum size.
const UNREAD_BYTES_MAX: usize = 8 * MIB;
/// The additional bytes that a channel's flow-control windows can hold, over either transport.
const WINDOW_BYTES: usize = 4 * MIB;

/// Calls that each return 1 MiB after `millis` milliseconds.
fn large_calls(count: u8, millis: u8) -> Bytes {
    (0..count)
        .flat_map(|call| frame(kind::CALL, &[call, 0, 0x90, 0x4e, 0x92, 0xce, 0, 0x10, 0, 0, millis]))
        .collect()
}

/// Reads the `REPLY` frames of `count` calls. Returns the total size of the successful responses, and the
/// messages of the failures.
async fn replies(channel: &mut Channel, count: u8) -> (usize, Vec<String>) {
    let (mut bytes, mut failures, mut answered) = (0, Vec::new(), vec![false; count.into()]);
    for _ in 0..count {
        let (kind, reply) = timeout(secs(20), read_frame(channel)).await.unwrap().unwrap().unwrap();
        assert_eq!(kind, kind::REPLY);
        assert!(!std::mem::replace(&mut answered[usize::from(reply[0])], true), "answered twice");
        match reply[1] {
            0 => bytes += reply.len(),
            _ => failures.push(String::from_utf8_lossy(&reply[3..]).into_owned()),
        }
    }
    (bytes, failures)
}

async fn unread_responses_stay_within_the_limit(scene: Scene) {
    // `introduce` dials the node and sends a valid hello.
    let (session, _control) = scene.stranger.introduce("tests").await.unwrap();
    // These calls run sequentially. Once the peer's limit is reached, the remaining calls do not start.
    let mut channel = open_channel(&*session, "tests.Depot", &[HAUL]).await;
    channel.writer.write_all(large_calls(60, 0)).await.unwrap();
    scene.healthy_load.wait_for_answers(50).await;
    sleep(secs(1)).await;
    let (bytes, failures) = replies(&mut channel, 60).await;
    assert!(bytes < UNREAD_BYTES_MAX + WINDOW_BYTES, "{bytes} bytes of responses were kept");
    assert!(failures.len() > 40, "only {} were refused", failures.len());
    for failure in &failures {
        assert!(failure.contains("the call was not started: the caller has"), "{failure}");
    }
    // These calls run concurrently. Responses beyond the limit are dropped.
    channel.writer.write_all(large_calls(60, 100)).await.unwrap();
    sleep(secs(1)).await;
    scene.healthy_load.wait_for_answers(100).await;
    let (bytes, failures) = replies(&mut channel, 60).await;
    assert!(bytes < UNREAD_BYTES_MAX + WINDOW_BYTES, "{bytes} bytes of responses were kept");
    assert!(
        failures.iter().any(|message| message.contains("bytes was dropped: the caller has")),
        "{failures:?}"
    );
    // After the responses were read, calls succeed again.
    channel.writer.write_all(large_calls(1, 0)).await.unwrap();
    assert_eq!(replies(&mut channel, 1).await.1, Vec::<String>::new());
    scene.finish().await;
}

async fn channels_share_the_limit_for_unread_responses(scene: Scene) {
    let (session, _control) = scene.stranger.introduce("tests").await.unwrap();
    let mut full = open_channel(&*session, "tests.Depot", &[HAUL]).await;
    full.writer.write_all(large_calls(60, 0)).await.unwrap();
    sleep(secs(1)).await;
    scene.healthy_load.wait_for_answers(100).await;
    // A call with a stream does not start. A call without a stream waits for capacity.
    let mut streaming = open_channel(&*session, "tests.Depot", &[WEIGH]).await;
    let begin = frame(kind::STREAM, &[0, 0, 0x91, 0xce, 0, 0x10, 0, 0]);
    streaming.writer.write_all([begin, frame(kind::END, b"")].concat().into()).await.unwrap();
    let (_, reply) = read_frame(&mut streaming).await.unwrap().unwrap();
    let message = String::from_utf8_lossy(&reply);
    assert!(message.contains("the call was not started: the caller has"), "{message}");
    let mut other = open_channel(&*session, "tests.Depot", &[HAUL]).await;
    for call in 0..2 {
        let small = frame(kind::CALL, &[call, 0, 0x90, 0x4e, 0x92, 1, 0]);
        other.writer.write_all(small).await.unwrap();
        sleep(millis(100)).await;
    }
    let both = async {
        let (_, first) = replies(&mut other, 2).await;
        assert_eq!(first, Vec::<String>::new());
    };
    let (_, ()) = tokio::join!(replies(&mut full, 60), both);
    scene.finish().await;
}

async fn exceeding_the_one_way_window_closes_the_channel(scene: Scene) {
    let (session, _control) = scene.stranger.introduce("tests").await.unwrap();
    let broken = scene.host.counts().broken_channels;
    let window = usize::try_from(ONE_WAY_WINDOW).unwrap();
    let leave = frame(kind::ONE_WAY, &[0, 0x91, 1]);
    let mut channel = open_channel(&*session, "tests.Depot", &[LEAVE]).await;
    for round in 1..=3 {
        channel.writer.write_all(leave.repeat(window).into()).await.unwrap();
        let mut handled = 0;
        while handled < round * window {
            let (kind, message) = timeout(secs(5), read_frame(&mut channel)).await.unwrap().unwrap().unwrap();
            assert_eq!((kind, &message[1..]), (kind::ACKNOWLEDGE, &[0, 0][..]), "all sends were handled");
            handled = message[0].into();
        }
    }
    channel.writer.write_all(leave.repeat(window + 1).into()).await.unwrap();
    let stopped = timeout(scene.time_limits.slack, channel.writer.stopped()).await;
    assert_eq!(stopped, Ok(WriteError::Stopped(ResetCode::PROTOCOL)));
    assert_eq!(scene.host.counts().broken_channels - broken, 1, "the broken channel was counted");
    scene.finish().await;
}

async fn large_queued_sends_stay_within_the_memory_limit(scene: Scene) {
    const CHANNELS: usize = 40;
    /// How many sends of 4 MB fit into the limit of 64 MiB.
    const HELD: usize = 16;
    let (session, _control) = scene.stranger.introduce("tests").await.unwrap();
    let stow = |bytes: usize, millis: [u8; 3]| {
        let length = u32::try_from(bytes).unwrap().to_be_bytes();
        let ballast = vec![b'x'; bytes];
        frame(kind::ONE_WAY, &[&[0, 0x92, 0xdb][..], &length, &ballast, &millis].concat())
    };
    let open = async || open_channel(&*session, "tests.Attic", &[STOW]).await;
    let mut first = open().await;
    // This send takes the only slot of the queue for twelve seconds.
    first.writer.write_all(stow(1, [0xcd, 0x2e, 0xe0])).await.unwrap();
    let mut channels = Vec::new();
    for _ in 0..CHANNELS {
        channels.push(open().await);
    }
    // These sends are larger than the window of a channel, so a write only finishes if the node
    // reads it.
    let large = stow(4_000_000, [0xcd, 0, 0]);
    let accepted = join_all(channels.iter_mut().map(async |channel| {
        let written = timeout(secs(8), channel.writer.write_all(large.clone())).await;
        matches!(written, Ok(Ok(())))
    }));
    let accepted = accepted.await.into_iter().filter(|accepted| *accepted).count();
    assert!((1..=HELD).contains(&accepted), "{accepted} of {CHANNELS} sends were read and are queued");
    drop(channels);
    scene.finish().await;
}

on_both_transports!(
    large_queued_sends_stay_within_the_memory_limit,
    unread_responses_stay_within_the_limit,
    channels_share_the_limit_for_unread_responses,
    exceeding_the_one_way_window_closes_the_channel,
);
