//! A Rust contract as Protobuf: its text, its descriptors and its binary messages.

use prost::{
    Message,
    encoding::{WireType, encode_key, encode_varint},
};
use prost_reflect::{DescriptorPool, DynamicMessage};
use qmesh_schema::{Contract, Form, Lock, Part, ProtoFile, proto, proto_files};
use serde_json::json;

use crate::zoo::*;

/// Compiles files with protox. The first one imports the others.
pub(crate) fn compile(files: &[ProtoFile]) -> DescriptorPool {
    let directory = tempfile::tempdir().unwrap();
    for file in files {
        let path = directory.path().join(&file.name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, &file.text).unwrap();
    }
    let mut compiler = protox::Compiler::new([directory.path()]).unwrap();
    if let Err(error) = compiler.include_source_info(true).open_file(&files[0].name) {
        panic!("{error:?}\n{}", files[0].text);
    }
    // Re-decode the pool, because the compiler's own pool does not apply `packed`.
    DescriptorPool::decode(&compiler.descriptor_pool().encode_to_vec()[..]).unwrap()
}

/// Asserts that the `.proto` source of a contract matches its descriptors.
pub(crate) fn assert_proto_matches_descriptors(contract: &Contract) {
    let (compiled, built) =
        (outline(&compile(&proto_files(contract))), outline(contract.protobuf().parent_pool()));
    let differences: Vec<_> = compiled.iter().zip(&built).filter(|(one, other)| one != other).collect();
    assert!(differences.is_empty() && compiled.len() == built.len(), "{differences:#?}");
}

/// Returns one line for each message, field, enum value and method.
fn outline(pool: &DescriptorPool) -> Vec<String> {
    let mut lines = Vec::new();
    for message in pool.all_messages() {
        lines.push(format!("{} {:?}", message.full_name(), message.reserved_ranges().collect::<Vec<_>>()));
        lines.extend(message.fields().map(|field| {
            let oneof = field.containing_oneof().map(|oneof| oneof.name().to_owned());
            let form =
                (field.cardinality(), field.supports_presence(), field.is_packed(), field.is_group(), oneof);
            let default = field.kind().as_message().is_none().then(|| field.default_value());
            format!(
                "{} {} {} {:?} {form:?} {default:?}",
                field.full_name(),
                field.number(),
                field.json_name(),
                field.kind()
            )
        }));
    }
    for enumeration in pool.all_enums() {
        lines.push(format!(
            "{} {:?}",
            enumeration.full_name(),
            enumeration.reserved_ranges().collect::<Vec<_>>()
        ));
        lines.extend(enumeration.values().map(|value| format!("{} {}", value.full_name(), value.number())));
    }
    for service in pool.services() {
        lines.extend(service.methods().map(|rpc| {
            let streams = (rpc.is_client_streaming(), rpc.is_server_streaming());
            format!(
                "{} {} {} {streams:?}",
                rpc.full_name(),
                rpc.input().full_name(),
                rpc.output().full_name()
            )
        }));
    }
    lines.sort();
    lines
}

fn number(contract: &Contract, message: &str, field: &str) -> u32 {
    let message = contract.protobuf().parent_pool().get_message_by_name(&format!("city.ZooTypes.{message}"));
    message.unwrap().get_field_by_name(field).unwrap().number()
}

fn varint(number: u32, value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_key(number, WireType::Varint, &mut bytes);
    encode_varint(value, &mut bytes);
    bytes
}

fn nested(number: u32, contents: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::bytes::encode(number, &contents.to_vec(), &mut bytes);
    bytes
}

#[test]
fn the_proto_source_compiles_and_matches_the_descriptors() {
    assert_proto_matches_descriptors(&contract());
    for service in ["Zoo", "my-town.2nd.Zoo", "message.google.service"] {
        let mut description = description();
        description.service = service.to_owned();
        assert_proto_matches_descriptors(&Contract::new(description, &Lock::default()).unwrap());
    }
}

#[test]
fn the_proto_source_has_comments_streams_and_notes_on_rust_only_methods() {
    let text = proto(&contract());
    for wanted in [
        "package city;",
        "// Keeps animals.\nservice Zoo {\n  // Takes an animal in.\n  rpc Admit(ZooTypes.AdmitRequest) returns (ZooTypes.Animal);",
        "rpc Chat(stream ZooTypes.Sound) returns (stream ZooTypes.ChatResponse);",
        "option idempotency_level = IDEMPOTENT;",
        "// unlock works from Rust only",
        "    // What the keepers call it.\n    string pet_name = ",
        "    // Only plants.\n    DIET_GRASS = ",
        "repeated Int32List grid = ",
    ] {
        assert!(text.contains(wanted), "{wanted}\n{text}");
    }
}

