//! How external clients specify an entity's key.

use serde_json::json;

use crate::fixture::{Fixture, eventually, open_gateway};

#[qmesh::service(name = "test.Lot")]
pub(crate) trait Lot {
    async fn label(&self, key: String) -> String;
}

struct AuctionLot(String);

impl Lot for AuctionLot {
    async fn label(&self, key: String) -> String {
        format!("{} {key}", self.0)
    }
}

async fn lots() -> Fixture {
    let server = LotServer::per_key(|key| AuctionLot(key.to_owned()));
    let fixture = Fixture::start(open_gateway(), |node| node.serve(server)).await;
    let label = || fixture.post_with("/test.Lot/Label", &[("qmesh-key", "vase")], r#"{"key":"a"}"#);
    eventually("the gateway serves lots", async || label().await.text().contains("vase a")).await;
    fixture
}

#[tokio::test]
async fn the_error_for_a_missing_key_names_the_header() {
    let response = lots().await.post("/test.Lot/Label", r#"{"key":"a"}"#).await;
    assert!(response.text().contains("the header `qmesh-key`"), "{}", response.text());
}

#[tokio::test]
async fn one_query_reads_several_entities_and_the_header_is_the_default() {
    let query = r#"query($lot: String) {
        a: testLot_label(key: "a", _key: "vase") b: testLot_label(key: "b", _key: $lot)
        c: testLot_label(key: "c") d: testLot_label(key: "d", _key: null) }"#;
    let body = json!({"query": query, "variables": {"lot": "lamp"}}).to_string();
    let response = lots().await.post_with("/graphql", &[("qmesh-key", "rug")], &body).await;
    assert_eq!(response.json(), json!({"data": {"a": "vase a", "b": "lamp b", "c": "rug c", "d": "rug d"}}));
}
