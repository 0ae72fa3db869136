//! Streams after `Continue`: frames and raw bytes, completion and failure.

use bytes::Bytes;
use qmesh_qtalk::{Dialer, Reply};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::harness::{CBOR, Harness, TCP, call, proceed, rest, with_timeout};

#[tokio::test]
async fn streams_are_frames_in_each_direction_and_in_both() {
    let harness = Harness::open(&[TCP, CBOR]).await;
    for index in 0..2 {
        let peer = harness.peer_at(index, Dialer::new()).await;
        // `proceed` starts a streaming call, and `rest` reads its remaining items and its final error.
        let mut download = proceed(&peer, "shop.Cart.Count", json!([3, 0])).await;
        assert_eq!(rest(&mut download.reader).await, (vec![json!(1), json!(2), json!(3)], None));

        let mut upload = proceed(&peer, "shop.Cart.AddMany", Value::Null).await;
        for id in 1..=2 {
            upload
                .writer
                .send_value(&json!({"id": id, "name": "tea", "cents": 1, "labels": null}))
                .await
                .unwrap();
        }
        upload.writer.close_write();
        assert_eq!(rest(&mut upload.reader).await, (vec![json!(2)], None));

        let mut both = proceed(&peer, "shop.Cart.Discount", json!([10])).await;
        both.writer.send_value(&200).await.unwrap();
        assert_eq!(with_timeout(both.reader.receive_value()).await.unwrap(), Some(180));
        both.writer.send_value(&100).await.unwrap();
        both.writer.close_write();
        assert_eq!(rest(&mut both.reader).await, (vec![json!(90)], None));
    }
}

#[tokio::test]
async fn continue_is_sent_even_if_the_service_waits_for_the_upload() {
    let harness = Harness::open(&[TCP]).await;
    let peer = harness.peer().await;
    let mut reply = proceed(&peer, "tests.Kinds.AfterFirst", Value::Null).await;
    for number in [10, 1] {
        reply.writer.send_value(&number).await.unwrap();
    }
    reply.writer.close_write();
    assert_eq!(rest(&mut reply.reader).await, (vec![json!(11)], None));
}

#[tokio::test]
async fn streams_of_bytes_are_raw_unless_the_address_asks_for_frames() {
    let harness = Harness::open(&[TCP, "tcp://127.0.0.1:0?bytes=frames"]).await;
    let (raw, framed) = (harness.peer().await, harness.peer_at(1, Dialer::new()).await);
    let sent: Bytes = (0..=250_u8).cycle().take(100_000).collect();
    let Reply { mut reader, mut writer, .. } = proceed(&raw, "tests.Kinds.Pipe", Value::Null).await;
    let (mut returned, write) = (Vec::new(), async {
        writer.write_raw(sent.clone()).await.unwrap();
        writer.close_write();
    });
    with_timeout(async { tokio::join!(write, reader.read_to_end(&mut returned)).1 }).await.unwrap();
    assert!(returned == sent, "{} bytes were returned", returned.len());

    // A raw byte stream cannot carry an error.
    let (mut torn, mut bytes) = (proceed(&raw, "tests.Kinds.Torn", Value::Null).await, Vec::new());
    with_timeout(torn.reader.read_to_end(&mut bytes)).await.unwrap();
    assert_eq!(bytes, b"ab");
    let (items, failure) = rest(&mut proceed(&framed, "tests.Kinds.Torn", Value::Null).await.reader).await;
    assert_eq!(items, ["YWI="]);
    assert!(failure.unwrap().contains("(error id "));
}