#[test]
fn two_contracts_of_one_package_fit_into_one_pool() {
    let mut pool = DescriptorPool::new();
    for service in ["city.Zoo", "city.Farm"] {
        let mut description = description();
        description.service = service.to_owned();
        let contract = Contract::new(description, &Lock::default()).unwrap();
        pool.decode_file_descriptor_set(&contract.protobuf().parent_pool().encode_to_vec()[..]).unwrap();
    }
    assert_eq!(pool.services().count(), 2);
}

#[test]
fn a_client_decodes_a_response_with_the_descriptors() {
    let contract = contract();
    let bytes =
        from_mesh(&contract, "admit", Part::Answer, Form::Protobuf, serde_json::to_vec(&animal()).unwrap());
    let message =
        DynamicMessage::decode(contract.protobuf().methods().next().unwrap().output(), bytes.unwrap())
            .unwrap();
    assert_eq!(message.unknown_fields().count(), 0);
    let json = serde_json::to_value(&message).unwrap();
    assert_eq!((&json["id"], &json["diet"]), (&json!("18446744073709551615"), &json!("DIET_GRASS")));
    assert_eq!(json["cage"], json!({ "box": { "item1": 2, "item2": "-9223372036854775808" } }));
    let back = to_mesh(&contract, "admit", Part::Answer, Form::Protobuf, message.encode_to_vec());
    assert_eq!(serde_json::from_slice::<Animal>(&back.unwrap()).unwrap(), animal());
}

#[test]
fn decoding_follows_protobufs_rules_for_defaults_merging_and_packing() {
    let contract = contract();
    let read = |method, part, bytes: &[Vec<u8>]| {
        parse(to_mesh(&contract, method, part, Form::Protobuf, bytes.concat()))
    };
    assert_eq!(read("weigh", Part::Arguments, &[]), json!({ "id": 0 }));
    let id = number(&contract, "WeighRequest", "id");
    assert_eq!(
        read("weigh", Part::Arguments, &[varint(id, 1), nested(9, b"new"), varint(id, 2)]),
        json!({ "id": 2 })
    );
    // Two occurrences of a message are merged, and a list may be packed or not.
    let portions = [nested(2, &nested(1, &[1, 2])), nested(2, &varint(1, 3))];
    assert_eq!(read("feed", Part::UploadItem, &portions), json!([1, 2, 3]));
    let [born, moved] = ["born", "moved"].map(|variant| nested(number(&contract, "Event", variant), &[]));
    assert_eq!(read("watch", Part::Answer, &[born, moved]), json!({ "type": "moved", "x": 0 }));
}

#[test]
fn a_message_that_does_not_fit_is_refused_with_its_path() {
    let contract = contract();
    let refusal = |method, part, form, bytes: &[u8]| {
        to_mesh(&contract, method, part, form, bytes).unwrap_err().to_string()
    };
    let arguments = |method, bytes: &[u8]| refusal(method, Part::Arguments, Form::Protobuf, bytes);
    let times = number(&contract, "RingRequest", "times");
    assert_eq!(arguments("ring", &varint(times, 256)), "times: expected an integer from 0 to 255, found 256");
    assert!(arguments("ring", &nested(times, b"")).starts_with("times: expected the wire type Varint"));
    assert!(arguments("ring", &nested(times, b"abc")[..5]).contains("Protobuf"));
    assert!(
        arguments("weigh", &nested(number(&contract, "WeighRequest", "unit"), b"\xff"))
            .starts_with("unit: the string is not")
    );
    assert!(arguments("solve", b"").starts_with("maze: no known variant is set"));
    assert_eq!(arguments("feed", &nested(2, b"")), "the first message of the stream must have `arguments`");
    assert!(refusal("feed", Part::UploadItem, Form::Protobuf, &nested(1, b"")).contains("`item`"));
    assert!(
        refusal("measure", Part::Arguments, Form::ProtoJson, br#"{"size":{"centimetres":[]}}"#)
            .starts_with("size.centimetres: ")
    );
    assert!(
        refusal("weigh", Part::Answer, Form::ProtoJson, br#"{"value":{"value":["NaN"]}}"#).contains("finite")
    );
    let [next, left] = [("MazeVariant", "next"), ("Maze", "maze_variant")]
        .map(|(message, field)| number(&contract, message, field));
    let maze = (0..200).fold(Vec::new(), |inner, _| nested(left, &nested(next, &inner)));
    assert!(
        arguments("solve", &nested(number(&contract, "SolveRequest", "maze"), &maze))
            .ends_with("100 levels deep")
    );
}

#[test]
fn a_method_without_a_return_value_has_an_empty_response() {
    assert_eq!(from_mesh(&contract(), "ring", Part::Answer, Form::Protobuf, "null").unwrap(), "");
    assert_eq!(from_mesh(&contract(), "puzzle", Part::Answer, Form::ProtoJson, "null").unwrap(), "{}");
}
