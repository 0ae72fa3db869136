//! A member of the mesh that responds to calls with arbitrary bytes.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, future::join_all};
use parking_lot::Mutex;
use qmesh::{Config, Node, Outcome, Reason, Receiver};
use qmesh_tests::{
    Background, TestMesh, millis, secs,
    stranger::{self, Stranger, frame, header, hello, kind, read_frame},
    watch,
    work::{self, WorkClient},
};
use qmesh_transport::{Channel, CloseCode, Listener, ResetCode, Session, WriteError};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{
    streams::{TapsClient, TapsService, taps},
    unread::{DepotClient, depot},
};

/// The payload of an `OPENED` frame: three methods, a one-way window of 8, at most 16 calls and 1000 bytes.
const OPENED: [u8; 13] = [10, 0, 10, 0, 10, 0, 16, 8, 24, 16, 32, 0xe8, 7];

/// The largest response that the caller accepts.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Malformed responses to call 0, the only call in flight.
fn bad_responses() -> Vec<(&'static str, Bytes)> {
    let reply = frame(kind::REPLY, &[0, 0, 0, 0xa1, b'x']);
    vec![
        ("a response to a call that was never made", frame(kind::REPLY, &[9, 0, 0])),
        (
            "a response with an impossible call number",
            frame(kind::REPLY, &[0xff, 0xff, 0xff, 0xff, 0x7f, 0, 0]),
        ),
        ("two responses", [&reply[..], &reply[..]].concat().into()),
        ("a response with an unknown status", frame(kind::REPLY, &[0, 9, 0])),
        ("a response without its fields", frame(kind::REPLY, &[])),
        ("a failure that is not valid Protobuf", frame(kind::REPLY, &[0, 2, 0, 0xff, 0xff])),
        ("an acknowledgement of a send that was never made", frame(kind::ACKNOWLEDGE, &[1, 0, 0])),
        ("an acknowledgement with an unterminated varint", frame(kind::ACKNOWLEDGE, &[0xff; 33])),
        ("a response of 4 GiB", header(kind::REPLY, u32::MAX, b"short")),
        ("a frame of an unknown kind", frame(0xff, b"what?")),
        ("a call", frame(kind::CALL, &[0, 0, 1, 0x90])),
        ("an item", frame(kind::ITEM, &[1])),
    ]
}

/// A hostile peer that takes over the name, key and address of a node that was just killed.
struct Impostor {
    listener: Arc<dyn Listener>,
    /// Channels that the impostor does not read. If they were dropped, the caller would close the session.
    unread: Mutex<Vec<Channel>>,
}

impl Impostor {
    /// Accepts the next session, and introduces itself as a newer incarnation of the node.
    async fn session(&self) -> (Arc<dyn Session>, Channel) {
        let session = self.listener.accept().await.unwrap().handshake().await.unwrap();
        let mut control = session.accept().await.unwrap();
        let (kind, _) = read_frame(&mut control).await.unwrap().unwrap();
        assert_eq!(kind, kind::HELLO);
        control.writer.write_all(frame(kind::HELLO, &hello(1, "tests"))).await.unwrap();
        (session, control)
    }

    /// Accepts the next channel for calls, and ignores channels for gossip.
    async fn call_channel(&self, session: &dyn Session) -> Channel {
        loop {
            let mut channel = session.accept().await.unwrap();
            let (kind, _) = read_frame(&mut channel).await.unwrap().unwrap();
            if kind == kind::OPEN {
                channel.writer.write_all(frame(kind::OPENED, &OPENED)).await.unwrap();
                return channel;
            }
            self.unread.lock().push(channel);
        }
    }

    /// Responds to every query with `report`.
    async fn answer_queries(&self, session: &dyn Session, report: &Value) {
        loop {
            let mut channel = session.accept().await.unwrap();
            let (kind, _) = read_frame(&mut channel).await.unwrap().unwrap();
            if kind == kind::QUESTION {
                channel.writer.write_all(frame(kind::ANSWER, report.to_string().as_bytes())).await.unwrap();
            }
            self.unread.lock().push(channel);
        }
    }
}

