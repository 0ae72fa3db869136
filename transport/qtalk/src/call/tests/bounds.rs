//! Malformed and endless input uses bounded time and memory, and does not affect other calls.

use std::{sync::Arc, time::Duration};

use tokio::{sync::Semaphore, time::Instant};

use super::*;

const HEADER: &[u8] = br#"{"Selector":"svc.Upper"}"#;

/// Reads the error response from a channel.
async fn rejection(channel: Channel) -> String {
    let response = read_to_end(channel).await;
    let header = response[4..].strip_suffix(&framed(b"null\n")[..]).unwrap();
    Codec::Json.decode::<header::ResponseHeader>(header).unwrap().error.unwrap()
}

/// A call whose arguments claim 1 MiB, of which only `bytes` are sent.
fn partial_call(bytes: usize) -> Vec<u8> {
    [framed(HEADER), vec![0, 0x10, 0, 0], vec![b' '; bytes]].concat()
}

/// Waits until all tasks are idle. The clock must be paused.
async fn settle() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

#[tokio::test]
async fn an_invalid_call_gets_an_error_with_the_reason() {
    let (session, _responder) = session_and_peer(PeerConfig::default(), upper());
    for (bytes, why) in [
        (vec![0xff; 4], "a frame of 4294967295 bytes is longer than the limit of 4096"),
        ([framed(HEADER), vec![1, 0, 0, 1]].concat(), "16777217 bytes is longer than the limit of 16777216"),
        (framed(b"\xa1\x61S\x61a"), "both sides must use the same codec"),
        (framed(b"{}"), "needs the key `Selector` or `S`"),
        (framed(br#"["a", null]"#), "expected the header of a call"),
        (framed(HEADER), "the channel ended before the arguments"),
        (partial_call(3), "the channel ended in the middle of a frame"),
    ] {
        let mut channel = open_and_write(&session, &bytes).await;
        channel.close_write();
        let rejection = rejection(channel).await;
        assert!(rejection.starts_with("the call was not read: ") && rejection.contains(why), "{rejection}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slowly_sent_call_times_out() {
    let (session, responder) = session_and_peer(PeerConfig::default(), upper());
    let (start, mut channel) = (Instant::now(), open_and_write(&session, &partial_call(1)).await);
    let silent = session.open().await.unwrap();
    for _ in 0..4 {
        tokio::time::sleep(Duration::from_secs(7)).await;
        channel.write(" ".into()).await.unwrap();
    }
    for channel in [channel, silent] {
        assert_eq!(rejection(channel).await, "the call was not read: the other side has stalled for 30s");
    }
    assert_eq!(start.elapsed().as_secs(), responder.0.config.request_timeout.as_secs());
}

#[tokio::test(start_paused = true)]
async fn incomplete_frames_stay_within_their_budget() {
    let config = PeerConfig { held_bytes_max: 100_000, ..PeerConfig::default() };
    let (session, _responder) = session_and_peer(config, upper());
    // A claimed length alone uses no budget.
    let _claim = open_and_write(&session, &partial_call(0)).await;
    let first = open_and_write(&session, &partial_call(60_000)).await;
    settle().await;
    let rejection = rejection(open_and_write(&session, &partial_call(60_000)).await).await;
    assert!(rejection.contains("other calls are using the frame budget of 100000 bytes"), "{rejection}");

    let (caller, large) = (Peer::new(session, PeerConfig::default(), Handlers::new()), ["a".repeat(60_000)]);
    assert_eq!(caller.call::<String>("svc.Upper", &["hi"]).await.unwrap(), "HI");
    assert!(
        remote_error(caller.call::<String>("svc.Upper", &large).await)
            .contains("other calls are using the frame budget")
    );
    drop(first);
    settle().await;
    assert_eq!(caller.call::<String>("svc.Upper", &large).await.unwrap().len(), 60_000);
}

#[tokio::test(start_paused = true)]
async fn a_frame_that_is_waiting_to_be_forwarded_keeps_its_budget() {
    // A `Room` is a memory budget for incoming frames.
    let room = Room::new(usize::MAX);
    let config = PeerConfig { shared_room: Some(room.clone()), ..PeerConfig::default() };
    let echo = Handlers::new().raw("Echo", |call| async {
        // `proceed` responds with `Continue`, which keeps the channel open for a stream.
        let (mut reader, mut writer) = call.proceed("0".into()).await?;
        while let Some(value) = reader.receive().await? {
            writer.send(value).await?;
        }
        Ok(())
    });
    let (caller, _responder) = peers(config, echo);
    let mut reply = caller.call_frame("Echo", vec![b'1'; 3 << 20].into()).await.unwrap();
    assert_eq!(room.held() >> 20, 3, "the arguments count once");
    reply.writer.send(vec![b'1'; 8 << 20].into()).await.unwrap();
    settle().await;
    assert_eq!(room.held() >> 20, 3 + 8);
    reply.reader.receive().await.unwrap().unwrap();
    settle().await;
    assert_eq!(room.held() >> 20, 3);
}

#[tokio::test]
async fn a_long_handler_error_is_truncated() {
    let handlers = Handlers::new().raw("Fail", |_| async { Err("€".repeat(100_000).into()) });
    let (caller, _responder) = peers(PeerConfig::default(), handlers);
    assert!(remote_error(caller.call::<()>("Fail", &()).await) == "€".repeat(5461) + "…");
}

#[tokio::test(start_paused = true)]
async fn calls_within_the_reserve_pass_when_another_session_exhausts_the_shared_budget() {
    let room = Room::new(60_004);
    let config = PeerConfig { shared_room: Some(room.clone()), ..PeerConfig::default() };
    let (greedy, _responder) = session_and_peer(config.clone(), upper());
    let _channel = open_and_write(&greedy, &partial_call(60_000)).await;
    settle().await;
    assert_eq!(room.held(), 60_004);

    let (caller, _responder) = peers(PeerConfig { reserved_bytes: 100_000, ..config }, upper());
    assert_eq!(caller.call::<String>("svc.Upper", &["hi"]).await.unwrap(), "HI");
    assert_eq!(caller.call::<String>("svc.Upper", &["a".repeat(20_000)]).await.unwrap().len(), 20_000);
    let large = caller.call::<String>("svc.Upper", &["a".repeat(120_000)]).await;
    assert!(remote_error(large).contains("other calls are using the frame budget of 60004 bytes"));
    greedy.close();
    settle().await;
    assert_eq!(room.held(), 0);
}

#[tokio::test(start_paused = true)]
async fn calls_beyond_the_limit_are_rejected_until_one_finishes() {
    let gate = Arc::new(Semaphore::new(0));
    let passes = gate.clone();
    let handlers = upper().function("Wait", move |_, (): ()| {
        let pass = passes.clone().acquire_owned();
        async { Ok(pass.await.map(drop)?) }
    });
    let (caller, _responder) = peers(PeerConfig { calls_max: 2, ..PeerConfig::default() }, handlers);
    let third = async {
        settle().await;
        let rejection = remote_error(caller.call::<String>("svc.Upper", &["hi"]).await);
        assert!(rejection.starts_with("the call was not run: 2 calls"), "{rejection}");
        gate.add_permits(1);
        Ok(())
    };
    tokio::try_join!(caller.call::<()>("Wait", &()), caller.call::<()>("Wait", &()), third).unwrap();
    assert_eq!(caller.call::<String>("svc.Upper", &["hi"]).await.unwrap(), "HI");
}

#[tokio::test(start_paused = true)]
async fn an_unread_response_times_out() {
    let handlers =
        upper().raw("Large", |call| async { Ok(call.answer_frames(&[vec![b'1'; 8 << 20].into()]).await?) });
    let (caller, _responder) = peers(PeerConfig { calls_max: 1, ..PeerConfig::default() }, handlers);
    let mut request = caller.open("Large").await.unwrap();
    request.send("null".into()).await.unwrap();
    tokio::time::sleep(Duration::from_secs(29)).await;
    assert!(remote_error(caller.call::<String>("svc.Upper", &["hi"]).await).contains("not run"));
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(caller.call::<String>("svc.Upper", &["hi"]).await.unwrap(), "HI");
    assert!(matches!(request.reply().await, Err(CallError::Unknown(FrameError::Cut))));
}

#[tokio::test]
async fn a_caller_is_notified_that_its_arguments_were_too_long() {
    let (caller, _responder) = peers(PeerConfig { frame_bytes_max: 1000, ..PeerConfig::default() }, upper());
    let rejection = remote_error(caller.call_frame("svc.Upper", vec![b'1'; 8 << 20].into()).await);
    assert!(rejection.contains("longer than the limit of 1000"), "{rejection}");
}

#[tokio::test(start_paused = true)]
async fn a_rejected_frame_is_drained_until_a_timeout() {
    let (session, _responder) =
        session_and_peer(PeerConfig { frame_bytes_max: 1000, ..PeerConfig::default() }, upper());
    let whole = open_and_write(&session, &[framed(HEADER), framed(&vec![b'1'; 8 << 20])].concat()).await;
    assert!(rejection(whole).await.contains("longer than the limit of 1000"));

    let start = Instant::now();
    let silent = open_and_write(&session, &partial_call(0)).await;
    silent.closed().await;
    assert_eq!(start.elapsed().as_secs(), 1);
    let mut endless = open_and_write(&session, &partial_call(0)).await;
    while endless.write(" ".into()).await.is_ok() {
        tokio::time::sleep(Duration::from_millis(700)).await;
    }
    assert_eq!(start.elapsed().as_secs(), 31);
}

#[tokio::test]
async fn a_malformed_response_leaves_the_outcome_unknown() {
    let (session, caller) = session_and_peer(PeerConfig::default(), Handlers::new());
    for (response, why) in [
        (vec![], "the channel ended before the response"),
        (framed(b"{}"), "the channel ended before the value"),
        (framed(b"null"), "expected the header of a response"),
        ([framed(b"{}"), vec![0xff; 4]].concat(), "longer than the limit"),
        ([framed(b"{}"), framed(b"7")].concat(), "expected a string"),
    ] {
        let respond = async {
            let mut channel = session.accept().await.unwrap();
            channel.read().await.unwrap();
            channel.write(response.into()).await.unwrap();
        };
        let (error, ()) = tokio::join!(caller.call::<String>("Any", &()), respond);
        assert!(
            matches!(&error, Err(CallError::Unknown(cause)) if cause.to_string().contains(why)),
            "{error:?}"
        );
    }
}
