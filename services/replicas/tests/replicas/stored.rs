//! Maps and documents on real stores: restarts, backups, deletion, and the sample of their format.

use std::{env, fs, ops::Range, path::Path};

use futures_util::future::try_join_all;
use qmesh::{
    Caller,
    calls::StreamAnswer,
    diagnostics::{ControlClient, StreamTimes},
    prelude::*,
};
use qmesh_replicas::{
    ReplicaService, Replicas,
    relay::Relay,
    yrs::{Text as _, Transact as _, encoding::write::Write as _},
};
use qmesh_store::Configured;
use qmesh_test_support::postgres::Server;
use serde_json::{Value, json};

use crate::{
    documents::{insert, text},
    scene::{secs, within},
};

const TIMES: StreamTimes = StreamTimes { answer: secs(60), idle: None };
const SERVICES: [&str; 2] = ["replica.MapOwner", "replica.DocumentOwner"];

async fn start(directory: &Path, store: &str) -> (Node, Replicas) {
    let node = Node::builder("store").identity(Identity::dev(directory).unwrap()).state_store(store);
    let node = ReplicaService::new(Configured).serve(node).start().await.unwrap();
    let replicas = Replicas::new(&node);
    replicas.map::<u32>("other").await.unwrap();
    replicas.document("other").await.unwrap();
    (node, replicas)
}

/// Calls `state.SERVICE/method`.
async fn administer(
    node: &Node,
    directory: &Path,
    call: [&str; 2],
    arguments: Value,
    lines: &[Value],
) -> Vec<Value> {
    let (identity, service) = (Identity::dev(directory).unwrap(), format!("state.{}", call[0]));
    let mut client = ControlClient::connect(&node.addresses()[0], &identity, "test").await.unwrap();
    let methods = client.methods(&service, TIMES.answer).await.unwrap().unwrap();
    let method = methods.iter().find(|it| it.name == call[1]).unwrap();
    if !method.upload && !method.download {
        return vec![client.call(&service, call[1], arguments, TIMES.answer).await.unwrap().unwrap()];
    }
    match client
        .call_with_streams(method, &arguments, Some(Receiver::of(lines.to_vec())), TIMES)
        .await
        .unwrap()
    {
        StreamAnswer::Value(value) => vec![value],
        StreamAnswer::Items(items) => items.collect().await.unwrap(),
    }
}

fn rows(backup: &[Value]) -> usize {
    backup.iter().filter(|line| line.get("row").is_some()).count()
}

async fn survive_restarts_and_backups(directory: &Path, store: &str) {
    let (node, replicas) = start(directory, store).await;
    let (map, document) = (replicas.map::<u32>("m").await.unwrap(), replicas.document("d").await.unwrap());
    // More keys than one page of rows has.
    for round in 0..8 {
        try_join_all((0..500).map(|key| map.set(&(round % 5 * 500 + key).to_string(), &round).into_future()))
            .await
            .unwrap();
    }
    map.delete("0").await.unwrap();
    replicas.map("m2").await.unwrap().set("kept", &1).await.unwrap();
    // The size of an update depends on the random client id. The log is compacted after 2,340 to 3,280 of them.
    // A busy machine compacts it earlier, because its replay is slow, and it then grows again.
    let mut was_compacted = false;
    for batch in 1..=4 {
        (0..825).for_each(|_| insert(&document, 0, "x"));
        document.saved().await.unwrap();
        let documents = administer(&node, directory, [SERVICES[1], "export"], json!({}), &[]).await;
        was_compacted |= rows(&documents) < 1000.min(batch * 825);
    }
    let maps = administer(&node, directory, [SERVICES[0], "export"], json!({}), &[]).await;
    assert_eq!(rows(&maps), 2500, "a row for each key, and none for its history");
    assert!(was_compacted, "the log is compacted");
    node.shutdown().await;

    let (node, replicas) = start(directory, store).await;
    let map = replicas.map::<u32>("m").await.unwrap();
    assert_eq!((map.entries().len(), map.revision(), map.get("1")), (2499, 4001, Ok(Some(5))));
    assert_eq!(text(&replicas.document("d").await.unwrap()).len(), 3300);
    administer(&node, directory, [SERVICES[0], "delete"], json!({ "key": "m" }), &[]).await;
    assert_eq!(rows(&administer(&node, directory, [SERVICES[0], "export"], json!({}), &[]).await), 1);
    // The revision goes back, and the writer still sees its write.
    assert_eq!((map.set("new", &1).await, map.entries().len()), (Ok(1), 1));
    administer(&node, directory, [SERVICES[0], "import"], json!({ "replace": true }), &maps).await;
    within(30, "the replica has the backup", || map.entries().len() == 2499).await;
    node.shutdown().await;
}

