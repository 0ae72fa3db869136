//! Queries and mutations over HTTP.

use http::Request;
use serde_json::{Value, json};

use super::harness::{Harness, TOKEN};

const ALL_OF_A_SAMPLE: &str = "fragment All on TestBoard_Sample { itemId small ratio blob colour
    shapes { point label { value } circle { radius } } stock { key value } pair { _0 _1 }
    event { wasReset wasMoved { to } } extra }";

fn sample() -> Value {
    json!({
        "itemId": "18446744073709551615", "small": -3, "ratio": 0.1, "blob": "AP8=", "colour": "DARK_RED",
        "shapes": [{"point": true}, {"label": {"value": null}}, {"circle": {"radius": 4_294_967_295_u32}}],
        "stock": [{"key": "7", "value": "seven"}], "pair": {"_0": "-9223372036854775808", "_1": true},
        "event": {"wasMoved": {"to": 5}}, "extra": {"any": [1, null], "$var": "x"},
    })
}

#[tokio::test]
async fn values_of_every_kind_round_trip() {
    let harness = Harness::new().await;
    let mut expected = sample();
    expected["shapes"] = json!([
        {"point": true, "label": null, "circle": null},
        {"point": null, "label": {"value": null}, "circle": null},
        {"point": null, "label": null, "circle": {"radius": 4_294_967_295_u32}},
    ]);
    expected["event"] = json!({"wasReset": null, "wasMoved": {"to": 5}});
    let query = format!(
        "query($s: TestBoard_SampleInput!) {{ e: testBoard_echo(sample: $s) {{ ...All }} }} {ALL_OF_A_SAMPLE}"
    );
    assert_eq!(harness.query_with(&query, json!({"s": sample()})).await, json!({"data": {"e": expected}}));

    let literal = r#"{ testBoard_echo(sample: { itemId: 9007199254740993, small: 1, ratio: 2, blob: "", colour: GREEN,
        shapes: { point: true }, stock: [], pair: { _0: 1, _1: false }, event: { wasReset: true } }) {
        itemId shapes { point } event { wasReset } inner { small } extra __typename } }"#;
    let echoed = json!({"itemId": "9007199254740993", "shapes": [{"point": true}], "event": {"wasReset": true},
        "inner": null, "extra": null, "__typename": "TestBoard_Sample"});
    assert_eq!(harness.ask(literal).await, json!({"data": {"testBoard_echo": echoed}}));
}

#[tokio::test]
async fn an_invalid_value_is_reported_with_its_path_and_nothing_runs() {
    let harness = Harness::new().await;
    let query = "query($s: TestBoard_SampleInput!) { testBoard_total testBoard_echo(sample: $s) { small } }";
    for (field, value, expected_text) in [
        ("itemId", json!("-1"), "$s.itemId"),
        ("itemId", json!(1e19), "$s.itemId"),
        ("colour", json!("BLUE"), "GREEN, DARK_RED"),
        ("shapes", json!([{"point": true, "circle": {"radius": 1}}]), "exactly one field"),
        ("stock", json!([{"key": 1, "value": "a"}, {"key": 1, "value": "b"}]), "$s.stock[1]"),
        ("ratio", Value::Null, "`Float!` is needed"),
        ("color", json!("GREEN"), "$s.color: unknown field; the fields are: "),
    ] {
        let mut sample = sample();
        sample[field] = value;
        harness.assert_rejected(query, json!({"s": sample}), "INVALID_ARGUMENT", expected_text).await;
    }
    assert_eq!(harness.internals.reads(), 0);
}

#[tokio::test]
async fn an_invalid_document_is_rejected_and_nothing_runs() {
    let harness = Harness::new().await;
    for (query, expected_text) in [
        ("{ testBoard_total", "expected"),
        ("{ testBoard_total testBoard_totl }", "Did you mean \"testBoard_total\""),
        ("{ a: testBoard_total ... on Query { a: testBoard_isLarge } }", "give one of them an alias"),
        ("query($i: String!) { testBoard_total testBoard_find(id: $i) }", "where `UInt64!` is needed"),
        ("query($i: UInt64) { testBoard_total testBoard_find(id: $i) }", "where `UInt64!` is needed"),
        ("query($i: Nothing = 1) { testBoard_total testBoard_find(id: $i) }", "not an input type"),
        ("query A { testBoard_total } query B { testBoard_total }", "operationName"),
        ("{ ...A } fragment A on Query { testBoard_total ...A }", "contains itself"),
        ("{ testBoard_total } fragment A on Query { ...A }", "no operation uses"),
        ("subscription { live { testBoard_total } }", "needs a WebSocket"),
    ] {
        harness.assert_rejected(query, json!({"i": "1"}), "INVALID_ARGUMENT", expected_text).await;
    }
    assert_eq!(harness.internals.reads(), 0);
}

