//! Bytes captured from qtalk-go, qtalk-js and duplex. This crate writes Go's encoding, and reads all three.

use qmesh_test_support::golden::{bytes_of, hex};

use super::*;

/// The frames of a call to `svc.Upper` with `["hi"]`, and of its possible responses.
struct Encoding {
    codec: Codec,
    dialect: Dialect,
    header: &'static str,
    arguments: &'static str,
    /// The header of a successful response.
    ok: &'static str,
    /// The header of a successful response that sets `Continue`.
    continues: &'static str,
    error_header: &'static str,
    value: &'static str,
    null: &'static str,
}

const GO_JSON: Encoding = Encoding {
    codec: Codec::Json,
    dialect: Dialect::Selector,
    header: "00000019 7b2253656c6563746f72223a227376632e5570706572227d0a",
    arguments: "00000007 5b226869225d0a",
    ok: "00000020 7b224572726f72223a6e756c6c2c22436f6e74696e7565223a66616c73657d0a",
    continues: "0000001f 7b224572726f72223a6e756c6c2c22436f6e74696e7565223a747275657d0a",
    error_header: "00000022 7b224572726f72223a22626f6f6d222c22436f6e74696e7565223a66616c73657d0a",
    value: "00000005 224849220a",
    null: "00000005 6e756c6c0a",
};
const GO_CBOR: Encoding = Encoding {
    codec: Codec::Cbor,
    dialect: Dialect::Selector,
    header: "00000014 a16853656c6563746f72697376632e5570706572",
    arguments: "00000004 81626869",
    ok: "00000012 a2654572726f72f668436f6e74696e7565f4",
    continues: "00000012 a2654572726f72f668436f6e74696e7565f5",
    error_header: "00000016 a2654572726f7264626f6f6d68436f6e74696e7565f4",
    value: "00000003 624849",
    null: "00000001 f6",
};
const DUPLEX_JSON: Encoding = Encoding {
    dialect: Dialect::Short,
    header: "00000012 7b2253223a227376632e5570706572227d0a",
    ok: "00000015 7b2245223a6e756c6c2c2243223a66616c73657d0a",
    continues: "00000014 7b2245223a6e756c6c2c2243223a747275657d0a",
    error_header: "00000017 7b2245223a22626f6f6d222c2243223a66616c73657d0a",
    ..GO_JSON
};
const DUPLEX_CBOR: Encoding = Encoding {
    dialect: Dialect::Short,
    header: "0000000d a16153697376632e5570706572",
    ok: "00000007 a26145f66143f4",
    continues: "00000007 a26145f66143f5",
    error_header: "0000000b a2614564626f6f6d6143f4",
    ..GO_CBOR
};
/// qtalk-js writes no newline, and omits keys without a value.
const JS_JSON: Encoding = Encoding {
    header: "00000018 7b2253656c6563746f72223a227376632e5570706572227d",
    arguments: "00000006 5b226869225d",
    ok: "00000012 7b22436f6e74696e7565223a66616c73657d",
    continues: "00000011 7b22436f6e74696e7565223a747275657d",
    error_header: "00000021 7b224572726f72223a22626f6f6d222c22436f6e74696e7565223a66616c73657d",
    value: "00000004 22484922",
    null: "00000000",
    ..GO_JSON
};
/// qtalk-js writes 16-bit map lengths, and `undefined` for the absence of an error.
const JS_CBOR: Encoding = Encoding {
    header: "00000016 b90001 6853656c6563746f72697376632e5570706572",
    ok: "00000014 b90002 654572726f72 f7 68436f6e74696e7565 f4",
    continues: "00000014 b90002 654572726f72 f7 68436f6e74696e7565 f5",
    error_header: "00000018 b90002 654572726f72 64626f6f6d 68436f6e74696e7565 f4",
    null: "00000001 f7",
    ..GO_CBOR
};
/// Each pair holds another implementation's encoding, and the encoding that this crate writes in its place.
const ENCODINGS: [[Encoding; 2]; 6] = [
    [GO_JSON, GO_JSON],
    [GO_CBOR, GO_CBOR],
    [DUPLEX_JSON, DUPLEX_JSON],
    [DUPLEX_CBOR, DUPLEX_CBOR],
    [JS_JSON, GO_JSON],
    [JS_CBOR, GO_CBOR],
];

