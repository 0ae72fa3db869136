//! Protobuf's JSON mapping, compared with prost-reflect's.

use prost_reflect::{DynamicMessage, SerializeOptions};
use qmesh::description::{Description, MethodDescription, ProtobufOrigin};
use qmesh_schema::{
    Contract, ConvertError, Form, Format, Lock, Part, ProtoFile, json_schema, message_from_json,
    message_to_json,
};
use serde_json::{Value, json};

use crate::{
    protobuf::compile,
    zoo::{from_mesh, parse, to_mesh},
};

const LAB: &str = r#"
syntax = "proto3";
package lab;
import "old.proto";
import "google/protobuf/any.proto";
import "google/protobuf/duration.proto";
import "google/protobuf/empty.proto";
import "google/protobuf/field_mask.proto";
import "google/protobuf/struct.proto";
import "google/protobuf/timestamp.proto";
import "google/protobuf/wrappers.proto";

service Lab { rpc Echo(All) returns (All); }
enum Result { EQUAL = 0; NOT_EQUAL = 1; BELOW = -1; }
message Filter { string owner_id = 1; Result result = 2; }
message All {
  int32 a = 1; sint32 b = 2; sfixed32 c = 3; uint32 d = 4; fixed32 e = 5;
  int64 f = 6; sint64 g = 7; sfixed64 h = 8; uint64 i = 9; fixed64 j = 10;
  float k = 11; double l = 12; bool m = 13; string n = 14; bytes o = 15;
  optional int32 maybe = 16;
  Filter filter = 17;
  repeated Result results = 18;
  repeated All children = 19;
  repeated double loose = 20 [packed = false];
  map<string, Result> by_name = 21;
  map<sint64, Filter> by_number = 22;
  map<bool, bytes> by_flag = 23;
  oneof choice { string word = 24; Filter other = 25; google.protobuf.NullValue nothing = 26; }
  google.protobuf.Any any = 27;
  google.protobuf.Duration duration = 28;
  google.protobuf.Timestamp time = 29;
  google.protobuf.FieldMask mask = 30;
  google.protobuf.Struct object = 31;
  google.protobuf.Value value = 32;
  google.protobuf.ListValue list = 33;
  google.protobuf.UInt64Value count = 34;
  google.protobuf.Empty empty = 35;
  old.Old old = 36;
}
"#;

const OLD: &str = r#"
syntax = "proto2";
package old;
message Old {
  optional int32 cents = 1;
  repeated group Mark = 2 { optional bool red = 1; }
  extensions 100 to 199;
}
extend Old { optional string note = 100; }
"#;

fn contract() -> Contract {
    let file = |name: &str, text: &str| ProtoFile { name: name.to_owned(), text: text.to_owned() };
    let files = compile(&[file("lab.proto", LAB), file("old.proto", OLD)]).encode_to_vec();
    let description = Description {
        service: "lab.Lab".to_owned(),
        methods: vec![MethodDescription { name: "echo".to_owned(), ..MethodDescription::default() }],
        protobuf: Some(ProtobufOrigin { service: "lab.Lab".to_owned(), files }),
        ..Description::default()
    };
    Contract::new(description, &Lock::default()).unwrap()
}

fn samples() -> Vec<Value> {
    let url = |name: &str| format!("type.googleapis.com/{name}");
    vec![
        json!({}),
        json!({
            "a": -1, "b": i32::MIN, "c": -2, "d": u32::MAX, "e": "7", "f": i64::MIN, "g": "-3", "h": "-4",
        }),
        json!({
            "i": u64::MAX, "j": "9007199254740993", "k": 0.1, "l": "-Infinity", "m": true, "n": "ä\"\n",
        }),
        json!({ "a": 0, "maybe": 0, "n": "", "o": "-_8", "k": "NaN", "filter": null, "results": [] }),
        json!({
            "filter": { "owner_id": "ann", "result": "BELOW" }, "results": ["NOT_EQUAL", 0, 9], "word": "",
        }),
        json!({
            "children": [{}, { "n": "x".repeat(300) }], "loose": [0, 1.5], "other": {}, "nothing_else": 1,
        }),
        json!({
            "byName": { "": "EQUAL" }, "byNumber": { "-5": {} }, "by_flag": { "true": "AA==" }, "nothing": null,
        }),
        json!({
            "duration": "-1.500s", "time": "2020-01-02T03:04:05.006Z", "mask": "a.ownerId,b", "count": "0",
        }),
        json!({ "object": { "a": [1, null, { "b": true }] }, "value": null, "list": ["x", []], "empty": {} }),
        json!({ "any": { "ownerId": "ann", "@type": url("lab.Filter") } }),
        json!({ "any": { "@type": url("google.protobuf.Duration"), "value": "3s" } }),
        json!({ "old": { "cents": 0, "mark": [{ "red": true }, {}], "[old.note]": "hi" } }),
    ]
}

