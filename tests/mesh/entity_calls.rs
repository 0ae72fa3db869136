//! Entities that call each other: in handlers, and in their `stopping` hooks while keys move or the last node
//! stops.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use parking_lot::Mutex;
use qmesh::{
    Context, Failure, ServiceClient,
    testing::{Link, Mesh},
};
use qmesh_tests::{millis, secs};
use tokio::time::{Instant, sleep};

#[qmesh::service(name = "tests.Purse")]
trait Purse {
    /// Records a debt: the `stopping` hook will call `take` on the entity `key` of `service`.
    async fn owe(&mut self, service: String, key: String);
    /// Adds one coin.
    async fn take(&mut self);
    /// Like `take`, as a one-way send.
    #[oneway]
    async fn take_unasked(&mut self);
    /// Sleeps for `millis` milliseconds, then calls `visit` on the first key with the remaining keys.
    async fn visit(&mut self, cx: &Context, keys: Vec<String>, millis: u64) -> Result<(), String>;
}

#[derive(Clone, Default)]
struct PurseEntity {
    balance: usize,
    /// The service name and the key of the entity that the `stopping` hook pays one coin to.
    debt: Option<(String, String)>,
    /// The saved balance of each key, shared by all entities.
    store: Arc<Mutex<BTreeMap<String, usize>>>,
}

impl Purse for PurseEntity {
    async fn owe(&mut self, service: String, key: String) {
        self.debt = Some((service, key));
    }

    async fn take(&mut self) {
        self.balance += 1;
    }

    async fn take_unasked(&mut self) {
        self.balance += 1;
    }

    async fn visit(&mut self, cx: &Context, keys: Vec<String>, time: u64) -> Result<(), String> {
        sleep(millis(time)).await;
        let Some((next, rest)) = keys.split_first() else { return Ok(()) };
        let next = cx.client::<PurseClient>().by_key(next);
        next.visit(rest.to_vec(), time).await.map_err(|error| error.to_string())
    }
}

impl PurseEntity {
    async fn load(&mut self, cx: &Context) {
        sleep(millis(2)).await;
        self.balance = self.store.lock().get(cx.key()).copied().unwrap_or_default();
        // Each activation of `ping` calls `pong` in its `stopping` hook, and vice versa.
        let other = [("ping", "pong"), ("pong", "ping")].into_iter().find(|(key, _)| *key == cx.key());
        self.debt = other.map(|(_, other)| (PURSE.to_owned(), other.to_owned()));
    }

    async fn pay_debt_and_save(&mut self, cx: &Context) -> Result<(), Failure> {
        match &self.debt {
            Some((service, key)) if service == ONE_WAY => {
                cx.client::<PurseClient>().by_key(key).take_unasked().await?;
            }
            Some((service, key)) => cx.client_named::<PurseClient>(service).by_key(key).take().await?,
            None => {}
        }
        sleep(millis(2)).await;
        self.store.lock().insert(cx.key().to_owned(), self.balance);
        Ok(())
    }
}

const PURSE: &str = "tests.Purse";
const BANK: &str = "tests.Bank";
/// A pseudo service name. A debt to this service is paid to a `tests.Purse` entity by a one-way send.
const ONE_WAY: &str = "one-way";
/// Enough keys that each of two nodes has more entities than it may passivate at once.
const KEYS: usize = 700;

