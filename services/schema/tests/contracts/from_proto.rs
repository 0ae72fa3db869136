//! Contracts that are defined in `.proto` files.

use prost::Message;
use qmesh::{
    Codec,
    description::{Description, MethodDescription, ProtobufOrigin},
};
use qmesh_schema::{
    Client, Contract, ContractError, Form, Lock, Part, ProtoFile, check, proto, proto_files, proto_files_of,
};
use serde_json::json;

use crate::{
    protobuf::{assert_proto_matches_descriptors, compile},
    zoo::{from_mesh, parse, to_mesh},
};

const POST: &str = r#"
syntax = "proto3";
package post.v1;
import "old/stamp.proto";
import "google/protobuf/wrappers.proto";

service Post {
  rpc Send(Letter) returns (Letter);
  rpc FindByID(google.protobuf.UInt64Value) returns (stream Letter);
  rpc Move(stream Letter) returns (old.Stamp);
}

// One letter.
message Letter {
  enum Speed { option allow_alias = true; SLOW = 0; FAST = 1; QUICK = 1; reserved 5 to 7; }
  // Who gets it.
  string full_name = 1;
  sint64 grams = 2 [json_name = "weight"];
  Speed speed = 3;
  map<int32, bytes> pages = 4;
  oneof to { string street = 5; fixed32 box = 6; }
  optional old.Stamp stamp = 7;
  repeated int32 stops = 8 [packed = false];
  reserved 9, 20 to max;
}
"#;

const STAMP: &str = r#"
syntax = "proto2";
package old;
message Stamp {
  required int32 cents = 1 [default = -5];
  optional string motif = 2 [default = "a \"bird\""];
  repeated group Mark = 3 { optional bool red = 1; }
}
"#;

pub(crate) fn description() -> Description {
    description_of(POST)
}

fn description_of(text: &str) -> Description {
    let file = |name: &str, text: &str| ProtoFile { name: name.to_owned(), text: text.to_owned() };
    let files = compile(&[file("post.proto", text), file("old/stamp.proto", STAMP)]).encode_to_vec();
    let method = |name: &str| MethodDescription { name: name.to_owned(), ..MethodDescription::default() };
    Description {
        service: "legacy.Post".to_owned(),
        methods: ["send", "find_by_id", "move_"].map(method).into(),
        protobuf: Some(ProtobufOrigin { service: "post.v1.Post".to_owned(), files }),
        ..Description::default()
    }
}

fn contract() -> Contract {
    Contract::new(description(), &Lock::default()).unwrap()
}

#[test]
fn the_types_come_from_the_descriptors() {
    let contract = contract();
    assert_eq!(contract.codec(), Codec::Protobuf);
    let fields = &contract.method("Send").unwrap().parameters.fields;
    let listed: Vec<_> = fields.iter().map(|field| format!("{}: {}", field.name, field.ty)).collect();
    assert_eq!(
        listed.join(", "),
        "fullName: String, weight: i64, speed: LetterSpeed, pages: Map<i32, Bytes>, street: Option<String>, \
         box: Option<u32>, stamp: Option<Stamp>, stops: Vec<i32>"
    );
    assert_eq!(fields[0].docs, "Who gets it.");
    assert!(contract.method("FindByID").unwrap().download && contract.method("Move").unwrap().upload);
}

