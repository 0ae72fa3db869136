//! Live queries. The service counts how often it is read.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    board::BoardClient,
    harness::{Client, Harness},
};
use crate::fixture::eventually;

/// Several times the minimum interval between runs of a live query. An event that has not occurred within
/// this period is assumed never to occur.
const QUIET_PERIOD: Duration = Duration::from_millis(400);

async fn watch(harness: &Harness, fields: &str) -> Client {
    let mut client = harness.client().await;
    client.subscribe("q", &format!("subscription {{ live {{ {fields} }} }}")).await;
    client
}

async fn next(client: &mut Client) -> Value {
    client.next("q").await["data"]["live"].take()
}

/// Waits, then asserts that the service was read `reads` times and that nothing was sent.
async fn assert_quiet(harness: &Harness, client: &mut Client, reads: u64) {
    eventually("the service is read", async || harness.internals.reads() >= reads).await;
    sleep(QUIET_PERIOD).await;
    assert_eq!(harness.internals.reads(), reads);
    client.assert_no_message().await;
}

async fn runs_once_for_each_change(harness: Harness) {
    let board = harness.fixture.back.client::<BoardClient>();
    let mut client = watch(&harness, "testBoard_total").await;
    assert_eq!(next(&mut client).await, json!({"testBoard_total": 0}));
    assert_quiet(&harness, &mut client, 1).await;

    for total in 1..=3 {
        board.add(1).await.unwrap();
        assert_eq!(next(&mut client).await, json!({"testBoard_total": total}));
    }
    assert_quiet(&harness, &mut client, 4).await;

    // The response is unchanged, so it is not sent.
    board.add(0).await.unwrap();
    assert_quiet(&harness, &mut client, 5).await;

    // Neither a change in another service nor a `&self` call triggers a run.
    harness.ask("mutation { testOther_add(amount: 1) }").await;
    board.add_shared(false).await.unwrap();
    assert_quiet(&harness, &mut client, 5).await;

    board.add_shared(true).await.unwrap();
    assert_eq!(next(&mut client).await, json!({"testBoard_total": 5}));
    assert_quiet(&harness, &mut client, 6).await;

    client.send(json!({"type": "complete", "id": "q"})).await;
    client.assert_no_message().await;
    board.add(1).await.unwrap();
    assert_quiet(&harness, &mut client, 6).await;
}

#[tokio::test]
async fn a_live_query_runs_once_for_each_change_and_never_otherwise() {
    runs_once_for_each_change(Harness::on_one_node().await).await;
}

#[tokio::test]
async fn a_live_query_of_another_node_runs_once_for_each_change_and_never_otherwise() {
    runs_once_for_each_change(Harness::new().await).await;
}

#[tokio::test]
async fn only_the_field_whose_service_changed_is_rerun() {
    let harness = Harness::new().await;
    let mut client = watch(&harness, "a: testBoard_total b: testOther_total __typename").await;
    assert_eq!(next(&mut client).await, json!({"a": 0, "b": 0, "__typename": "Query"}));
    harness.ask("mutation { testOther_add(amount: 2) }").await;
    assert_eq!(next(&mut client).await, json!({"a": 0, "b": 2, "__typename": "Query"}));
    assert_quiet(&harness, &mut client, 3).await;
}

#[tokio::test]
async fn a_change_during_the_first_run_is_not_missed() {
    let harness = Harness::new().await;
    let mut client = watch(&harness, "total: testBoard_heldTotal").await;
    eventually("the service is read", async || harness.internals.reads() == 1).await;
    harness.fixture.back.client::<BoardClient>().add_shared(true).await.unwrap();
    sleep(QUIET_PERIOD).await;
    harness.internals.gate.add_permits(2);
    assert_eq!(next(&mut client).await, json!({"total": 0}));
    assert_eq!(next(&mut client).await, json!({"total": 1}));
}

#[tokio::test]
async fn changes_during_a_run_lead_to_one_more_run() {
    let harness = Harness::new().await;
    let mut client = watch(&harness, "total: testBoard_heldTotal").await;
    eventually("the service is read", async || harness.internals.reads() == 1).await;
    for _ in 0..50 {
        harness.fixture.back.client::<BoardClient>().add_shared(true).await.unwrap();
    }
    sleep(QUIET_PERIOD).await;
    harness.internals.gate.add_permits(100);
    assert_eq!(
        [next(&mut client).await, next(&mut client).await],
        [json!({"total": 0}), json!({"total": 50})]
    );
    assert_quiet(&harness, &mut client, 2).await;
}

#[tokio::test]
async fn a_live_query_is_unaffected_when_another_client_disconnects() {
    let harness = Harness::new().await;
    let (mut first, mut second) =
        (watch(&harness, "a: testBoard_total").await, watch(&harness, "a: testBoard_isLarge").await);
    assert_eq!([next(&mut first).await, next(&mut second).await], [json!({"a": 0}), json!({"a": false})]);
    harness.fixture.back.client::<BoardClient>().add(1).await.unwrap();
    assert_eq!(next(&mut first).await, json!({"a": 1}));
    assert_quiet(&harness, &mut second, 4).await;
    drop(first);
    harness.fixture.back.client::<BoardClient>().add(9).await.unwrap();
    assert_eq!(next(&mut second).await, json!({"a": true}));
}

#[tokio::test]
async fn a_live_query_reports_an_unavailable_service_and_recovers() {
    let harness = Harness::new().await;
    let late = harness.serve("test.Late").await;
    let mut client = watch(&harness, "total: testLate_total").await;
    assert_eq!(next(&mut client).await, json!({"total": 0}));
    late.shutdown().await;
    let response = client.next("q").await;
    assert_eq!(response["data"], json!({"live": {"total": null}}));
    assert_eq!(response["errors"][0]["path"], json!(["live", "total"]));
    assert_eq!(response["errors"][0]["extensions"]["code"], "UNAVAILABLE");
    let _restarted = harness.serve("test.Late").await;
    while next(&mut client).await != json!({"total": 0}) {}
}
