//! Calls, responses, streams and callbacks between two peers.

use std::future::pending;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::mpsc,
};

use super::*;

#[tokio::test]
async fn routing_prefers_an_exact_match_and_then_the_longest_prefix() {
    let mut handlers = Handlers::new();
    for pattern in ["a.b.c", "a.", "/a/b/", "a/b/c/d"] {
        handlers = handlers.function(pattern, move |_, (): ()| async move { Ok(pattern) });
    }
    let (caller, _responder) = peers(PeerConfig::default(), handlers.clone());
    for (selector, pattern) in
        [("/a/b/c", "a.b.c"), ("a.b.cd", "/a/b/"), ("a/b", "a."), ("a.b.c.d", "a/b/c/d")]
    {
        assert_eq!(caller.call::<String>(selector, &()).await.unwrap(), pattern, "{selector}");
    }
    assert_eq!(remote_error(caller.call::<()>("b.Missing", &()).await), "not found: /b/Missing");

    let with_catch_all = handlers.raw("", |call| async move {
        let both = format!("{} {}", call.spelling(), call.selector());
        Ok(call.answer(&both).await?)
    });
    let (caller, _responder) = peers(PeerConfig::default(), with_catch_all);
    assert_eq!(caller.call::<String>("b.Missing", &()).await.unwrap(), "b.Missing /b/Missing");
}