#[tokio::test]
async fn replicas_in_a_file_survive_restarts_and_backups() {
    let directory = tempfile::tempdir().unwrap();
    Box::pin(survive_restarts_and_backups(directory.path(), "")).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn replicas_in_postgres_survive_restarts_and_backups() {
    let (directory, database) = (tempfile::tempdir().unwrap(), Server::start());
    Box::pin(survive_restarts_and_backups(directory.path(), &database.url())).await;
}

/// An update in which each client inserts one character into an empty text.
fn concurrent_insertions(clients: Range<u32>) -> Vec<u8> {
    let mut update = Vec::new();
    update.write_var(clients.len());
    for client in clients.rev() {
        update.push(1);
        update.write_var(client);
        update.extend(b"\0\x04\x01\x04text\x01x");
    }
    update.push(0);
    update
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_a_short_log_is_compacted_if_it_is_slow_to_replay() {
    let directory = tempfile::tempdir().unwrap();
    let (node, replicas) = start(directory.path(), "").await;
    // The log never outweighs this snapshot.
    let document = replicas.document("d").await.unwrap();
    insert(&document, 0, &"x".repeat(1 << 20));
    document.saved().await.unwrap();
    drop(document);
    let stored_rows =
        async || rows(&administer(&node, directory.path(), [SERVICES[1], "export"], json!({}), &[]).await);
    let snapshot_rows = stored_rows().await;
    let (relay, ..) = Relay::open(&(&node).into(), "d", &Caller::outside("ada").unwrap()).await.unwrap();
    // yrs compares each insertion with all insertions that have a lower client id.
    for first in (1..15_000).step_by(250) {
        // Each update is too small for a rebuild.
        let updates = (first..first + 250).step_by(50).map(|at| concurrent_insertions(at..at + 50).into());
        assert_eq!(relay.send(updates.collect()).await.unwrap(), [true; 5]);
        if stored_rows().await == snapshot_rows {
            let characters = text(&replicas.document("d").await.unwrap()).len();
            return assert_eq!(characters, (1 << 20) + first as usize + 249);
        }
    }
    panic!("each load would repeat 100 million comparisons");
}

/// Acts as a relay's client must: it resends an update whose outcome is unknown. These updates may outlast a call's
/// deadline, and their resend must then get the verdict.
async fn send_with_retries(relay: &Relay, update: &[u8]) -> Result<Vec<bool>, qmesh_replicas::Error> {
    for _ in 0..8 {
        match relay.send(vec![update.to_vec().into()]).await {
            Err(error) if error.is_transient() => {}
            result => return result,
        }
    }
    panic!("each attempt times out");
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_an_update_that_is_quadratic_in_every_order_is_rejected_at_its_retry() {
    const ITEMS: usize = 40_000;
    let directory = tempfile::tempdir().unwrap();
    let (node, replicas) = start(directory.path(), "").await;
    let document = replicas.document("d").await.unwrap();
    insert(&document, 0, "kept");
    document.saved().await.unwrap();
    // Client 1 has no origins. Client 2 starts after it, and then has none either, so each item passes all of client 1.
    let (mut update, items) = (vec![2], b"\x04\x01\x01t\x01x".repeat(ITEMS));
    update.write_var(ITEMS + 1);
    update.extend([2, 0, 0x84, 1]);
    update.write_var(ITEMS - 1);
    update.extend([b"\x01x", &items[..]].concat());
    update.write_var(ITEMS);
    update.extend([&[1, 0], &items[..], &[0]].concat());
    let (relay, ..) = Relay::open(&(&node).into(), "d", &Caller::outside("ada").unwrap()).await.unwrap();
    let error = send_with_retries(&relay, &update).await.unwrap_err();
    assert!(error.to_string().contains("too many concurrent edits conflict"), "{error}");
    assert_eq!(relay.send(vec![concurrent_insertions(2..3).into()]).await.unwrap(), [true]);
    insert(&document, 0, "still ");
    document.saved().await.unwrap();
    drop(document);
    assert_eq!(text(&replicas.document("d").await.unwrap()).replace('x', ""), "still kept");
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_an_update_with_millions_of_conflicts_is_accepted() {
    let directory = tempfile::tempdir().unwrap();
    let (node, replicas) = start(directory.path(), "").await;
    let (relay, ..) = Relay::open(&(&node).into(), "d", &Caller::outside("ada").unwrap()).await.unwrap();
    // The second update would exceed its budget in place.
    for clients in [1..25_001, 25_001..50_000] {
        assert_eq!(send_with_retries(&relay, &concurrent_insertions(clients)).await.unwrap(), [true]);
    }
    assert_eq!(text(&replicas.document("d").await.unwrap()).len(), 49_999);
}

#[tokio::test]
#[ignore = "makes a fixture in the file QMESH_WRITE_REPLICAS, and checks nothing"]
async fn write_a_sample_of_the_present_format() {
    let directory = tempfile::tempdir().unwrap();
    let (node, replicas) = start(directory.path(), "").await;
    let (map, document) = (replicas.map("flags").await.unwrap(), replicas.document("plan").await.unwrap());
    map.set("plain", &json!({ "on": true })).await.unwrap();
    map.set("expiring", &json!(1)).ttl(secs(1)).await.unwrap();
    let maps = administer(&node, directory.path(), [SERVICES[0], "export"], json!({}), &[]).await;
    // The third update causes a compaction, and the fourth stays in the log.
    insert(&document, 0, &"x".repeat(63_000));
    document.doc().get_or_insert_text("text").remove_range(&mut document.doc().transact_mut(), 0, 63_000);
    insert(&document, 0, &"x".repeat(3000));
    insert(&document, 0, "!");
    document.saved().await.unwrap();
    let documents = administer(&node, directory.path(), [SERVICES[1], "export"], json!({}), &[]).await;
    fs::write(env::var("QMESH_WRITE_REPLICAS").unwrap(), json!([maps, documents]).to_string()).unwrap();
}

#[tokio::test]
async fn rows_of_format_1_open() {
    let directory = tempfile::tempdir().unwrap();
    let (node, replicas) = start(directory.path(), "").await;
    let backups: [Vec<Value>; 2] = serde_json::from_str(include_str!("rows-1.json")).unwrap();
    for (service, lines) in SERVICES.into_iter().zip(backups) {
        administer(&node, directory.path(), [service, "import"], json!({ "replace": false }), &lines).await;
    }
    let map = replicas.map::<Value>("flags").await.unwrap();
    within(30, "the expiry", || map.revision() == 3).await;
    assert_eq!((map.entries().len(), map.get("plain")), (1, Ok(Some(json!({ "on": true })))));
    assert_eq!(text(&replicas.document("plan").await.unwrap()), format!("!{}", "x".repeat(3000)));
}

#[tokio::test]
async fn a_tombstone_of_format_1_opens() {
    let directory = tempfile::tempdir().unwrap();
    let (node, _) = start(directory.path(), "").await;
    let lines = Vec::from_iter(include_str!("tombstone-1.jsonl").lines().map(|it| it.parse().unwrap()));
    administer(&node, directory.path(), [SERVICES[1], "import"], json!({ "replace": false }), &lines).await;
    let (relay, ..) = Relay::open(&(&node).into(), "plan", &Caller::outside("ada").unwrap()).await.unwrap();
    // Client 7 wrote the deleted content.
    assert!(relay.sync(vec![1, 7, 1].into(), |_| Ok(())).await.unwrap_err().is_deleted());
    relay.sync(vec![1, 8, 1].into(), |_| Ok(())).await.unwrap();
}
