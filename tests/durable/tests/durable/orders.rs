//! Places orders with every kind of end, and checks the balances and the index of the runs.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use data_encoding::BASE64;
use qmesh::{Code, Codec, durable::Find as _, prelude::*};
use qmesh_durable_tests::{
    account::AccountClient,
    orders::{ORDER, Order, PIECE_CENTS, SHIPMENT, SHIPPED, SHOP, StockClient},
};
use qmesh_workflows::{RunState, RunStatus, RunsClient, WorkflowError};
use serde_json::Value;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout},
};

use crate::stored::administer_service;

/// The number of customers, and of articles.
const KEYS: u32 = 13;
const OPENING_CENTS: u64 = 1_000_000_000;
const OPEN_ORDERS_MAX: usize = 256;
/// The starts take at least this long, so that each fault meets some runs.
const SPREAD: Duration = Duration::from_secs(18);
const TIMEOUT: Duration = Duration::from_mins(5);
/// The format and the checksum of a stored record.
const RECORD_HEAD_BYTES: usize = 9;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Plan {
    Approve,
    Decline,
    Overdraw,
    FailShipment,
    Cancel,
    /// The cancellation races with the child and with the end of the run.
    ApproveAndCancel,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Balances {
    cents: BTreeMap<String, u64>,
    pieces: BTreeMap<String, i64>,
}

#[derive(Deserialize)]
struct Record {
    state: Bytes,
}

pub(crate) async fn open_accounts(node: &Node) {
    // A refund can overtake its payment, so the shop also needs money.
    for key in accounts() {
        let account = node.client::<AccountClient>().by_key(&key);
        account.deposit(OPENING_CENTS).idempotency_key("open").timeout(TIMEOUT).await.unwrap();
    }
}

/// Returns the end of each order, as its caller saw it. One order in 49 goes to the second node.
pub(crate) async fn place(nodes: Vec<Node>, count: u32) -> BTreeMap<u32, RunStatus> {
    let (start, mut open, mut ends) = (Instant::now(), JoinSet::new(), BTreeMap::new());
    for number in 0..count {
        sleep_until(start + SPREAD * number / count).await;
        let node = nodes[usize::from(number % 49 == 48)].clone();
        open.spawn(async move {
            let Ok(status) = timeout(TIMEOUT, Box::pin(follow(&node, number))).await else {
                let info = ORDER.run(&node, &number.to_string()).status().await;
                panic!("order {number} has not ended: {info:?}");
            };
            (number, status)
        });
        if open.len() == OPEN_ORDERS_MAX {
            ends.extend(open.join_next().await.map(Result::unwrap));
        }
    }
    ends.extend(open.join_all().await);
    ends
}

async fn follow(node: &Node, number: u32) -> RunStatus {
    let (id, order, plan) = (number.to_string(), order(number), plan(number));
    let run = repeat(|| ORDER.start(node, &id, &order)).await.unwrap();
    // Signals and cancellations arrive at each stage of a run.
    let pause = Duration::from_millis(40) * (number % 17);
    if !matches!(plan, Plan::Cancel | Plan::Overdraw) {
        let is_approved = plan != Plan::Decline;
        sleep(pause).await;
        repeat(|| run.signal("approval", &is_approved)).await;
    }
    let mut is_cancelled = false;
    if matches!(plan, Plan::Cancel | Plan::ApproveAndCancel) {
        sleep(pause).await;
        is_cancelled = repeat(|| run.cancel()).await.is_some();
    }
    match (plan, run.result().await) {
        (Plan::Approve | Plan::ApproveAndCancel, Ok(cents)) if !is_cancelled => {
            assert_eq!(cents, u64::from(order.pieces) * PIECE_CENTS);
            RunStatus::Completed
        }
        (_, Err(WorkflowError::Cancelled)) if is_cancelled => RunStatus::Cancelled,
        (Plan::Decline, Err(WorkflowError::Failed(why))) if why == "declined" => RunStatus::Failed,
        (Plan::Overdraw, Err(WorkflowError::Failed(why))) if why.contains("only 0 cents") => {
            RunStatus::Failed
        }
        (Plan::FailShipment, Err(WorkflowError::Failed(why))) if why.contains("undeliverable") => {
            RunStatus::Failed
        }
        end => panic!("order {number}, cancelled: {is_cancelled}, has ended as {end:?}"),
    }
}

/// Repeats a request until it has a response. Returns `None` if the run has ended.
async fn repeat<T, F: Future<Output = Result<T, WorkflowError>>>(request: impl Fn() -> F) -> Option<T> {
    loop {
        match request().await {
            Err(WorkflowError::Call(_)) => {}
            Err(WorkflowError::Rejected(status)) if status.code == Code::FailedPrecondition => return None,
            response => return Some(response.unwrap()),
        }
        sleep(Duration::from_millis(100)).await;
    }
}

pub(crate) async fn check(node: &Node, identity: &Identity, ends: BTreeMap<u32, RunStatus>) {
    let orders = exported_statuses(node, identity, ORDER.name()).await;
    let shipments = exported_statuses(node, identity, SHIPMENT.name()).await;
    assert_eq!(orders, ends.iter().map(|(number, status)| (number.to_string(), *status)).collect());
    assert!(shipments.values().all(|status| status.has_ended()), "{shipments:?}");
    check_index(node, ORDER.name(), &orders).await;
    check_index(node, SHIPMENT.name(), &shipments).await;

    let mut expected = Balances {
        cents: accounts().map(|key| (key, OPENING_CENTS)).collect(),
        pieces: stocks().map(|key| (key, 0)).collect(),
    };
    for (number, _) in ends.into_iter().filter(|(_, status)| *status == RunStatus::Completed) {
        let Order { customer, article, pieces, .. } = order(number);
        *expected.cents.get_mut(&customer).unwrap() -= u64::from(pieces) * PIECE_CENTS;
        *expected.cents.get_mut(SHOP).unwrap() += u64::from(pieces) * PIECE_CENTS;
        *expected.pieces.get_mut(&article).unwrap() -= i64::from(pieces);
        *expected.pieces.get_mut(SHIPPED).unwrap() += i64::from(pieces);
    }
    // The accounts' outboxes may still hold deposits.
    let deadline = Instant::now() + Duration::from_mins(1);
    while balances(node).await != expected && Instant::now() < deadline {
        sleep(Duration::from_millis(200)).await;
    }
    // A late duplicate would arrive meanwhile.
    sleep(Duration::from_secs(2)).await;
    assert_eq!(balances(node).await, expected);
}

async fn check_index(node: &Node, workflow: &str, exported: &BTreeMap<String, RunStatus>) {
    let unfinished = ["running", "waiting", "retrying", "compensating", "blocked"];
    for status in unfinished.into_iter().chain(["completed", "failed", "cancelled", "terminated"]) {
        let (mut keys, mut found) =
            (node.client_named::<RunsClient>(workflow).find("status", status), Vec::new());
        while let page @ [_, ..] = &keys.page(100).await.unwrap()[..] {
            found.extend_from_slice(page);
        }
        let filtered = exported.iter().filter(|(_, it)| it.to_string() == status).map(|(id, _)| id.clone());
        assert_eq!(found, Vec::from_iter(filtered), "{workflow}: {status}");
    }
}

/// Reads each status from the run's state, and not from the index entries in its record.
async fn exported_statuses(node: &Node, identity: &Identity, workflow: &str) -> BTreeMap<String, RunStatus> {
    let server = node.nodes().into_iter().find(|it| it.name.starts_with("server") && it.connected).unwrap();
    let lines =
        administer_service(&server.addresses[0].parse().unwrap(), identity, workflow, "export", "").await;
    let read = |entity: &Value| {
        let data = BASE64.decode(entity["data"].as_str().unwrap().as_bytes()).unwrap();
        let record: Record = Codec::MessagePack.decode(&data[RECORD_HEAD_BYTES..]).unwrap();
        let state = serde_json::to_value(Codec::Exact.decode::<RunState>(&record.state).unwrap()).unwrap();
        let status = serde_json::from_value(state["run"]["info"]["status"].clone()).unwrap();
        (entity["key"].as_str().unwrap().to_owned(), status)
    };
    lines.iter().filter_map(|line| line.get("entity")).map(read).collect()
}

async fn balances(node: &Node) -> Balances {
    let mut found = Balances::default();
    for key in accounts() {
        let ledger = node.client::<AccountClient>().by_key(&key).statement().timeout(TIMEOUT).await.unwrap();
        found.cents.insert(key, ledger.cents);
    }
    for key in stocks() {
        let pieces = node.client::<StockClient>().by_key(&key).pieces().timeout(TIMEOUT).await.unwrap();
        found.pieces.insert(key, pieces);
    }
    found
}

fn accounts() -> impl Iterator<Item = String> {
    (0..KEYS).map(|key| key.to_string()).chain([SHOP.to_owned()])
}

fn stocks() -> impl Iterator<Item = String> {
    (0..KEYS).map(|key| key.to_string()).chain([SHIPPED.to_owned()])
}

fn order(number: u32) -> Order {
    Order {
        customer: if plan(number) == Plan::Overdraw {
            "empty".to_owned()
        } else {
            (number % KEYS).to_string()
        },
        article: (number / 3 % KEYS).to_string(),
        // With different quantities, a lost call is unlikely to hide a duplicate.
        pieces: 1 + number % 997,
        is_undeliverable: plan(number) == Plan::FailShipment,
    }
}

const fn plan(number: u32) -> Plan {
    match number % 10 {
        0 => Plan::Decline,
        2 => Plan::Overdraw,
        4 => Plan::FailShipment,
        6 => Plan::Cancel,
        8 => Plan::ApproveAndCancel,
        _ => Plan::Approve,
    }
}
