//! The schema: its SDL, its names, and its visibility per caller.

use std::time::Duration;

use qmesh::{Describe, NodeRef, Rules, description::Description, testing::Link};
use qmesh_schema::{Contract, Lock};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    board::BoardContract,
    harness::{Harness, TOKEN, board},
};
use crate::fixture::eventually;

fn names(fields: &Value) -> Vec<&str> {
    fields.as_array().unwrap().iter().map(|field| field["name"].as_str().unwrap()).collect()
}

#[test]
fn the_sdl_has_every_method_and_type_with_its_comment() {
    let contract = Contract::new(Description::of::<BoardContract>(), &Lock::default()).unwrap();
    assert_eq!(qmesh_schema::graphql(&[&contract]), include_str!("board.graphql"));
}

#[derive(Serialize, Deserialize, Describe)]
struct Item {
    item_id: i32,
    #[serde(rename = "itemId")]
    other_id: i32,
    #[serde(rename = "__2 größe")]
    size: i32,
    #[serde(rename = "")]
    nameless: Query,
}

#[derive(Serialize, Deserialize, Describe)]
enum Query {
    #[serde(rename = "true")]
    Yes,
    True,
}

#[derive(Serialize, Deserialize, Describe)]
struct ItemInput {
    nothing: Nothing,
}

#[derive(Serialize, Deserialize, Describe)]
struct Nothing {}

/// No value has this type.
#[derive(Serialize, Deserialize, Describe)]
struct Circle {
    next: Box<Self>,
}

#[qmesh::service(name = "odd")]
trait Odd {
    async fn echo(&self, item: Item) -> (Item, ItemInput);
    async fn circle(&self, circle: Circle);
}

struct OddService;

impl Odd for OddService {
    async fn echo(&self, item: Item) -> (Item, ItemInput) {
        (item, ItemInput { nothing: Nothing {} })
    }

    // Never called. It only puts an input type that contains itself into the schema.
    async fn circle(&self, _: Circle) {}
}

#[tokio::test]
async fn names_invalid_in_graphql_are_rewritten_and_map_to_the_right_fields() {
    let harness = Harness::new().await;
    let _odd = harness.fixture.join("odd", |node| node.serve(OddServer::new(|| OddService))).await;
    harness.wait_for("odd").await;
    let query = "query($i: Odd_ItemInput2!) { odd_echo(item: $i) { _0 { itemId itemId2 _2GrE unnamed } _1 { __typename nothing } } }";
    let item = json!({"itemId": 1, "itemId2": 2, "_2GrE": 3, "unnamed": "TRUE2"});
    let echoed = json!({"_0": item, "_1": {"__typename": "Odd_ItemInput", "nothing": true}});
    assert_eq!(harness.query_with(query, json!({"i": item})).await, json!({"data": {"odd_echo": echoed}}));
}

#[tokio::test]
async fn only_services_with_clashing_names_get_a_suffix() {
    let harness = Harness::new().await;
    harness.ask("mutation { testOther_add(amount: 5) }").await;
    let _twin = harness.serve("test_other").await;
    let root = harness.ask(r#"{ __type(name: "Query") { fields { name } } }"#).await;
    let totals = names(&root["data"]["__type"]["fields"]).into_iter().filter(|name| name.ends_with("_total"));
    let [board, other, twin] = totals.collect::<Vec<_>>()[..] else { panic!("{root}") };
    assert!(board == "testBoard_total" && other.starts_with("testOther_") && twin.starts_with("testOther_"));
    let response = harness.ask(&format!("{{ a: {board} b: {other} c: {twin} }}")).await;
    assert_eq!(response, json!({"data": {"a": 0, "b": 5, "c": 0}}));
    harness.assert_rejected("{ testOther_total }", json!({}), "INVALID_ARGUMENT", "Unknown field").await;
}

#[tokio::test]
async fn a_service_that_appears_is_in_the_schema() {
    let harness = Harness::new().await;
    harness.assert_rejected("{ testLate_total }", json!({}), "INVALID_ARGUMENT", "Unknown field").await;
    let _late = harness.serve("test.Late").await;
    assert_eq!(harness.ask("{ testLate_total }").await, json!({"data": {"testLate_total": 0}}));
}

#[tokio::test]
async fn a_query_waits_for_a_contract_that_is_loading_unless_the_rules_hide_it() {
    qmesh_test_support::clock::run_while_idle(1);
    let harness = Harness::new().await;
    let (network, query) = (&harness.fixture.network, "{ testLate_total }");
    network.set_link("front", "back", Link::with_delay(Duration::from_millis(100)));
    let back = NodeRef::from(&harness.fixture.back);
    let mut changes = harness.fixture.front.directory().watch();
    let listed = async {
        while harness.fixture.front.directory().snapshot().endpoints("test.Late").is_empty() {
            changes.next().await;
        }
    };
    let (served, ()) = tokio::join!(back.serve(board("test.Late", &harness.internals)), listed);
    let _served = served.unwrap();
    let (bearer, body) = (format!("Bearer {TOKEN}"), json!({"query": query}).to_string());
    let hidden = harness.post(&[("authorization", &bearer)], &body).await.json();
    assert_eq!(hidden["errors"][0]["extensions"]["code"], "INVALID_ARGUMENT");
    let response = harness.ask(query).await;
    assert_eq!(response["data"]["testLate_total"], 0, "{response}");
}

#[tokio::test]
async fn a_caller_sees_and_calls_only_what_the_rules_allow() {
    let harness = Harness::new().await;
    let bearer = format!("Bearer {TOKEN}");
    let ask = async |query: &str| {
        harness.post(&[("authorization", &bearer)], &json!({"query": query}).to_string()).await
    };
    let introspection = "{ services __schema { types { name fields { name } } mutationType { name } } }";
    // First run the documents as an unrestricted caller, to check that its cache entries are not used for the
    // restricted caller.
    for query in [introspection, "{ testOther_total }", "mutation { testBoard_add(amount: 0) }"] {
        assert_eq!(harness.ask(query).await.get("errors"), None);
    }
    let response = ask(introspection).await;
    assert_eq!(response.json()["data"]["services"], json!(["test.Board"]));
    assert_eq!(response.json()["data"]["__schema"]["mutationType"], Value::Null);
    assert!(response.text().contains("testBoard_total"));
    for hidden in ["Other", "Sample", "testBoard_add"] {
        assert!(!response.text().contains(hidden), "{hidden}");
    }
    for query in ["{ testOther_total }", "mutation { testBoard_add(amount: 0) }", "{ testBoard_isLarg }"] {
        let response = ask(query).await;
        assert!(
            response.json().get("data").is_none() && !response.text().contains("isLarge"),
            "{}",
            response.text()
        );
    }
    // `reads` counts the calls to read-only methods. Only the unrestricted caller's query reached a service.
    assert_eq!(harness.internals.reads(), 1);
}

#[tokio::test]
async fn new_node_rules_apply_immediately_and_eventually_change_the_schema() {
    let harness = Harness::new().await;
    assert_eq!(harness.ask("{ testOther_total }").await.get("errors"), None);
    harness.fixture.front.authorize_by(Rules::new().allow(["*"], ["test.Board/*"]).unwrap());
    assert!(harness.ask("{ testOther_total }").await.get("errors").is_some());
    eventually("the schema changes", async || {
        harness.ask("{ services }").await["data"]["services"] == json!(["test.Board"])
    })
    .await;
    assert_eq!(harness.internals.reads(), 1);
}