#[tokio::test]
async fn root_fields_run_concurrently_and_keep_their_order_in_the_response() {
    let harness = Harness::new().await;
    let query =
        json!({"query": "{ z: testBoard_meet y: testOther_meet a: testBoard_total x: testBoard_meet }"});
    let response = harness.post(&[], &query.to_string()).await;
    assert_eq!(response.text(), r#"{"data":{"z":true,"y":true,"a":0,"x":true}}"#);
}

#[tokio::test]
async fn mutations_run_in_order_and_a_repeated_field_runs_once() {
    let harness = Harness::new().await;
    let mutation = r#"mutation {
        testBoard_note(text: "slow", afterMillis: 200) testOther_note(text: "fast", afterMillis: 0)
        testBoard_add(amount: 1) ... on Mutation { testBoard_add(amount: 1) } again: testBoard_add(amount: 1)
        testBoard_sum(items: [1, 2, 3]) }"#;
    let data = json!({"testBoard_note": true, "testOther_note": true, "testBoard_add": 1, "again": 2, "testBoard_sum": 6});
    assert_eq!(harness.ask(mutation).await, json!({"data": data}));
    assert_eq!(*harness.internals.notes.lock(), ["slow", "fast"]);
}

#[tokio::test]
async fn skip_and_include_follow_the_variables_of_each_request() {
    let harness = Harness::new().await;
    let query =
        "query($b: Boolean = true) { a: testBoard_total @skip(if: $b) ... @include(if: $b) { __typename } }";
    assert_eq!(harness.ask(query).await, json!({"data": {"__typename": "Query"}}));
    assert_eq!(harness.internals.reads(), 0);
    assert_eq!(harness.query_with(query, json!({"b": false})).await, json!({"data": {"a": 0}}));
}

#[tokio::test]
async fn a_failed_call_is_null_and_its_error_has_a_code_and_an_outcome() {
    let harness = Harness::new().await;
    let response = harness.ask("{ testBoard_find(id: 7) bang: testOther_explode testBoard_total }").await;
    assert_eq!(response["data"], json!({"testBoard_find": null, "bang": null, "testBoard_total": 0}));
    let service_error = json!({
        "message": "7 is not on the board", "locations": [{"line": 1, "column": 3}], "path": ["testBoard_find"],
        "extensions": {"code": "NOT_FOUND", "reason": "service_error", "error": {"wanted": "7"}},
    });
    assert_eq!(response["errors"][0], service_error);
    assert_eq!(response["errors"][1]["path"], json!(["bang"]));
    assert_eq!(
        response["errors"][1]["extensions"],
        json!({"code": "UNKNOWN", "outcome": "unknown", "reason": "panicked"})
    );
}

#[tokio::test]
async fn a_call_carries_the_caller_and_metadata_of_its_request() {
    let harness = Harness::new().await;
    let (query, bearer) = (r#"{"query":"{ testBoard_who }"}"#, format!("Bearer {TOKEN}"));
    let response = harness.post(&[("authorization", &bearer), ("x-tenant", "eu")], query).await;
    assert_eq!(response.json(), json!({"data": {"testBoard_who": "client/reader eu"}}));
    let response = harness.post(&[("authorization", "Bearer 0123456789abcdef0")], query).await;
    assert_eq!((response.status.as_u16(), response.header("www-authenticate")), (401, "Bearer"));
    assert_eq!(response.json()["errors"][0]["extensions"]["code"], "UNAUTHENTICATED");
}

#[tokio::test]
async fn media_types_and_methods_decide_the_status() {
    const GRAPHQL_RESPONSE: &str = "application/graphql-response+json";
    let harness = Harness::new().await;
    for (accept, status, media_type) in [
        (GRAPHQL_RESPONSE, 400, GRAPHQL_RESPONSE),
        ("application/json, application/graphql-response+json", 400, GRAPHQL_RESPONSE),
        ("application/json, application/graphql-response+json;q=0.5", 200, "application/json"),
        ("text/html, */*;q=0.1", 200, "application/json"),
        ("text/html", 406, "application/json"),
        ("*/*, application/json;q=0", 406, "application/json"),
    ] {
        let response = harness.post(&[("accept", accept)], r#"{"query":"{ nothing }"}"#).await;
        let media_type = format!("{media_type}; charset=utf-8");
        assert_eq!(
            (response.status.as_u16(), response.header("content-type")),
            (status, &*media_type),
            "{accept}"
        );
    }
    let failing = r#"{"query":"{ testBoard_find(id: 1) }"}"#;
    assert_eq!(
        harness.post(&[("accept", GRAPHQL_RESPONSE)], failing).await.status.as_u16(),
        200,
        "the response has data"
    );
    for other in ["text/plain", "application/x-www-form-urlencoded", "application/json; charset=latin1"] {
        assert_eq!(harness.post(&[("content-type", other)], failing).await.status.as_u16(), 415, "{other}");
    }
    assert_eq!(harness.post(&[], &format!("[{failing}]")).await.status.as_u16(), 400);

    let response = harness.fixture.get("/graphql?query=mutation%7BtestBoard_add(amount:1)%7D", &[]).await;
    assert_eq!((response.status.as_u16(), response.header("allow")), (405, "POST"));
    let response = harness.fixture.get("/graphql?query=%7BtestBoard_total%7D", &[]).await;
    assert_eq!((response.status.as_u16(), response.json()), (200, json!({"data": {"testBoard_total": 0}})));
    let response = harness.fixture.send(Request::put("/graphql").body(failing.into()).unwrap()).await;
    assert_eq!((response.status.as_u16(), response.header("allow")), (405, "GET, POST"));
}
