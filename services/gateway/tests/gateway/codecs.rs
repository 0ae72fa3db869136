//! The codec in which the gateway calls a Rust contract.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use qmesh::{
    Codec, Context,
    description::Description,
    prelude::*,
    raw::{RawAnswer, RawBody, RawCall, RawError, RawServer, RawService},
};
use serde_json::json;

use crate::fixture::{Fixture, eventually, open_gateway};

#[qmesh::service(name = "tests.Shelf")]
trait Shelf {
    async fn put(&self, name: String, label: String, data: Bytes) -> (String, String, Bytes);
    async fn count(&self, flags: BTreeMap<bool, u8>) -> u8;
    async fn sum(&self, chunks: Receiver<Bytes>) -> u32;
    async fn keep(&self, json: qmesh::Json) -> qmesh::Json;
    async fn fail(&self) -> Result<(), Full>;
}

/// Another version of the contract, with the parameters in another order.
#[qmesh::service(name = "tests.Shelf")]
trait Reordered {
    async fn put(&self, label: String, data: Bytes, name: String) -> (String, String, Bytes);
}

/// An error without `Display`, whose message is therefore its JSON.
#[derive(Debug, Serialize, Deserialize, Describe)]
struct Full {
    room: f32,
    last: Bytes,
}

struct Wood;

impl Shelf for Wood {
    async fn put(&self, name: String, label: String, data: Bytes) -> (String, String, Bytes) {
        (name, label, data)
    }

    async fn count(&self, flags: BTreeMap<bool, u8>) -> u8 {
        flags[&true]
    }

    async fn sum(&self, _: Receiver<Bytes>) -> u32 {
        0
    }

    async fn keep(&self, json: qmesh::Json) -> qmesh::Json {
        json
    }

    async fn fail(&self) -> Result<(), Full> {
        Err(Full { room: 0.1, last: Bytes::from_static(b"\x07") })
    }
}

impl Reordered for Wood {
    async fn put(&self, label: String, data: Bytes, name: String) -> (String, String, Bytes) {
        (name, format!("{label}!"), data)
    }
}

/// A raw handler that records its calls, and responds with the number of uploaded items.
#[derive(Clone, Default)]
struct Recorder(Arc<Mutex<Vec<(Codec, Bytes)>>>);

impl RawService for Recorder {
    async fn call(&self, _: &Context, call: RawCall) -> Result<RawAnswer, RawError> {
        let items = call.upload.unwrap().collect().await?;
        self.0.lock().extend(items.iter().map(|item| (call.codec, item.clone())));
        Ok(RawBody::Value(call.codec.encode(&items.len()).unwrap().into()).into())
    }
}

const PUT: &str = r#"{"name":"n","label":"l","data":"AP8="}"#;

#[tokio::test]
async fn bytes_stay_bytes_unless_an_endpoint_speaks_only_json() {
    for (codecs, expected) in [
        (&[Codec::Json, Codec::Exact][..], (Codec::Exact, &b"\xd5\x02\x00\xff"[..])),
        (&[Codec::Json], (Codec::Json, b"[0,255]")),
    ] {
        let recorder = Recorder::default();
        let handler = recorder.clone();
        let server =
            RawServer::new(Description::of::<ShelfContract>(), codecs, move || handler.clone()).unwrap();
        let mesh = Fixture::start(open_gateway(), |node| node.serve(server)).await;
        for _ in 0..2 {
            let lines = [("content-type", "application/jsonl")];
            assert_eq!(mesh.post_with("/tests.Shelf/Sum", &lines, "\"AP8=\"\n").await.text(), "1");
        }
        assert_eq!(*recorder.0.lock(), vec![(expected.0, Bytes::from_static(expected.1)); 2]);
    }
}

#[tokio::test]
async fn endpoints_may_order_their_parameters_differently() {
    let mesh = Fixture::start(open_gateway(), |node| node.serve(ShelfServer::new(|| Wood))).await;
    let _newer = mesh.join("newer", |node| node.serve(ReorderedServer::new(|| Wood))).await;
    for label in ["l!", "l"] {
        eventually("each endpoint responds", async || {
            let answer = mesh.post("/tests.Shelf/Put", PUT).await.json();
            assert_eq!((&answer[0], &answer[2]), (&json!("n"), &json!("AP8=")), "{answer}");
            answer[1] == label
        })
        .await;
    }
}

#[tokio::test]
async fn types_whose_form_depends_on_the_codec_work() {
    let mesh = Fixture::start(open_gateway(), |node| node.serve(ShelfServer::new(|| Wood))).await;
    let failed = mesh.post("/tests.Shelf/Fail", "{}").await.json();
    assert_eq!(failed["detail"], r#"{"room":0.1,"last":[7]}"#);
    assert_eq!(failed["error"], json!({ "room": 0.1, "last": "Bw==" }));
    let digits = "[340282366920938463463374607431768211455,1.50]";
    assert_eq!(mesh.post("/tests.Shelf/Keep", &format!(r#"{{"json":{digits}}}"#)).await.text(), digits);
    let wrong = mesh.post("/tests.Shelf/Count", r#"{"flags":{"yes":7}}"#).await.json();
    assert_eq!([&wrong["code"], &wrong["outcome"]], ["INVALID_ARGUMENT", "not_executed"]);
    assert_eq!(mesh.post("/tests.Shelf/Count", r#"{"flags":{"true":7}}"#).await.text(), "7");
}

#[tokio::test]
async fn graphql_rejects_false_for_a_variant_without_content() {
    let mesh = Fixture::cart().await;
    let query =
        r#"mutation { shopCart_addItem(item: {id: 1, name: "a", cents: 1, delivery: {pickup: false}}) }"#;
    let response = mesh.post("/graphql", &json!({ "query": query }).to_string()).await.json();
    let message = response["errors"][0]["message"].as_str().unwrap();
    assert!(message.starts_with("item.delivery.pickup: expected true"), "{response}");
}
