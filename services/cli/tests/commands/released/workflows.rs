//! Runs of the example `orders` that cc31c7e8 and 0.1.4 have stored. Both ran it with `all` in place of `each`.
//!
//! - The subscription `ada` has sent one parcel, and sleeps for 30 days.
//! - The orders `forgotten` and `shipped` have each reserved a desk, and wait 3 days for their approval.
//! - `shipped` was completed once, and then reset to its earlier journal. `orders.Shipping` still has the reply,
//!   so only another idempotency key would ship a second parcel.

use qmesh::{
    durable::Find as _,
    prelude::*,
    testing::{Fault, Mesh},
};
use qmesh_test_support::{postgres, process::STEP_TIMEOUT, wait::eventually};
use qmesh_workflows::{RunStatus, RunsClient, testing::replay};
use serde_json::Value;

use super::{
    CC31C7E8, V0_1_4, check_contents, host_of,
    orders::{self, Charges, ORDER, SUBSCRIPTION, StockClient},
    serve,
};
use crate::{
    host::{Host, names},
    state::node,
};

const DAY_MS: i64 = 24 * 3_600_000;

#[tokio::test]
async fn runs_in_files_resume_with_their_idempotency_keys() {
    let host = host_of(CC31C7E8);
    let store = host.path().join(".qmesh/nodes/orders").display().to_string();
    resume(&host, store, "18bcfdc56f35cd90919cd054aeb-0-5").await;
}

#[tokio::test]
async fn runs_of_0_1_4_resume_with_their_idempotency_keys() {
    let host = host_of(V0_1_4);
    let store = host.path().join(".qmesh/nodes/orders").display().to_string();
    resume(&host, store, "fe982f3c0c2c7d99d579d64ddfa83561").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn runs_in_postgres_resume_with_their_idempotency_keys() {
    let database = postgres::Server::start();
    database.sql(include_str!("cc31c7e8/tables.sql"));
    resume(&host_of(CC31C7E8), database.url(), "18bcfdc515d9ee2336261d1d2e7-0-5").await;
}

#[tokio::test]
async fn a_backup_directory_is_restored_whole_and_its_overdue_runs_wake() {
    let host = Host::new();
    let _nodes = serve(&host).await;
    let node = orders::serve(node(&host, "orders"), Charges::default()).start().await.unwrap();
    let are_ready = |nodes: &Value| names(nodes, "state") == ["ready"; 3];
    host.eventually(&["nodes", "--node", "orders"], are_ready).await;
    host.json(&["restore", &format!("{CC31C7E8}/backup"), "--node", "orders"]).await;
    check_contents(&host).await;

    wait_for_orders(&node, RunStatus::Failed, &["forgotten", "shipped"]).await;
    assert_eq!(left(&node, "desk").await, 100);
    check_second_parcel(&node).await;
}

#[tokio::test]
async fn exported_runs_replay() {
    let server = ORDER.server(orders::order).dependency(Charges::default());
    assert_eq!(replay(server, include_str!("cc31c7e8/runs-orders.Order.jsonl")).await.unwrap(), 3);
    let server = SUBSCRIPTION.server(orders::subscription);
    assert_eq!(replay(server, include_str!("cc31c7e8/runs-orders.Subscription.jsonl")).await.unwrap(), 1);
}

/// `charge_id` is the id that the release gave to the step `charge` of `shipped`.
async fn resume(host: &Host, store: String, charge_id: &str) {
    let identity = Identity::dev(host.path().join(".qmesh")).unwrap();
    let charges = Charges::default();
    let shared = Charges::clone(&charges);
    let mesh = Mesh::builder().nodes(1).furnish(move |_, node| {
        orders::serve(node.identity(identity.clone()).state_store(store.as_str()), Charges::clone(&shared))
    });
    let mesh = Box::pin(mesh.build()).await;
    let node = mesh.node(0);
    wait_for_orders(&node, RunStatus::Waiting, &["forgotten", "shipped"]).await;
    wait_for_orders(&node, RunStatus::Completed, &["ada/order"]).await;

    let shipped = ORDER.run(&node, "shipped");
    shipped.signal("approved", &true).await.unwrap();
    wait_for_orders(&node, RunStatus::Completed, &["ada/order", "shipped"]).await;
    assert_eq!(shipped.result().await.unwrap(), "Oslo-1");
    assert_eq!(*charges.lock(), [charge_id]);
    assert_eq!(left(&node, "desk").await, 98);

    mesh.inject(Fault::ClockJump(0, 29 * DAY_MS)).await;
    wait_for_orders(&node, RunStatus::Failed, &["forgotten"]).await;
    assert_eq!(left(&node, "desk").await, 99);
    assert_eq!(left(&node, "tea").await, 99);

    mesh.inject(Fault::ClockJump(0, DAY_MS)).await;
    check_second_parcel(&node).await;
}

async fn check_second_parcel(node: &Node) {
    // The earlier orders have passed their retention.
    wait_for_orders(node, RunStatus::Completed, &["ada/order/2"]).await;
    assert_eq!(ORDER.run(node, "ada/order/2").result().await.unwrap(), "Rome-2");
    assert_eq!(left(node, "tea").await, 98);
}

/// Reads the index, which activates no run.
async fn wait_for_orders(node: &Node, status: RunStatus, ids: &[&str]) {
    let runs = node.client_named::<RunsClient>(ORDER.name());
    let are_found = async || runs.find("status", status).page(10).await.is_ok_and(|found| found == ids);
    eventually(STEP_TIMEOUT, &format!("exactly {ids:?} are {status}"), are_found).await;
}

async fn left(node: &Node, article: &str) -> u32 {
    node.client::<StockClient>().by_key(article).left().await.unwrap()
}