/// Maps the key of an entity to the service and the key of the entity that it calls in its `stopping` hook.
type Creditor = fn(usize) -> (&'static str, usize);

/// The call patterns: all entities call one entity, all call an entity of another service, each calls the
/// next in a ring, and pairs call each other.
const CALL_PATTERNS: [Creditor; 4] =
    [|_| (PURSE, KEYS), |_| (BANK, KEYS + 1), |key| (PURSE, (key + 1) % KEYS), |key| (PURSE, key ^ 1)];

async fn start_mesh(nodes: usize) -> (Mesh, PurseEntity) {
    let coins = PurseEntity::default();
    let served = coins.clone();
    let mesh = Mesh::builder().nodes(nodes).link(Link { delay: millis(1), ..Link::default() });
    // `furnish` configures each node whenever that node starts or restarts.
    let mesh = mesh.furnish(move |_, node| {
        [PURSE, BANK].into_iter().fold(node, |node, name| {
            let coins = served.clone();
            let server = PurseServer::per_key(move |_| coins.clone()).named(name);
            node.serve(server.started(PurseEntity::load).stopping(PurseEntity::pay_debt_and_save))
        })
    });
    let mesh = mesh.build().await;
    sleep(secs(2)).await;
    (mesh, coins)
}

fn purse(mesh: &Mesh, key: impl ToString) -> PurseClient {
    mesh.client::<PurseClient>(0).by_key(&key.to_string())
}

/// Makes every entity owe one coin to its creditor.
async fn assign_debts(mesh: &Mesh, creditor: Creditor) {
    purse(mesh, KEYS).visit(vec![], 0_u64).await.unwrap();
    let debts = (0..KEYS).map(|key| purse(mesh, key).owe(creditor(key).0, creditor(key).1.to_string()));
    join_all(debts).await.into_iter().for_each(Result::unwrap);
}

/// Stops one node after the other, each within `limit`.
async fn stop_all(mesh: Mesh, limit: Duration) {
    for node in 0..mesh.len() {
        let start = Instant::now();
        mesh.stop(node).await;
        assert!(start.elapsed() < limit, "node {node} took {:?}", start.elapsed());
    }
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn stopping_hooks_can_call_entities_in_a_drain_and_on_the_last_node() {
    for (pattern, creditor) in CALL_PATTERNS.into_iter().enumerate() {
        let (mesh, coins) = start_mesh(2).await;
        assign_debts(&mesh, creditor).await;
        stop_all(mesh, secs(4)).await;
        assert_eq!(coins.store.lock().values().sum::<usize>(), KEYS, "call pattern {pattern}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_way_sends_of_stopping_hooks_reach_entities_that_are_stopping() {
    let (mesh, coins) = start_mesh(1).await;
    assign_debts(&mesh, |key| (ONE_WAY, key ^ 1)).await;
    stop_all(mesh, secs(4)).await;
    assert_eq!(coins.store.lock().values().sum::<usize>(), KEYS);
}

#[tokio::test(start_paused = true)]
async fn entities_of_two_nodes_that_call_each_other_move_to_a_third() {
    let (mesh, coins) = start_mesh(3).await;
    mesh.stop(2).await;
    assign_debts(&mesh, CALL_PATTERNS[3]).await;
    mesh.restart(2).await;
    sleep(secs(2)).await;
    let visits = (0..KEYS).map(|key| purse(&mesh, key).visit(vec![], 0_u64).timeout(secs(5)));
    join_all(visits).await.into_iter().for_each(Result::unwrap);
    stop_all(mesh, secs(4)).await;
    assert_eq!(coins.store.lock().values().sum::<usize>(), KEYS);
}

#[tokio::test(start_paused = true)]
async fn entities_that_keep_reactivating_each_other_do_not_block_shutdown() {
    let (mesh, _) = start_mesh(1).await;
    purse(&mesh, "ping").take().await.unwrap();
    stop_all(mesh, secs(4)).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_that_all_stop_at_once_do_not_wait_for_each_other_until_the_timeout() {
    let (mesh, _) = start_mesh(2).await;
    assign_debts(&mesh, CALL_PATTERNS[2]).await;
    let start = Instant::now();
    mesh.shutdown().await;
    assert!(start.elapsed() < secs(10), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_call_cycle_fails_quickly_and_the_error_lists_it() {
    let (mesh, _) = start_mesh(3).await;
    for round in 0..8 {
        let [a, b, c] = ["a", "b", "c"].map(|name| format!("{name}{round}"));
        let start = Instant::now();
        let nested = purse(&mesh, &a).visit(vec![b.clone(), c.clone(), a.clone()], 0_u64).await;
        let cycle = [&a, &b, &c, &a].map(|key| format!("{PURSE} `{key}`")).join(" -> ");
        assert!(nested.as_ref().unwrap_err().to_string().contains(&cycle), "{nested:?}");

        let visit = |from: &str, to: &str| purse(&mesh, from).visit(vec![to.to_owned()], 20_u64);
        let crossed = format!("{:?}", tokio::join!(visit(&a, &b), visit(&b, &a)));
        assert!(crossed.contains("in a cycle") && start.elapsed() < secs(1), "{crossed}");
    }
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_long_wait_for_a_busy_entity_is_not_a_cycle() {
    let (mesh, _) = start_mesh(3).await;
    let visits = (0..6).map(|key| purse(&mesh, key).visit(vec![(key + 1).to_string()], 600_u64));
    join_all(visits).await.into_iter().for_each(Result::unwrap);
    mesh.shutdown().await;
}