/// A node that calls and also serves, and an impostor in place of the node that it calls.
async fn caller_and_impostor(mesh: &TestMesh) -> (Node, Impostor) {
    let mut config = Config::default();
    config.limits.message_bytes_max = RESPONSE_BYTES_MAX;
    // The smallest limit: capacity for one maximum-size frame.
    config.limits.large_frames_bytes_max = 0;
    let caller =
        mesh.node("node-0").config(config).serve(taps(&TapsService::default())).start().await.unwrap();
    let victim = mesh.node("victim").serve(work::server()).serve(depot()).start().await.unwrap();
    watch::endpoints(&caller, "tests.Work", 1).await;
    caller.client::<WorkClient>().whoami().await.unwrap();
    drop(victim);
    let credentials = mesh.identity.credentials("victim").unwrap();
    let endpoint = loop {
        match mesh.network.bind("victim", credentials.clone()) {
            Ok(endpoint) => break endpoint,
            Err(_taken) => tokio::time::sleep(millis(1)).await,
        }
    };
    (caller, Impostor { listener: endpoint.listener(), unread: Mutex::default() })
}

#[tokio::test(start_paused = true)]
async fn responses_that_break_the_protocol_close_only_their_own_channel() {
    let mesh = TestMesh::new();
    let (caller, impostor) = caller_and_impostor(&mesh).await;
    let bystander = mesh.node("bystander").start().await.unwrap();
    watch::endpoints(&bystander, "tests.Taps", 1).await;
    let tap = bystander.client::<TapsClient>();
    let healthy = Background::start(2, millis(2), move || {
        let tap = tap.clone();
        async move { tap.sum(Receiver::of([1, 2])).await.map(|sum| sum.to_string()) }
    });
    healthy.wait_for_answers(10).await;
    let client = caller.client::<WorkClient>();
    let attack = async {
        let (session, _control) = impostor.session().await;
        for (what, bytes) in bad_responses() {
            let responding = async {
                let mut channel = impostor.call_channel(&*session).await;
                let (kind, _call) = read_frame(&mut channel).await.unwrap().unwrap();
                assert_eq!(kind, kind::CALL);
                channel.writer.write_all(bytes).await.unwrap();
                let stopped = timeout(secs(1), channel.writer.stopped()).await;
                assert_eq!(stopped, Ok(WriteError::Stopped(ResetCode::PROTOCOL)), "{what}");
            };
            let (called, ()) = tokio::join!(client.add(1, 0), responding);
            if what != "two responses" {
                let failure = called.expect_err(what);
                let outcome_and_reason = (failure.outcome(), failure.reason());
                assert!(
                    matches!(
                        outcome_and_reason,
                        (Outcome::Unknown, Reason::ConnectionLost | Reason::Protocol | Reason::BadReply)
                    ),
                    "{what}: {failure}"
                );
            }
        }
    };
    timeout(secs(60), attack).await.expect("each attack ends");
    healthy.stop().await.assert_no_failure();
    TestMesh::shut_down([bystander, caller]).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_forwards_reports_with_unknown_fields_and_variants_intact() {
    let mesh = TestMesh::new();
    let (node, impostor) = caller_and_impostor(&mesh).await;
    let (session, _control) = impostor.session().await;
    let client = Stranger::cli_client_in_memory(&mesh.network, &mesh.identity, "node-0").unwrap();
    let (_client_session, mut control) = client.introduce("tests").await.unwrap();
    let query = json!({"logs": {"filter": {"node": "victim"}}});
    let page = json!({"records": [], "omitted": 0, "has_withheld": false, "cursor": 1, "later_field": [7]});
    for report in [json!({"logs": page}), json!({"variant_of_a_later_release": 7})] {
        let asking = async {
            let of_one = json!({"of": {"node": "victim", "query": query}});
            assert_eq!(stranger::query(&mut control, &of_one).await.unwrap(), report);
            let of_all = json!({"everywhere": {"query": query}});
            assert_eq!(stranger::query(&mut control, &of_all).await.unwrap()["everywhere"]["victim"], report);
        };
        tokio::select! {
            biased;
            () = asking => {}
            () = impostor.answer_queries(&*session, &report) => {}
        }
    }
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_call_whose_channel_is_closed_for_lack_of_memory_is_overloaded() {
    let mesh = TestMesh::new();
    let (caller, impostor) = caller_and_impostor(&mesh).await;
    let client = caller.client::<WorkClient>();
    let (session, _control) = impostor.session().await;
    let closing = async {
        let mut channel = impostor.call_channel(&*session).await;
        let (kind, _call) = read_frame(&mut channel).await.unwrap().unwrap();
        assert_eq!(kind, kind::CALL);
        // `CROWDED` means that this side has no capacity for more large messages.
        channel.reader.stop(ResetCode::CROWDED);
        channel.writer.reset(ResetCode::CROWDED);
    };
    let (called, ()) = tokio::join!(client.add(1, 0), closing);
    let failure = called.unwrap_err();
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::Unknown, Reason::Overloaded), "{failure}");
    caller.shutdown().await;
}