#[test]
fn both_directions_agree_with_prost_reflect() {
    let contract = contract();
    let all = contract.protobuf().methods().next().unwrap().input();
    let lenient = prost_reflect::DeserializeOptions::new().deny_unknown_fields(false);
    let mut messages = Vec::new();
    for sample in samples() {
        let expected = DynamicMessage::deserialize_with_options(all.clone(), &sample, &lenient).unwrap();
        let message =
            to_mesh(&contract, "echo", Part::Arguments, Form::ProtoJson, sample.to_string()).unwrap();
        let decoded = DynamicMessage::decode(all.clone(), message.clone()).unwrap();
        assert_eq!(
            serde_json::to_value(&decoded).unwrap(),
            serde_json::to_value(&expected).unwrap(),
            "{sample}"
        );
        messages.push(message.to_vec());
    }
    // Concatenation tests the rules for repeated occurrences: merging, the last scalar, and the last of a
    // `oneof`.
    let pairs =
        messages.iter().flat_map(|one| messages.iter().map(move |other| [&one[..], other, one].concat()));
    for message in messages.iter().cloned().chain(pairs) {
        let decoded = DynamicMessage::decode(all.clone(), &message[..]).unwrap();
        let written = |form| parse(from_mesh(&contract, "echo", Part::Answer, form, &message));
        // Parse the expected JSON from text, so that an `f32` has the same digits.
        let as_text = |options: SerializeOptions| {
            let mut json = serde_json::Serializer::new(Vec::new());
            decoded.serialize_with_options(&mut json, &options).unwrap();
            serde_json::from_slice::<Value>(&json.into_inner()).unwrap()
        };
        let complete = SerializeOptions::new().skip_default_fields(false);
        assert_eq!(written(Form::ProtoJson), as_text(SerializeOptions::new()));
        assert_eq!(written(Form::Json), as_text(complete.clone()));
        let for_tools: Value =
            serde_json::from_slice(&message_to_json(&all, &message, usize::MAX).unwrap()).unwrap();
        assert_eq!(for_tools, as_text(complete.use_proto_field_name(true).stringify_64_bit_integers(false)));
    }
}

