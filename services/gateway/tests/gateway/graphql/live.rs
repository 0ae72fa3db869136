//! Live queries. The service counts how often it is read.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    board::BoardClient,
    stage::{Client, Stage},
};
use crate::fixture::eventually;

/// Several times the interval between runs. An event that has not occurred by then is assumed not to occur.
const QUIET: Duration = Duration::from_millis(400);

async fn watch(stage: &Stage, fields: &str) -> Client {
    let mut client = stage.client().await;
    client.subscribe("q", &format!("subscription {{ live {{ {fields} }} }}")).await;
    client
}

async fn next(client: &mut Client) -> Value {
    client.next("q").await["data"]["live"].take()
}

/// Waits, then asserts that the service was read `reads` times and that nothing was sent.
async fn is_quiet(stage: &Stage, client: &mut Client, reads: u64) {
    eventually("the service is read", async || stage.inside.reads() >= reads).await;
    sleep(QUIET).await;
    assert_eq!(stage.inside.reads(), reads);
    client.has_got_nothing().await;
}

async fn runs_once_for_each_change(stage: Stage) {
    let board = stage.fixture.back.client::<BoardClient>();
    let mut client = watch(&stage, "testBoard_total").await;
    assert_eq!(next(&mut client).await, json!({"testBoard_total": 0}));
    is_quiet(&stage, &mut client, 1).await;

    for total in 1..=3 {
        board.add(1).await.unwrap();
        assert_eq!(next(&mut client).await, json!({"testBoard_total": total}));
    }
    is_quiet(&stage, &mut client, 4).await;

    // The response is unchanged, so it is not sent.
    board.add(0).await.unwrap();
    is_quiet(&stage, &mut client, 5).await;

    // Neither a change in another service nor a `&self` call triggers a run.
    stage.ask("mutation { testOther_add(amount: 1) }").await;
    board.add_shared(false).await.unwrap();
    is_quiet(&stage, &mut client, 5).await;

    board.add_shared(true).await.unwrap();
    assert_eq!(next(&mut client).await, json!({"testBoard_total": 5}));
    is_quiet(&stage, &mut client, 6).await;

    client.send(json!({"type": "complete", "id": "q"})).await;
    client.has_got_nothing().await;
    board.add(1).await.unwrap();
    is_quiet(&stage, &mut client, 6).await;
}

#[tokio::test]
async fn a_live_query_runs_once_for_each_change_and_never_otherwise() {
    runs_once_for_each_change(Stage::on_one_node().await).await;
}

#[tokio::test]
async fn a_live_query_of_another_node_runs_once_for_each_change_and_never_otherwise() {
    runs_once_for_each_change(Stage::new().await).await;
}

#[tokio::test]
async fn only_the_part_runs_again_whose_service_has_changed() {
    let stage = Stage::new().await;
    let mut client = watch(&stage, "a: testBoard_total b: testOther_total __typename").await;
    assert_eq!(next(&mut client).await, json!({"a": 0, "b": 0, "__typename": "Query"}));
    stage.ask("mutation { testOther_add(amount: 2) }").await;
    assert_eq!(next(&mut client).await, json!({"a": 0, "b": 2, "__typename": "Query"}));
    is_quiet(&stage, &mut client, 3).await;
}

#[tokio::test]
async fn a_change_during_the_first_run_is_not_missed() {
    let stage = Stage::new().await;
    let mut client = watch(&stage, "total: testBoard_heldTotal").await;
    eventually("the service is read", async || stage.inside.reads() == 1).await;
    stage.fixture.back.client::<BoardClient>().add_shared(true).await.unwrap();
    sleep(QUIET).await;
    stage.inside.gate.add_permits(2);
    assert_eq!(next(&mut client).await, json!({"total": 0}));
    assert_eq!(next(&mut client).await, json!({"total": 1}));
}

#[tokio::test]
async fn changes_during_a_run_lead_to_one_more_run() {
    let stage = Stage::new().await;
    let mut client = watch(&stage, "total: testBoard_heldTotal").await;
    eventually("the service is read", async || stage.inside.reads() == 1).await;
    for _ in 0..50 {
        stage.fixture.back.client::<BoardClient>().add_shared(true).await.unwrap();
    }
    sleep(QUIET).await;
    stage.inside.gate.add_permits(100);
    assert_eq!(
        [next(&mut client).await, next(&mut client).await],
        [json!({"total": 0}), json!({"total": 50})]
    );
    is_quiet(&stage, &mut client, 2).await;
}

#[tokio::test]
async fn each_client_follows_the_service_whether_others_come_or_go() {
    let stage = Stage::new().await;
    let (mut first, mut second) =
        (watch(&stage, "a: testBoard_total").await, watch(&stage, "a: testBoard_isLarge").await);
    assert_eq!([next(&mut first).await, next(&mut second).await], [json!({"a": 0}), json!({"a": false})]);
    stage.fixture.back.client::<BoardClient>().add(1).await.unwrap();
    assert_eq!(next(&mut first).await, json!({"a": 1}));
    is_quiet(&stage, &mut second, 4).await;
    drop(first);
    stage.fixture.back.client::<BoardClient>().add(9).await.unwrap();
    assert_eq!(next(&mut second).await, json!({"a": true}));
}

#[tokio::test]
async fn a_live_query_tells_of_a_service_that_is_gone_and_goes_on_when_it_is_back() {
    let stage = Stage::new().await;
    let late = stage.serve("test.Late").await;
    let mut client = watch(&stage, "total: testLate_total").await;
    assert_eq!(next(&mut client).await, json!({"total": 0}));
    late.shutdown().await;
    let response = client.next("q").await;
    assert_eq!(response["data"], json!({"live": {"total": null}}));
    assert_eq!(response["errors"][0]["path"], json!(["live", "total"]));
    assert_eq!(response["errors"][0]["extensions"]["code"], "UNAVAILABLE");
    let _back = stage.serve("test.Late").await;
    while next(&mut client).await != json!({"total": 0}) {}
}
