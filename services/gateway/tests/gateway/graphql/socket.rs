//! `graphql-transport-ws`: operations, limits and close codes.

use std::{
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use qmesh_gateway::Limits;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::harness::{Harness, TOKEN, expiring_token};
use crate::fixture::eventually;

const PROTOCOL: &str = "graphql-transport-ws";
const LIVE: &str = "subscription { live { testBoard_total } }";

fn subscribe(id: &str) -> Value {
    json!({"type": "subscribe", "id": id, "payload": {"query": "subscription { live { __typename } }"}})
}

#[tokio::test]
async fn a_socket_serves_every_kind_of_operation_and_ids_are_reusable() {
    let harness = Harness::new().await;
    let mut client = harness.client().await;
    client
        .subscribe(
            "a",
            "subscription { ...F } fragment F on Subscription { n: testBoard_count(to: 2, breaks: false) }",
        )
        .await;
    assert_eq!(
        [client.next("a").await, client.next("a").await],
        [json!({"data": {"n": 1}}), json!({"data": {"n": 2}})]
    );
    assert_eq!(client.receive().await, Ok(json!({"type": "complete", "id": "a"})));
    for query in ["mutation { n: testBoard_add(amount: 4) }", "{ n: testBoard_total }"] {
        client.subscribe("a", query).await;
        assert_eq!(client.next("a").await, json!({"data": {"n": 4}}));
        assert_eq!(client.receive().await, Ok(json!({"type": "complete", "id": "a"})));
    }
}

#[tokio::test]
async fn a_rejected_or_failed_operation_gets_an_error_and_the_socket_stays_open() {
    let harness = Harness::new().await;
    let mut client = harness.client().await;
    for query in [
        "{ nothing }",
        "subscription { a: testBoard_flood b: testBoard_flood }",
        "subscription { live { services } }",
    ] {
        client.subscribe("a", query).await;
        assert_eq!(
            client.error("a").await["extensions"],
            json!({"code": "INVALID_ARGUMENT", "outcome": "not_sent"})
        );
    }
    client.subscribe("a", "subscription { n: testBoard_count(to: 1, breaks: true) }").await;
    client.next("a").await;
    let error = client.error("a").await;
    assert_eq!([&error["message"], &error["extensions"]["code"]], ["the rest is lost", "DATA_LOSS"]);
    client.assert_no_message().await;
}

#[tokio::test]
async fn each_protocol_violation_has_its_close_code() {
    let harness = Harness::new().await;
    let init = || json!({"type": "connection_init"});
    let init_with = |payload| json!({"type": "connection_init", "payload": payload});
    for (messages, code) in [
        (vec![json!("text")], 4400),
        (vec![json!(["ping", null, null])], 4400),
        (vec![init_with(json!("token"))], 4400),
        (vec![init(), json!({"type": "next", "id": "a", "payload": {}})], 4400),
        (vec![init(), json!({"type": "subscribe", "payload": {"query": LIVE}})], 4400),
        (vec![init(), json!({"type": "subscribe", "id": "a", "payload": {"query": 1}})], 4400),
        (vec![init(), subscribe(&"a".repeat(257))], 4400),
        (vec![subscribe("a")], 4401),
        (vec![init_with(json!({"token": "0123456789abcdef0"}))], 4403),
        (vec![init_with(json!({"Authorization": TOKEN}))], 4403),
        (vec![init_with(json!({"headers": {"Authorization": "Bearer 0123456789abcdef0"}}))], 4403),
        (vec![init_with(json!({"qmesh-timeout-ms": "5s"}))], 4400),
        (vec![json!({"type": "ping"})], 4408),
        (vec![init(), subscribe(&"ä".repeat(100)), subscribe(&"ä".repeat(100))], 4409),
        (vec![init(), init()], 4429),
    ] {
        let mut client = harness.socket(PROTOCOL).await;
        for message in &messages {
            client.send(message.clone()).await;
        }
        assert_eq!(client.closed().await, code, "{messages:?}");
    }
    assert_eq!(harness.socket("graphql-ws").await.closed().await, 4406);
}

#[tokio::test]
async fn the_token_in_connection_init_identifies_the_caller() {
    let harness = Harness::new().await;
    let bearer = format!("Bearer {TOKEN}");
    for payload in [
        json!({"token": TOKEN}),
        json!({"authorization": bearer}),
        json!({"headers": {"Authorization": bearer}}),
    ] {
        let mut client = harness.client_with(payload).await;
        client.subscribe("a", "{ testBoard_who }").await;
        assert_eq!(client.next("a").await, json!({"data": {"testBoard_who": "client/reader -"}}));
    }
    let mut client = harness.client_with(json!({"headers": {"authorization": ""}})).await;
    client.subscribe("a", "{ testBoard_who }").await;
    assert_eq!(client.next("a").await, json!({"data": {"testBoard_who": "client/anonymous -"}}));
}

#[tokio::test]
async fn the_timeout_header_applies_over_http_and_websocket() {
    let harness = Harness::new().await;
    // The method answers before the default timeout.
    let slow = r#"mutation { testBoard_note(text: "slow", afterMillis: 3000) }"#;
    let body = json!({"query": slow}).to_string();
    let over_http = harness.post(&[("qmesh-timeout-ms", "50")], &body).await.json();
    let mut client = harness.client_with(json!({"headers": {"qmesh-timeout-ms": 50}})).await;
    client.subscribe("a", slow).await;
    for response in [over_http, client.next("a").await] {
        assert_eq!(response["errors"][0]["extensions"]["code"], "DEADLINE_EXCEEDED", "{response}");
    }
    assert_eq!(harness.post(&[("qmesh-timeout-ms", "5s")], &body).await.status, 400);
}

#[tokio::test]
async fn an_oversized_message_closes_the_socket_with_its_code() {
    let mut limits = Limits::default();
    limits.message_bytes_max = 1000;
    let harness = Harness::with(|gateway| gateway.limits(limits)).await;
    let mut client = harness.client().await;
    client.subscribe("a", &" ".repeat(60_000)).await;
    assert_eq!(client.closed().await, 1009);
}

#[tokio::test]
async fn a_socket_is_closed_when_its_token_expires() {
    let harness = Harness::new().await;
    let mut client = harness.client_with(json!({"token": expiring_token(Duration::from_secs(4))})).await;
    client.subscribe("a", LIVE).await;
    client.next("a").await;
    assert_eq!(client.receive().await, Err(4403));
}

#[tokio::test]
async fn an_expired_token_closes_the_socket_only_after_the_running_mutation() {
    let harness = Harness::new().await;
    let mut client = harness.client_with(json!({"token": expiring_token(Duration::from_secs(4))})).await;
    client.subscribe("live", LIVE).await;
    client.next("live").await;
    client.subscribe("a", r#"mutation { n: testBoard_note(text: "begun", afterMillis: 7000) }"#).await;
    sleep(Duration::from_secs(4)).await;
    client.subscribe("b", r#"mutation { n: testBoard_note(text: "late", afterMillis: 0) }"#).await;
    assert_eq!(client.next("a").await, json!({"data": {"n": true}}));
    assert_eq!(client.receive().await, Ok(json!({"type": "complete", "id": "a"})));
    assert_eq!(client.receive().await, Err(4403));
    assert_eq!(*harness.internals.notes.lock(), ["begun"]);
}

#[tokio::test]
async fn an_operation_beyond_the_limit_is_rejected_until_another_finishes() {
    let harness = Harness::new().await;
    let mut client = harness.client().await;
    for id in (0..qmesh::limit::Limit::GatewaySessionCalls.default_max()).map(|id| id.to_string()) {
        client.send(subscribe(&id)).await;
        client.next(&id).await;
    }
    client.subscribe("more", LIVE).await;
    assert_eq!(client.error("more").await["extensions"]["code"], "RESOURCE_EXHAUSTED");
    assert_eq!(harness.internals.reads(), 0);
    client.send(json!({"type": "complete", "id": "7"})).await;
    client.subscribe("more", LIVE).await;
    client.next("more").await;
}

#[tokio::test]
async fn a_stalled_client_applies_backpressure_and_its_disconnect_ends_the_stream() {
    let harness = Harness::on_one_node().await;
    let mut client = harness.client().await;
    client.subscribe("a", "subscription { testBoard_flood }").await;
    client.next("a").await;
    // The number of items that the `flood` method has produced.
    let flooded = || harness.internals.flooded.load(SeqCst);
    eventually("backpressure stops the service", async || {
        let before = flooded();
        sleep(Duration::from_millis(500)).await;
        assert!(flooded() < 1000, "items are buffered without a limit");
        flooded() == before
    })
    .await;
    drop(client);
    eventually("the stream ends", async || Arc::strong_count(&harness.internals.flooded) == 1).await;
}

#[tokio::test]
async fn a_draining_gateway_finishes_running_queries_and_then_closes() {
    let harness = Harness::new().await;
    let mut client = harness.client().await;
    client.subscribe("live", LIVE).await;
    client.next("live").await;
    client.subscribe("held", "{ total: testBoard_heldTotal }").await;
    eventually("the service is read", async || harness.internals.reads() == 2).await;
    tokio::join!(harness.fixture.front.shutdown(), async {
        sleep(Duration::from_millis(300)).await;
        harness.internals.gate.add_permits(1);
        assert_eq!(client.next("held").await, json!({"data": {"total": 0}}));
        assert_eq!(client.receive().await, Ok(json!({"type": "complete", "id": "held"})));
        assert_eq!(client.receive().await, Err(1001));
        drop(client);
    });
}