#[tokio::test]
async fn handler_failures_become_remote_errors_and_the_session_survives() {
    let handlers = upper()
        .function::<(), (), _>("Panic", |_, ()| async { panic!("at {}", 7) })
        .raw("PanicAtOnce", |_| -> std::future::Pending<_> { panic!("at once") })
        .raw("Forget", |_| async { Ok(()) })
        .raw("Fail", |call| async { Ok(call.fail("").await?) })
        .function("NoJson", |_, (): ()| async { Ok(std::collections::BTreeMap::from([([1], 1)])) });
    let (caller, _responder) = peers(PeerConfig::default(), handlers);
    for (selector, arguments, text) in [
        ("Panic", "null", "panic: at 7"),
        ("PanicAtOnce", "null", "panic: at once"),
        ("Forget", "null", "the function ended without a response"),
        ("Fail", "null", ""),
        ("NoJson", "[]", "key must be a string"),
        ("svc.Upper", r#"["a", "b"]"#, "fn: expected 1 params, got 2"),
        ("svc.Upper", "[1]", "fn: args: invalid type: integer `1`, expected a string"),
    ] {
        assert_eq!(remote_error(caller.call_frame(selector, arguments.into()).await), text);
    }
    assert_eq!(caller.call::<String>("svc.Upper", &["hi"]).await.unwrap(), "HI");
}

#[tokio::test]
async fn a_call_has_several_frames_of_arguments_and_several_values() {
    let reverse = Handlers::new().raw("Reverse", |mut call| async move {
        let mut values = vec![call.arguments().clone()];
        while let Some(value) = call.receive().await? {
            values.insert(0, value);
        }
        Ok(call.answer_frames(&values).await?)
    });
    for codec in CODECS {
        let (caller, _responder) = peers(PeerConfig::new(codec), reverse.clone());
        let mut request = caller.open("Reverse").await.unwrap();
        for number in [1, 2] {
            request.send(codec.encode(&number).unwrap()).await.unwrap();
        }
        request.close_write();
        let mut reply = request.reply().await.unwrap();
        assert_eq!((reply.continues, codec.decode(&reply.value)), (false, Ok(2)));
        assert_eq!(reply.reader.receive_value().await.unwrap(), Some(1));
        assert_eq!(reply.reader.receive().await.unwrap(), None);
    }
}

#[tokio::test]
async fn a_stream_continues_after_a_half_close_and_can_end_in_an_error() {
    let sum = Handlers::new().raw("Sum", |call| async move {
        let null = call.codec().null();
        // `proceed` responds with `Continue`, which keeps the channel open for a stream.
        let ((mut reader, mut writer), mut sum) = (call.proceed(null).await?, 0);
        while let Some(number) = reader.receive_value::<u32>().await? {
            sum += number;
        }
        writer.send_value(&sum).await?;
        Ok(writer.fail("no more").await?)
    });
    for codec in CODECS {
        let (caller, _responder) = peers(PeerConfig::new(codec), sum.clone());
        let Reply { mut reader, mut writer, .. } = caller.call_frame("Sum", codec.null()).await.unwrap();
        for number in 1..=100 {
            writer.send_value(&number).await.unwrap();
        }
        writer.close_write();
        assert_eq!(reader.receive_value().await.unwrap(), Some(5050));
        assert!(matches!(reader.receive().await, Err(FrameError::Failed(text)) if text == "no more"));
    }
}

#[tokio::test]
async fn raw_bytes_are_delivered_after_continue_even_if_sent_with_the_arguments() {
    let echo = Handlers::new().raw("Echo", |call| async move {
        let (mut reader, mut writer) = call.proceed("0".into()).await?;
        tokio::io::copy(&mut reader, &mut writer).await?;
        Ok(())
    });
    let (session, _responder) = session_and_peer(PeerConfig::default(), echo);
    let mut channel =
        open_and_write(&session, &[framed(br#"{"S":"Echo"}"#), framed(b"0"), b"raw".into()].concat()).await;
    channel.close_write();
    assert!(read_to_end(channel).await.ends_with(b"\x020\nraw"));

    let caller = Peer::new(session, PeerConfig::default(), Handlers::new());
    let Reply { mut reader, mut writer, .. } = caller.call_frame("Echo", "0".into()).await.unwrap();
    let (sent, mut received) = ((0..251).collect::<Vec<u8>>().repeat(20_000), Vec::new());
    let send = async {
        writer.write_all(&sent).await?;
        writer.shutdown().await
    };
    tokio::try_join!(send, reader.read_to_end(&mut received)).unwrap();
    assert!(received == sent);
}

#[tokio::test]
async fn a_callback_works_during_its_call_and_is_unregistered_on_drop() {
    // The responder calls the caller's callback, and passes a callback of its own as the argument.
    let handlers = Handlers::new().function("Apply", |peer, (function,): (FunctionPointer,)| async move {
        let double = peer.callback(|_, (number,): (u32,)| async move { Ok(2 * number) });
        Ok(function.call::<u32>(&peer, &(&double,)).await?)
    });
    for codec in CODECS {
        let (caller, responder) = peers(PeerConfig::new(codec), handlers.clone());
        let callback = caller.callback(|peer, (double,): (FunctionPointer,)| async move {
            Ok(double.call::<u32>(&peer, &[21]).await?)
        });
        assert_eq!(caller.call::<u32>("Apply", &(&callback,)).await.unwrap(), 42);

        let id = callback.id().to_owned();
        assert_eq!(id.len(), 20);
        assert_eq!(Codec::Json.encode(&callback).unwrap(), format!(r#"{{"$fnptr":"{id}"}}"#));
        drop(callback);
        assert_eq!(remote_error(responder.call::<()>(&id, &()).await), format!("not found: /{id}"));
    }
}

#[tokio::test]
async fn a_peer_adopts_the_received_dialect_unless_one_is_configured() {
    for (configured, expected) in [(None, Dialect::Short), (Some(Dialect::Selector), Dialect::Selector)] {
        let (session, peer) =
            session_and_peer(PeerConfig { dialect: configured, ..PeerConfig::default() }, upper());
        let report_dialect = Handlers::new().raw("", |call| async move {
            let dialect = call.dialect().to_string();
            Ok(call.answer(&dialect).await?)
        });
        let duplex = Peer::new(
            session,
            PeerConfig { dialect: Some(Dialect::Short), ..PeerConfig::default() },
            report_dialect,
        );
        assert_eq!(peer.call::<String>("Dialect", &()).await.unwrap(), "selector");
        duplex.call::<String>("svc.Upper", &["hi"]).await.unwrap();
        assert_eq!(peer.call::<String>("Dialect", &()).await.unwrap().parse(), Ok(expected));
    }
}

/// Returns a handler that never returns, and a queue. Each call puts a receiver in the queue, which closes
/// when that call's future is dropped.
fn never_returning_handler() -> (Handlers, mpsc::Receiver<mpsc::Receiver<()>>) {
    let (started, starts) = mpsc::channel(1);
    let handlers = Handlers::new().function::<(), (), _>("Wait", move |_, ()| {
        let (alive, dropped) = mpsc::channel(1);
        started.try_send(dropped).unwrap();
        async move {
            let _alive = alive;
            pending().await
        }
    });
    (handlers, starts)
}

#[tokio::test]
async fn dropping_a_call_cancels_the_remote_function() {
    let (handlers, mut starts) = never_returning_handler();
    let (caller, _responder) = peers(PeerConfig::default(), handlers);
    let mut dropped = tokio::select! {
        answer = caller.call::<()>("Wait", &()) => panic!("{answer:?}"),
        dropped = starts.recv() => dropped.unwrap(),
    };
    assert_eq!(dropped.recv().await, None);
}

#[tokio::test]
async fn an_error_indicates_whether_the_function_may_have_run() {
    let (handlers, mut starts) = never_returning_handler();
    let (caller, responder) = peers(PeerConfig::default(), handlers);
    let no_json = std::collections::BTreeMap::from([([1], 1)]);
    assert!(matches!(caller.call::<()>("Wait", &no_json).await, Err(CallError::NotSent(_))));
    let close = async {
        starts.recv().await.unwrap();
        responder.session().close();
    };
    let (running, ()) = tokio::join!(caller.call::<()>("Wait", &()), close);
    assert!(matches!(running, Err(CallError::Unknown(_))), "{running:?}");
    caller.closed().await;
    assert!(matches!(caller.call::<()>("Wait", &()).await, Err(CallError::NotSent(_))));
}

#[tokio::test]
async fn a_session_ends_when_its_peer_is_dropped() {
    let (caller, responder) = peers(PeerConfig::default(), upper());
    let _callback = caller.callback(|_, (): ()| async { Ok(()) });
    caller.call::<String>("svc.Upper", &["hi"]).await.unwrap();
    drop(caller);
    responder.closed().await;
}