#[test]
fn protobuf_passes_through_and_json_follows_the_protobuf_mapping() {
    let contract = contract();
    // `Part` selects a value of the call, and `Form` is the encoding that the external client uses.
    assert_eq!(to_mesh(&contract, "send", Part::Arguments, Form::Protobuf, b"\xff").unwrap(), &b"\xff"[..]);
    let message =
        to_mesh(&contract, "send", Part::Arguments, Form::ProtoJson, r#"{"weight":"-1","new":1}"#).unwrap();
    let parameters = |json| to_mesh(&contract, "send", Part::Arguments, Form::Json, json);
    assert_eq!(parameters(r#"{"weight":"-1"}"#).unwrap(), message);
    assert_eq!(parameters(r#"{"wieght":"-1"}"#).unwrap_err().path, "wieght");
    assert_eq!(message, &[0x10, 1][..]);
    let answer = |form| parse(from_mesh(&contract, "send", Part::Answer, form, &message));
    assert_eq!(answer(Form::ProtoJson), json!({ "weight": "-1" }));
    assert_eq!(
        answer(Form::Json),
        json!({ "fullName": "", "weight": "-1", "speed": "SLOW", "pages": {}, "stops": [] })
    );
    assert_eq!(
        to_mesh(&contract, "send", Part::Arguments, Form::Json, r#"{"stops":[1,{}]}"#).unwrap_err().path,
        "stops[1]"
    );
    assert_eq!(
        to_mesh(&contract, "find_by_id", Part::Arguments, Form::Json, r#"{"value":"7"}"#).unwrap(),
        &[8, 7][..]
    );
    let extra =
        to_mesh(&contract, "find_by_id", Part::Arguments, Form::Json, r#"{"value":"7","force":true}"#);
    assert_eq!(extra.unwrap_err().to_string(), "force: unknown field; the fields are: value");
    assert_eq!(to_mesh(&contract, "Move", Part::Arguments, Form::Json, "").unwrap(), "");
}

#[test]
fn the_proto_source_compiles_and_matches_the_descriptors() {
    let contract = contract();
    assert_proto_matches_descriptors(&contract);
    let names: Vec<_> = proto_files(&contract).into_iter().map(|file| file.name).collect();
    assert_eq!(names, ["post.proto", "old/stamp.proto"]);
    assert!(proto(&contract).contains("// One letter.\nmessage Letter {\n  // Who gets it.\n"));
}

#[test]
fn two_services_of_one_file_are_exported_as_one_file_with_its_go_package() {
    let text = format!(
        "{POST} option go_package = \"example.com/post\"; \
         service Desk {{ rpc Send(Letter) returns (Letter); }}"
    );
    let (post, mut desk) = (description_of(&text), description_of(&text));
    desk.protobuf.as_mut().unwrap().service = "post.v1.Desk".to_owned();
    desk.methods.truncate(1);
    let [post, desk] = [post, desk].map(|it| Contract::new(it, &Lock::default()).unwrap());
    let files = proto_files_of(&[&post, &desk]);
    assert_eq!(files.iter().map(|file| &file.name).collect::<Vec<_>>(), ["post.proto", "old/stamp.proto"]);
    let pool = compile(&files);
    assert_eq!(pool.services().map(|it| it.name().to_owned()).collect::<Vec<_>>(), ["Post", "Desk"]);
    assert!(files[0].text.contains("option go_package = \"example.com/post\";"));
    assert!(!proto(&post).contains("Desk"));
}

#[test]
fn files_that_do_not_fit_the_description_are_refused() {
    let refusal = |change: fn(&mut Description)| {
        let mut description = description();
        change(&mut description);
        Contract::new(description, &Lock::default()).unwrap_err()
    };
    assert_eq!(
        refusal(|it| it.methods[0].name = "burn".to_owned()),
        ContractError::NotInFiles("burn".to_owned())
    );
    assert!(matches!(
        refusal(|it| it.protobuf.as_mut().unwrap().files.truncate(50)),
        ContractError::Protobuf(_)
    ));
}

#[test]
fn renumbering_breaks_binary_callers_and_renaming_breaks_the_others() {
    let broken_by = |from: &str, to: &str| {
        let [old, new] = [POST, &POST.replace(from, to)].map(|text| {
            let mut lock = Lock::default();
            lock.update(&[description_of(text)]).unwrap();
            lock
        });
        let breaks =
            check(&old, &new).unwrap().into_iter().filter(|found| found.place.starts_with("Letter."));
        breaks.map(|found| found.old_callers).next()
    };
    let binary = Some(vec![Client::Rust, Client::Grpc]);
    assert_eq!(broken_by("full_name = 1", "full_name = 10"), binary);
    assert_eq!(broken_by("sint64", "int64"), binary);
    assert_eq!(broken_by("fixed32 box = 6; }", "} optional fixed32 box = 6;"), binary);
    assert_eq!(broken_by("full_name", "name"), Some(vec![Client::Json, Client::GraphQl, Client::TypeScript]));
    assert_eq!(broken_by("reserved 9,", "string note = 10; reserved 9,"), Some(Vec::new()));
    assert_eq!(broken_by("One letter", "A letter"), None);
}

#[test]
fn descriptors_that_would_crash_the_process_are_rejected() {
    let refusal = |change: fn(&mut prost_types::FileDescriptorProto)| {
        let mut description = description();
        let files = &mut description.protobuf.as_mut().unwrap().files;
        let mut set = prost_types::FileDescriptorSet::decode(&files[..]).unwrap();
        change(set.file.iter_mut().find(|file| file.name() == "old/stamp.proto").unwrap());
        *files = set.encode_to_vec();
        Contract::new(description, &Lock::default()).unwrap_err().to_string()
    };
    assert!(refusal(|file| file.syntax = Some(String::new())).contains("syntax"));
    let imports_itself =
        refusal(|file| (file.dependency, file.public_dependency) = (vec![file.name().to_owned()], vec![0]));
    assert!(imports_itself.contains("cycle"));
}

#[test]
fn a_deeply_nested_any_is_rejected() {
    let text = POST
        .replace("wrappers", "any")
        .replace("UInt64Value", "Any")
        .replace("returns (Letter)", "returns (google.protobuf.Any)");
    let contract = Contract::new(description_of(&text), &Lock::default()).unwrap();
    let answer = |levels: usize| {
        let any = |name: &str, value| {
            prost_types::Any { type_url: format!("type.googleapis.com/{name}"), value }.encode_to_vec()
        };
        let nested =
            (1..levels).fold(any("post.v1.Letter", Vec::new()), |inner, _| any("google.protobuf.Any", inner));
        from_mesh(&contract, "send", Part::Answer, Form::Json, nested)
    };
    answer(16).unwrap();
    assert!(answer(5_000).unwrap_err().problem.contains("more than 16 levels"));
}