#[test]
fn unknown_enum_names_and_misspelled_keys_are_rejected_at_any_depth() {
    let contract = contract();
    let names = "expected one of BELOW, EQUAL, NOT_EQUAL, found \"not_equal\" (did you mean NOT_EQUAL?)";
    let fields = "unknown field; the fields are: ownerId, result (did you mean ownerId?)";
    for (mistake, path, problem) in [
        (json!({ "filter": { "result": "not_equal" } }), "filter.result", names),
        (json!({ "results": ["EQUAL", "not_equal"] }), "results[1]", names),
        (json!({ "byName": { "k": "not_equal" } }), "byName.k", names),
        (json!({ "children": [{ "filter": { "ownerID": "ann" } }] }), "children[0].filter.ownerID", fields),
        (json!({ "any": { "@type": "/lab.Filter", "owner-id": "ann" } }), "any.owner-id", fields),
        (
            json!({ "filter": { "ownerId": "a", "owner_id": "b" } }),
            "filter.owner_id",
            "the field is given twice",
        ),
        (
            json!({ "other": {}, "word": "" }),
            "word",
            "other is also given, and only one of the two may be set",
        ),
    ] {
        for form in [Form::Json, Form::ProtoJson] {
            let error = to_mesh(&contract, "echo", Part::Arguments, form, mistake.to_string()).unwrap_err();
            assert_eq!((error.path.as_str(), error.problem.as_str()), (path, problem));
        }
    }
    let convert = |json: &'static str| to_mesh(&contract, "echo", Part::Arguments, Form::Json, json).unwrap();
    assert_eq!(
        convert(r#"{"filter":{"ownerID":"b","owner_id":"a"}}"#),
        convert(r#"{"filter":{"ownerId":"a"}}"#)
    );
    let inner = r#"{"filter":{"newer":1}}"#;
    assert_eq!(to_mesh(&contract, "echo", Part::Arguments, Form::Json, inner).unwrap(), &[0x8a, 1, 0][..]);
    let all = contract.protobuf().methods().next().unwrap().input();
    assert!(
        message_from_json(&all, inner.as_bytes(), usize::MAX)
            .unwrap_err()
            .to_string()
            .starts_with("filter.newer: unknown")
    );
    let schema = json_schema(&contract);
    assert_eq!(schema["$defs"]["Echo.arguments"]["additionalProperties"], false);
    assert_eq!(schema["$defs"]["Filter"].get("additionalProperties"), None);
}

#[test]
fn an_integer_may_have_an_exponent_and_an_any_may_be_empty() {
    let contract = contract();
    let message = to_mesh(&contract, "echo", Part::Arguments, Form::Json, r#"{"f":"1e3","any":{}}"#).unwrap();
    let json = parse(from_mesh(&contract, "echo", Part::Answer, Form::ProtoJson, message));
    assert_eq!(json, json!({ "f": "1000", "any": {} }));
    for wrong in
        [r#"{"f":"1e-3"}"#, r#"{"f":"0ex"}"#, r#"{"a":"3e9"}"#, r#"{"k":1e39}"#, r#"{"any":{"a":1}}"#]
    {
        assert!(to_mesh(&contract, "echo", Part::Arguments, Form::Json, wrong).is_err(), "{wrong}");
    }
}

#[test]
fn an_any_of_an_unknown_type_stays_encoded_in_both_directions() {
    let contract = contract();
    let any = prost_types::Any { type_url: "type.googleapis.com/extra.Report".to_owned(), value: vec![8, 1] };
    let mut message = vec![8, 7];
    prost::encoding::message::encode(27, &any, &mut message);
    let json = parse(from_mesh(&contract, "echo", Part::Answer, Form::ProtoJson, &message));
    assert_eq!(json, json!({ "a": 7, "any": { "@type": any.type_url, "@value": "CAE=" } }));
    assert_eq!(to_mesh(&contract, "echo", Part::Arguments, Form::Json, json.to_string()).unwrap(), message);
}

#[test]
fn omitted_fields_cannot_grow_a_response_beyond_the_limit() {
    let contract = contract();
    let converter = contract.converter(&contract.methods()[0]).with_bytes_max(100_000);
    let children = bytes::Bytes::from([0x9a, 1, 0].repeat(500_000));
    for format in [Format::Json, Format::ProtoJson, Format::Cbor] {
        let memory = allocation_counter::measure(|| {
            let converted = converter.to_client(Part::Answer, format, children.clone());
            assert_eq!(converted, Err(ConvertError::TooLarge(100_000)));
        });
        assert!(memory.bytes_max < 4 * children.len() as u64, "{format:?}: {memory:?}");
    }
}

#[test]
fn escapes_cannot_grow_a_response_beyond_the_limit() {
    let contract = contract();
    let converter = contract.converter(&contract.methods()[0]).with_bytes_max(1_500_000);
    // Field 1 is the key of a map entry, the URL of an `Any`, and a path of a `FieldMask`.
    for (number, letter) in [(21, 1), (21, b'"'), (27, 1), (30, 1)] {
        let (mut inner, mut message) = (Vec::new(), Vec::new());
        prost::encoding::bytes::encode(1, &vec![letter; 1_000_000], &mut inner);
        prost::encoding::bytes::encode(number, &inner, &mut message);
        let message = bytes::Bytes::from(message);
        let memory = allocation_counter::measure(|| {
            let converted = converter.to_client(Part::Answer, Format::ProtoJson, message.clone());
            assert_eq!(converted, Err(ConvertError::TooLarge(1_500_000)));
        });
        assert!(memory.bytes_max < 3_500_000, "field {number}: {memory:?}");
    }
}