#[tokio::test]
async fn a_failure_after_continue_is_a_final_error_frame() {
    let harness = Harness::open(&[TCP]).await;
    let peer = harness.peer().await;
    let (mut relayed, mut bytes) = (proceed(&peer, "tests.Probe.Relay", Value::Null).await, Vec::new());
    with_timeout(relayed.reader.read_to_end(&mut bytes)).await.unwrap();
    let (first, last) = bytes.split_at(6);
    assert_eq!((first, usize::from(last[3])), (&b"\0\0\0\x021\n"[..], last.len() - 4));
    assert!(last[4..].starts_with(b"\x1coutcome unknown: "), "{}", last.escape_ascii());

    for (item, why) in [
        (r#"{"id":1,"name":"","cents":1}"#, "an item needs a name"),
        (r#"{"id":1}"#, "outcome unknown: item 1: name: the field is missing"),
    ] {
        let mut upload = proceed(&peer, "shop.Cart.AddMany", Value::Null).await;
        upload.writer.send(item.into()).await.unwrap();
        assert_eq!(rest(&mut upload.reader).await, (vec![], Some(why.to_owned())));
    }
    // An error before `Continue` is a plain error.
    let wrong = call(&peer, "shop.Cart.Discount", json!(["ten"])).await.unwrap_err();
    assert!(wrong.starts_with("not sent: percent: expected an integer"), "{wrong}");
    let early = call(&peer, "echo.Echo.Count", json!(["one"])).await.unwrap_err();
    assert_eq!(early, "not sent: count() takes no arguments before its stream, and got 1");
}

#[tokio::test]
async fn an_upload_outlives_the_download_and_is_complete_only_after_eof() {
    let mut harness = Harness::open(&[TCP]).await;
    for ending in ["end of file", "half a frame", "end of the session"] {
        let peer = harness.peer().await;
        let mut reply = proceed(&peer, "tests.Kinds.Observe", Value::Null).await;
        assert_eq!(rest(&mut reply.reader).await, (vec![], None));
        reply.writer.send_value(&1).await.unwrap();
        assert_eq!(harness.observed().await, Ok(Some(1)));
        match ending {
            "end of the session" => peer.session().close(),
            "half a frame" => reply.writer.write_raw(Bytes::from_static(b"\0\0\0\x021")).await.unwrap(),
            _ => {}
        }
        reply.writer.close_write();
        assert_eq!(harness.observed().await.ok(), (ending == "end of file").then_some(None), "{ending}");
    }
}

#[tokio::test]
async fn a_close_without_eof_aborts_an_upload() {
    let mut harness = Harness::open(&[TCP]).await;
    let mut socket = TcpStream::connect(harness.socket()).await.unwrap();
    // Raw qmux messages: 0x64 opens a channel, 0x68 carries data, and 0x6a closes the channel.
    socket.write_all(b"\x64\0\0\0\0\x40\0\0\0\x01\0\0\0").await.unwrap();
    let mut confirmation = [0; 17];
    with_timeout(socket.read_exact(&mut confirmation)).await.unwrap();
    let id = &confirmation[5..9];
    let frames = b"\0\0\0\x1b{\"S\":\"tests.Kinds.Observe\"}\0\0\0\x02[]\0\0\0\x017";
    let length = u32::try_from(frames.len()).unwrap().to_be_bytes();
    socket.write_all(&[b"\x68", id, &length, frames].concat()).await.unwrap();
    assert_eq!(harness.observed().await, Ok(Some(7)));
    socket.write_all(&[b"\x6a", id].concat()).await.unwrap();
    assert!(harness.observed().await.is_err());
}

#[tokio::test]
async fn closing_the_channel_or_the_session_cancels_the_call_in_the_mesh() {
    let harness = Harness::open(&[TCP, "quic://127.0.0.1:0"]).await;
    for index in 0..2 {
        let peer = harness.peer_at(index, Dialer::new()).await;
        tokio::select! {
            answer = call(&peer, "tests.Probe.Wait", Value::Null) => panic!("{answer:?}"),
            () = harness.signals.begun() => {}
        }
        harness.signals.dropped().await;
        drop(proceed(&peer, "tests.Probe.Endless", Value::Null).await);
        harness.signals.dropped().await;
        let _open = proceed(&peer, "tests.Probe.Endless", Value::Null).await;
        peer.session().close();
        harness.signals.dropped().await;
    }
}
