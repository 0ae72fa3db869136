//! Attacks by large numbers of sessions, channels and frames. The fixture `Scene` has the node under attack
//! (`host`) and the attacker (`stranger`).

use bytes::Bytes;
use futures_util::future::join_all;
use qmesh_tests::{
    millis, secs,
    stranger::{frame, header, kind, read_frame},
};
use qmesh_transport::{ResetCode, WriteError};
use tokio::time::timeout;

use super::{WHOAMI, call, open_work_channel, scene::Scene, slow_call};

const METHODS: [(&str, &str); 3] =
    [WHOAMI, ("vanish", "vanish()"), ("pause", "pause(millis: u64) -> String")];

async fn a_flood_of_cancels_changes_nothing(scene: Scene) {
    // `introduce` dials the node and sends a valid hello.
    let (session, _control) = scene.stranger.introduce("tests").await.unwrap();
    let mut channel = open_work_channel(&*session, &METHODS).await;
    // Cancels a running call, a call that was never made, and an invalid call number.
    channel.writer.write_all(slow_call(1)).await.unwrap();
    let cancels = [
        frame(kind::CANCEL, &[1]),
        frame(kind::CANCEL, &[2]),
        frame(kind::CANCEL, &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1]),
    ];
    channel.writer.write_all(cancels.concat().repeat(20_000).into()).await.unwrap();
    // The cancelled call gets exactly one response, and the channel still works.
    let (kind, cancelled) = read_frame(&mut channel).await.unwrap().unwrap();
    assert_eq!((kind, &cancelled[..2]), (kind::REPLY, &[1, 2][..]), "{cancelled:?}");
    channel.writer.write_all(call(3, 0)).await.unwrap();
    let (kind, response) = read_frame(&mut channel).await.unwrap().unwrap();
    assert_eq!((kind, &response[..2]), (kind::REPLY, &[3, 0][..]), "{response:?}");
    scene.finish().await;
}

async fn a_caller_that_never_reads_gets_backpressure(scene: Scene) {
    let (session, _control) = scene.stranger.introduce("tests").await.unwrap();
    let mut channel = open_work_channel(&*session, &METHODS).await;
    let mut written = 0;
    // Call numbers are reused before their responses are read. The service cannot detect that.
    let calls: Bytes = (0..64).flat_map(|number| call(number, 0)).collect();
    loop {
        match timeout(millis(500), channel.writer.write_all(calls.clone())).await {
            Err(_) => break,
            // A number was reused before the service had responded. This closes the channel, which also
            // limits memory use.
            Ok(Err(_)) => return scene.finish().await,
            Ok(Ok(())) => written += calls.len(),
        }
        assert!(written < 32 << 20, "{written} bytes of calls were accepted although no response is read");
        // Gives the service time to send the responses.
        scene.healthy_load.wait_for_answers(1).await;
    }
    scene.finish().await;
}

async fn incomplete_frames_block_no_other_calls(scene: Scene) {
    let (session, _control) = scene.stranger.introduce("tests").await.unwrap();
    let mut held = join_all((0..100).map(async |_| {
        let mut channel = open_work_channel(&*session, &METHODS).await;
        // The header announces a frame of the largest size, but the rest never arrives.
        channel.writer.write_all(header(kind::CALL, 4 << 20, &[1; 1000])).await.unwrap();
        channel
    }))
    .await;
    scene.healthy_load.wait_for_answers(100).await;
    let mut proper = open_work_channel(&*session, &METHODS).await;
    proper.writer.write_all(call(1, 0)).await.unwrap();
    let (_, response) = timeout(secs(5), read_frame(&mut proper)).await.unwrap().unwrap().unwrap();
    assert_eq!(response[..2], [1, 0], "{response:?}");
    let stopped = join_all(held.iter_mut().map(|channel| timeout(secs(1), channel.writer.stopped()))).await;
    let crowded = stopped.iter().filter(|stopped| **stopped == Ok(WriteError::Stopped(ResetCode::CROWDED)));
    assert_eq!(
        crowded.count(),
        100 - 16 - 32,
        "16 channels get memory, 32 wait for it, and the rest are reset: {stopped:?}"
    );
    drop(held);
    scene.finish().await;
}

async fn unsupported_and_unread_queries_do_no_harm(scene: Scene) {
    let (session, _control) = scene.stranger.introduce("tests").await.unwrap();
    let send_query = async |query: &[u8]| {
        let mut channel = session.open().await.unwrap();
        channel.writer.write_all(frame(kind::QUESTION, query)).await.unwrap();
        channel
    };
    let query_and_read = async |query: &[u8]| {
        let mut channel = send_query(query).await;
        let (kind, response) = timeout(secs(5), read_frame(&mut channel)).await.unwrap().unwrap().unwrap();
        (kind, String::from_utf8_lossy(&response).into_owned())
    };
    let (kind, tree) = query_and_read(br#""tree""#).await;
    assert!(kind == kind::ANSWER && tree.starts_with(r#"{"tree":[{"#), "{tree}");
    let call = br#"{"call":{"service":"tests.Host","method":"whoami","arguments":{},"timeout_ms":1000}}"#;
    let forwarded = br#"{"everywhere":{"query":"tree"}}"#;
    for unsupported in [&call[..], forwarded, b"{", b"\xff", br#"{"nonsense":1}"#] {
        let (kind, response) = query_and_read(unsupported).await;
        assert!(kind == kind::ANSWER && response.starts_with(r#"{"unknown":"#), "{response}");
    }
    // Send queries whose responses are never read.
    let held = join_all((0..50).map(async |_| send_query(br#""tree""#).await)).await;
    scene.healthy_load.wait_for_answers(50).await;
    drop(held);
    scene.finish().await;
}

async fn opening_a_channel_blocks_at_the_limit(scene: Scene) {
    let (session, _control) = scene.stranger.introduce("tests").await.unwrap();
    let limit = usize::try_from(super::scene::CHANNELS_MAX).unwrap();
    let mut held = Vec::new();
    // The control channel counts towards the limit.
    while held.len() < limit - 1 {
        let open = timeout(secs(5), open_work_channel(&*session, &METHODS)).await;
        held.push(open.unwrap_or_else(|_| panic!("only {} of {limit} channels could be opened", held.len())));
    }
    assert!(timeout(secs(1), session.open()).await.is_err(), "a channel beyond the limit was opened");
    scene.healthy_load.wait_for_answers(50).await;
    // After some channels are closed, others can be opened.
    held.truncate(limit / 2);
    timeout(secs(10), open_work_channel(&*session, &METHODS)).await.expect("a channel can be opened again");
    scene.finish().await;
}

on_both_transports!(
    a_flood_of_cancels_changes_nothing,
    incomplete_frames_block_no_other_calls,
    unsupported_and_unread_queries_do_no_harm;
    slow: a_caller_that_never_reads_gets_backpressure
);

mod over_quic_only {
    /// QUIC only: the in-memory network has its own limit, which its own tests cover.
    #[tokio::test]
    async fn opening_a_channel_blocks_at_the_limit() {
        super::opening_a_channel_blocks_at_the_limit(super::Scene::over_quic().await).await;
    }
}
