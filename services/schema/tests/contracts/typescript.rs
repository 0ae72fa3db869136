//! The TypeScript generated from contracts. `tests/e2e/gateway/js/package.test.mjs` compiles `use.ts` against it
//! with tsc.

#![expect(missing_docs, reason = "the contracts have comments only where the output has to show them")]

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use qmesh::{
    description::{Description, MethodDescription, ProtobufOrigin},
    prelude::*,
};
use qmesh_schema::{Contract, Lock, typescript};

/// A cart. This text has */ in it.
///
/// And a second paragraph.
#[qmesh::service(name = "shop.Cart")]
pub trait Cart {
    /// Adds an item.
    async fn add_item(&mut self, item: Item, note: Option<String>) -> Result<u64, CartError>;
    async fn total(&self) -> i128;
    async fn watch(&self, since: u32) -> Receiver<Event>;
    async fn import(&mut self, items: Receiver<Item>) -> Vec<Option<(u8, bool)>>;
    async fn convert(&self, rate: f64, prices: Receiver<i64>) -> Receiver<Price>;
    #[oneway]
    async fn forget(&mut self, tree: Record);
    async fn secret(&self) -> Secret;
}

/// Has the name of the first service in TypeScript.
#[qmesh::service(name = "shop_cart")]
pub trait Namesake {
    async fn then(&self, item: Size) -> serde_json::Value;
}

#[derive(Debug, Serialize, Deserialize, Describe)]
pub struct Item {
    /// The number in the catalogue.
    id: u64,
    #[serde(rename = "item-size")]
    size: Size,
    picture: Option<Bytes>,
    stock: BTreeMap<u32, u64>,
}

#[derive(Debug, Serialize, Deserialize, Describe)]
pub enum Size {
    /// Fits a child.
    Small,
    #[serde(rename = "X \"L\"")]
    Large,
}

#[derive(Debug, Serialize, Deserialize, Describe, thiserror::Error)]
#[error("refused")]
pub enum CartError {
    Full,
    SoldOut { left: u64 },
}

#[derive(Debug, Serialize, Deserialize, Describe)]
#[serde(tag = "type")]
pub enum Event {
    Added { item: Item },
    Emptied,
}

#[derive(Debug, Serialize, Deserialize, Describe)]
#[serde(untagged)]
pub enum Price {
    Cents(i64),
    Range(Vec<f64>),
}

/// Has the name of a type of TypeScript, and contains itself.
#[derive(Debug, Serialize, Deserialize, Describe)]
pub struct Record {
    children: Vec<Self>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Secret;

/// In Protobuf, a caller may omit fields that are present in every response.
pub(crate) fn from_proto() -> Description {
    let text = "syntax = 'proto3';
        message Letter { int64 weight = 1; repeated Stamp stamps = 2; }
        message Stamp { bytes picture = 1; }
        service Post { rpc New(Letter) returns (Letter); }";
    let mut file = protox::file::File::from_source("post.proto", text)
        .expect("the .proto text is valid")
        .file_descriptor_proto()
        .clone();
    file.source_code_info = None;
    let files = prost_types::FileDescriptorSet { file: vec![file] }.encode_to_vec();
    Description {
        service: "Post".to_owned(),
        methods: vec![MethodDescription { name: "new".to_owned(), ..MethodDescription::default() }],
        protobuf: Some(ProtobufOrigin { service: "Post".to_owned(), files }),
        ..Description::default()
    }
}

#[test]
fn contracts_become_the_types_that_tsc_checks() {
    let descriptions =
        [Description::of::<CartContract>(), Description::of::<NamesakeContract>(), from_proto()];
    let contracts = descriptions.map(|description| Contract::new(description, &Lock::default()).unwrap());
    let written = typescript(&contracts.each_ref());
    assert!(written == include_str!("../typescript/contracts.ts"), "contracts.ts must contain:\n{written}");
}