/// A peer that closes its sessions is alive, so it must not be suspected. But if it closes every session, the
/// caller's dial backoff must grow.
#[tokio::test(start_paused = true)]
async fn a_peer_that_closes_every_session_is_redialled_with_backoff_and_not_suspected() {
    let mesh = TestMesh::new();
    let (caller, impostor) = caller_and_impostor(&mesh).await;
    let mut closed_sessions = 0;
    let closing = async {
        loop {
            let (session, _control) = impostor.session().await;
            session.close(CloseCode::REPLACED, "there is another one");
            closed_sessions += 1;
        }
    };
    timeout(secs(1), closing).await.expect_err("the caller keeps redialling");
    // The delays are 50, 100, 200 and 400 ms, each reduced by up to half by jitter.
    assert!((3..=6).contains(&closed_sessions), "{closed_sessions} sessions in a second");
    let events = caller.events();
    caller.shutdown().await;
    let happened: Vec<_> = events.collect().await;
    let count = |kind| happened.iter().filter(|happened| happened.event.kind() == kind).count();
    assert_eq!(count("session_down"), 1 + closed_sessions, "{happened:?}");
    assert_eq!(count("suspected"), 1, "only the killed node is suspected: {happened:?}");
}

#[tokio::test(start_paused = true)]
async fn incomplete_responses_stay_within_the_memory_limit() {
    const CALLS: usize = 36;
    /// Number of channels that are not reset: one response fits into the memory limit, and 32 more may wait
    /// for capacity.
    const HELD: usize = 33;
    let mesh = TestMesh::new();
    let (caller, impostor) = caller_and_impostor(&mesh).await;
    let client = caller.client::<DepotClient>();
    let calls = join_all((0..CALLS).map(async |_| {
        let failure = client.weigh(Receiver::of([1]), 1).timeout(secs(5)).await.unwrap_err();
        assert_eq!(failure.outcome(), Outcome::Unknown, "{failure}");
        failure
    }));
    let attack = async {
        let (session, _control) = impostor.session().await;
        let mut held = Vec::new();
        while held.len() < CALLS {
            let mut channel = impostor.call_channel(&*session).await;
            let (kind, _begin) = read_frame(&mut channel).await.unwrap().unwrap();
            assert_eq!(kind, kind::STREAM);
            let declared_length = u32::try_from(RESPONSE_BYTES_MAX).unwrap();
            channel.writer.write_all(header(kind::REPLY, declared_length, &[0; 5000])).await.unwrap();
            held.push(channel);
        }
        let stopped = join_all(held.iter_mut().map(|channel| timeout(secs(1), channel.writer.stopped())));
        stopped
            .await
            .into_iter()
            .filter(|stopped| *stopped == Ok(WriteError::Stopped(ResetCode::CROWDED)))
            .count()
    };
    let (failures, resets) = tokio::join!(calls, attack);
    assert_eq!(resets, CALLS - HELD, "the service receives the reset code");
    let overloaded = failures.iter().filter(|failure| failure.reason() == Reason::Overloaded).count();
    assert_eq!(overloaded, CALLS - HELD, "{failures:?}");
    caller.shutdown().await;
}
