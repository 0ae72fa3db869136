//! Wide integers and bytes are detected in every kind of type, and strings that resemble them stay strings.

use std::collections::BTreeMap;

use qmesh::{description::Description, prelude::*};
use qmesh_schema::{Contract, Lock, Part};
use serde_json::{Value, json};

use super::*;

#[qmesh::service(name = "test.Values")]
trait Values {
    async fn get(&self) -> Vec<Any>;
}

#[derive(Debug, Serialize, Deserialize, Describe)]
enum Any {
    Text(String),
    Maybe(Option<i64>),
    Pair(u32, Bytes),
    Map(BTreeMap<String, u64>),
    Json(Value),
    Internal(Internal),
    Adjacent(Adjacent),
    Untagged(Untagged),
}

#[derive(Debug, Serialize, Deserialize, Describe)]
#[serde(tag = "t")]
enum Internal {
    A { v: String },
    B { v: u64 },
}

#[derive(Debug, Serialize, Deserialize, Describe)]
#[serde(tag = "t", content = "v")]
enum Adjacent {
    A(String),
    B(u64),
}

#[derive(Debug, Serialize, Deserialize, Describe)]
#[serde(untagged)]
enum Untagged {
    A { a: bool, v: String },
    B { v: u64 },
    Number(u64),
}

#[test]
fn the_contract_decides_what_is_a_big_integer_and_what_is_bytes() {
    let contract = Contract::new(Description::of::<ValuesContract>(), &Lock::default()).unwrap();
    let method = contract.method("get").unwrap();
    let (seven, text) = ("c24107", "6137");
    for (value, ending) in [
        (Any::Text("7".into()), text),
        (Any::Maybe(Some(-8)), "c34107"),
        (Any::Maybe(None), "f6"),
        (Any::Pair(7, Bytes::from_static(b"7")), "82074137"),
        (Any::Map([("7".into(), 7)].into()), "a16137c24107"),
        (Any::Json(json!(["7", 7, 1.5, 1_u64 << 53])), "84613707fb3ff8000000000000c24720000000000000"),
        (Any::Internal(Internal::A { v: "7".into() }), text),
        (Any::Internal(Internal::B { v: 7 }), seven),
        (Any::Adjacent(Adjacent::A("7".into())), text),
        (Any::Adjacent(Adjacent::B(7)), seven),
        (Any::Untagged(Untagged::A { a: true, v: "7".into() }), text),
        (Any::Untagged(Untagged::B { v: 7 }), seven),
        (Any::Untagged(Untagged::Number(7)), seven),
    ] {
        let mesh_json = serde_json::to_vec(&[&value]).unwrap().into();
        let cbor = contract.converter(method).to_client(Part::Answer, Format::Cbor, mesh_json).unwrap();
        let written = data_encoding::HEXLOWER.encode(&cbor);
        assert!(written.ends_with(ending), "{value:?} became {written}");
    }
}
