//! Values as Go and JavaScript write and read them.

use bytes::Bytes;
use data_encoding::HEXLOWER;
use prost::Message as _;
use prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet, MethodDescriptorProto,
    ServiceDescriptorProto, field_descriptor_proto::Type,
};
use qmesh::{
    Codec, Context,
    description::{Description, MethodDescription, ProtobufOrigin},
    raw::{RawAnswer, RawBody, RawCall, RawError, RawServer, RawService},
};
use serde_json::json;

use super::harness::{CBOR, Harness, TCP, call};
use crate::fixture::eventually;

/// Echoes the request.
struct Mirror;

impl RawService for Mirror {
    async fn call(&self, _: &Context, call: RawCall) -> Result<RawAnswer, RawError> {
        Ok(RawBody::Value(call.arguments).into())
    }
}

/// `message Letter { string to = 1; int64 weight = 2; }`, and `service Post { rpc Send(Letter) returns
/// (Letter); }`.
fn post() -> Description {
    let field = |name: &str, number, ty: Type| FieldDescriptorProto {
        name: Some(name.to_owned()),
        number: Some(number),
        r#type: Some(ty.into()),
        ..Default::default()
    };
    let fields = vec![field("to", 1, Type::String), field("weight", 2, Type::Int64)];
    let (send, letter) = (Some("Send".to_owned()), Some(".Letter".to_owned()));
    let send = MethodDescriptorProto {
        name: send,
        input_type: letter.clone(),
        output_type: letter,
        ..Default::default()
    };
    let file = FileDescriptorProto {
        name: Some("post.proto".to_owned()),
        syntax: Some("proto3".to_owned()),
        message_type: vec![DescriptorProto {
            name: Some("Letter".to_owned()),
            field: fields,
            ..Default::default()
        }],
        service: vec![ServiceDescriptorProto {
            name: Some("Post".to_owned()),
            method: vec![send],
            options: None,
        }],
        ..Default::default()
    };
    let signature = "send(request: Letter) -> Result<Letter,Status>".to_owned();
    let files = FileDescriptorSet { file: vec![file] }.encode_to_vec();
    Description {
        service: "Post".to_owned(),
        methods: vec![MethodDescription { name: "send".to_owned(), signature, ..Default::default() }],
        protobuf: Some(ProtobufOrigin { service: "Post".to_owned(), files }),
        ..Default::default()
    }
}

/// Builds a CBOR map from keys and hex values.
fn map(entries: &[(&str, &str)]) -> String {
    let entry =
        |(key, value): &(&str, &str)| format!("6{:x}{}{value}", key.len(), HEXLOWER.encode(key.as_bytes()));
    format!("a{:x}{}", entries.len(), entries.iter().map(entry).collect::<String>())
}

#[tokio::test]
async fn json_writes_integers_as_numbers_and_accepts_go_nil() {
    let harness = Harness::open(&[TCP]).await;
    let peer = harness.peer().await;
    let mut parts = json!({
        "wide": u64::MAX, "widest": i128::MIN.to_string(), "digits": "12", "bytes": "AQI=", "list": [i64::MIN, 1],
        "by_number": {"7": "Aw=="}, "maybe": null,
    });
    assert_eq!(call(&peer, "tests.Kinds.Mirror", json!([parts])).await.unwrap(), parts);

    let mut with_nil = parts.clone();
    for (name, empty) in [("bytes", json!("")), ("list", json!([])), ("by_number", json!({}))] {
        (with_nil[name], parts[name]) = (json!(null), empty);
    }
    assert_eq!(call(&peer, "tests.Kinds.Mirror", json!([with_nil])).await.unwrap(), parts);
    with_nil["digits"] = json!(null);
    let error = call(&peer, "tests.Kinds.Mirror", json!([with_nil])).await.unwrap_err();
    assert_eq!(error, "not sent: parts.digits: expected a string, found null");
}

#[tokio::test]
async fn cbor_writes_byte_strings_and_plain_integers_and_accepts_javascript_encodings() {
    let harness = Harness::open(&[CBOR]).await;
    let same = [("by_number", "a1074103"), ("digits", "623132"), ("list", "82201b7fffffffffffffff")];
    // Encode as a JavaScript client does: a `Uint8Array` has a CBOR tag, `undefined` differs from null, and
    // 2^40 is a float.
    let sent = [("bytes", "d840420102"), ("maybe", "f7"), ("wide", "fb4270000000000000"), ("widest", "05")];
    let sent = format!("81{}", map(&[&same[..], &sent].concat()));
    let sent = Bytes::from(HEXLOWER.decode(sent.as_bytes()).unwrap());
    let reply = harness.peer().await.call_frame("tests.Kinds.Mirror", sent).await.unwrap();
    let reply_hex = HEXLOWER.encode(&reply.value);
    let changed = [("bytes", "420102"), ("maybe", "f6"), ("wide", "1b0000010000000000"), ("widest", "05")];
    for entry in same.into_iter().chain(changed) {
        assert!(reply_hex.contains(&map(&[entry])[2..]), "{entry:?} is not in {reply_hex}");
    }
}

#[tokio::test]
async fn a_proto_method_accepts_a_whole_request_or_its_fields() {
    let harness = Harness::open(&[TCP]).await;
    let server = RawServer::new(post(), &[Codec::Protobuf], || Mirror).unwrap();
    let _post = harness.mesh.join("post", |node| node.serve(server)).await;
    let (peer, letter) = (harness.peer().await, json!({"to": "Ada", "weight": 20}));
    eventually("the Post service is available", async || call(&peer, "Post.Send", json!([])).await.is_ok())
        .await;
    for arguments in [json!([letter]), letter.clone(), json!(["Ada", 20])] {
        assert_eq!(call(&peer, "Post.Send", arguments).await.unwrap(), letter);
    }
    assert_eq!(call(&peer, "Post.Send", json!("Ada")).await.unwrap(), json!({"to": "Ada", "weight": 0}));
    let misspelled = call(&peer, "Post.Send", json!([{"too": "Ada"}])).await.unwrap_err();
    assert_eq!(misspelled, "not sent: too: unknown field; the fields are: to, weight");
}