fn joined(frames: &[&str]) -> Vec<u8> {
    bytes_of(&frames.concat())
}

#[tokio::test]
async fn a_responder_reads_all_encodings_and_writes_the_go_encoding() {
    for [theirs, ours] in ENCODINGS {
        let fails = Handlers::new().raw("", |_| async { Err("boom".into()) });
        let continues = Handlers::new().raw("", |call| async {
            let null = call.codec().null();
            // `proceed` responds with `Continue`, which keeps the channel open for a stream.
            Ok(call.proceed(null).await?.1.send_value("HI").await?)
        });
        for (handlers, response) in [
            (upper(), joined(&[ours.ok, ours.value])),
            (fails, joined(&[ours.error_header, ours.null])),
            (continues, joined(&[ours.continues, ours.null, ours.value])),
        ] {
            let (session, _responder) = session_and_peer(PeerConfig::new(theirs.codec), handlers);
            let channel = open_and_write(&session, &joined(&[theirs.header, theirs.arguments])).await;
            assert_eq!(hex(&read_to_end(channel).await), hex(&response), "{}", theirs.header);
        }
    }
}

#[tokio::test]
async fn a_caller_writes_the_go_encoding_and_reads_all_encodings() {
    for [theirs, ours] in ENCODINGS {
        let config = PeerConfig { dialect: Some(ours.dialect), ..PeerConfig::new(ours.codec) };
        let (session, caller) = session_and_peer(config, Handlers::new());
        let respond = async |response: &[&str]| {
            let mut channel = session.accept().await.unwrap();
            channel.write(joined(response).into()).await.unwrap();
            assert_eq!(hex(&read_to_end(channel).await), hex(&joined(&[ours.header, ours.arguments])));
        };
        let call = async || caller.call::<String>("svc.Upper", &["hi"]).await;

        let response = [theirs.ok, theirs.value];
        assert_eq!(tokio::join!(call(), respond(&response)).0.unwrap(), "HI");
        let response = [theirs.error_header, theirs.null];
        assert_eq!(remote_error(tokio::join!(call(), respond(&response)).0), "boom");

        let stream = async {
            let arguments = ours.codec.encode(&["hi"]).unwrap();
            let mut reply = caller.call_frame("svc.Upper", arguments).await.unwrap();
            assert_eq!((reply.continues, ours.codec.decode(&reply.value)), (true, Ok(())));
            assert_eq!(reply.reader.receive_value().await.unwrap(), Some("HI".to_owned()));
        };
        let response = [theirs.continues, theirs.null, theirs.value];
        tokio::join!(stream, respond(&response));
    }
}

/// qtalk-js reads a frame from one message, and needs EOF before CLOSE.
#[tokio::test]
async fn each_response_frame_is_one_qmux_message() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    let (mut wire, served) = tokio::io::duplex(4096);
    let _responder = Peer::new(Session::new(served, Config::default()), PeerConfig::default(), upper());
    wire.write_all(&bytes_of("64 00000007 40000000 01000000")).await.unwrap();
    let mut confirmation = [0; 17];
    wire.read_exact(&mut confirmation).await.unwrap();
    let data = format!("68 {}", hex(&confirmation[5..9]));
    let call = [&data, "0000001d", GO_JSON.header, &data, "0000000b", GO_JSON.arguments];
    wire.write_all(&joined(&call)).await.unwrap();

    let (header, value) = ("68 00000007 00000024", "68 00000007 00000009");
    let expected = joined(&[header, GO_JSON.ok, value, GO_JSON.value, "69 00000007", "6a 00000007"]);
    let mut response = vec![0; expected.len()];
    wire.read_exact(&mut response).await.unwrap();
    assert_eq!(hex(&response), hex(&expected));
}
