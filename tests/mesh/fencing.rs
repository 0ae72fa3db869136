//! The recipe of docs/guides/fencing.md under pauses, partitions and a failing database: no acknowledged
//! write is lost, and no response is stale afterwards.

#[expect(unreachable_pub, reason = "the module is a verbatim copy of the page's code")]
mod recipe;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use parking_lot::Mutex;
use qmesh::{
    Outcome, ServiceClient,
    testing::{Fault, FaultPlan, Link, Mesh, MeshBuilder, each_seed, seeds},
};
use qmesh_test_support::size;
use qmesh_tests::{millis, secs, spawn};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::{Instant, sleep};

use self::recipe::{CartClient, Row};

/// A slow database that fails on demand.
#[derive(Clone, Default)]
struct Database(Arc<Mutex<Tables>>);

#[derive(Default)]
struct Tables {
    rows: BTreeMap<String, Row>,
    fault: Option<Outage>,
}

#[derive(Clone, Copy, PartialEq)]
enum Outage {
    Refuses,
    Hangs,
    /// The transaction commits, but its caller gets an error.
    LosesResponses,
}

impl Database {
    async fn transaction<T>(
        &self,
        key: &str,
        work: impl FnOnce(&mut Row) -> Result<T, String>,
    ) -> Result<T, String> {
        sleep(millis(3)).await;
        let fault = self.0.lock().fault;
        let done = match fault {
            Some(Outage::Refuses) => return Err("the database is away".to_owned()),
            Some(Outage::Hangs) => std::future::pending().await,
            _ => work(self.0.lock().rows.entry(key.to_owned()).or_default()),
        };
        sleep(millis(3)).await;
        if fault.is_some() { Err("the answer was lost".to_owned()) } else { done }
    }

    fn set(&self, fault: Option<Outage>) {
        self.0.lock().fault = fault;
    }

    fn items(&self, key: &str) -> Vec<String> {
        self.0.lock().rows.get(key).cloned().unwrap_or_default().items
    }
}

/// Nodes 0 to 2 serve carts, and node 3 only calls.
async fn start_mesh(builder: MeshBuilder) -> (Mesh, Database) {
    let database = Database::default();
    let served = database.clone();
    let builder = builder.nodes(4).link(Link { delay: millis(2), jitter: millis(2), loss: 0.0 });
    // `furnish` configures each node whenever that node starts or restarts.
    let builder = builder.furnish(move |site, node| match site.number() {
        3 => node,
        _ => node.serve(recipe::server(served.clone())),
    });
    let mesh = builder.build().await;
    sleep(secs(2)).await;
    (mesh, database)
}

fn cart(mesh: &Mesh, node: usize, key: &str) -> CartClient {
    mesh.client::<CartClient>(node).by_key(key)
}

async fn owner(mesh: &Mesh, key: &str) -> usize {
    // `remote` returns a reference to the endpoint that serves the key, which identifies its node.
    let id = cart(mesh, 3, key).remote().await.unwrap().node();
    (0..3).find(|node| mesh.node(*node).id() == id).unwrap()
}

#[test]
fn the_page_shows_the_code_that_is_tested() {
    let (_, code) = include_str!("fencing/recipe.rs").split_once("use super::Database;\n").unwrap();
    assert!(include_str!("../../docs/guides/fencing.md").contains(code));
}

#[tokio::test(start_paused = true)]
async fn calls_queued_on_a_paused_node_see_writes_made_during_the_pause() {
    let (mesh, _) = start_mesh(Mesh::builder()).await;
    let (owner_node, ada) = (owner(&mesh, "ada").await, cart(&mesh, 3, "ada"));
    ada.add("pear").await.unwrap();
    mesh.pause(owner_node);
    sleep(secs(8)).await;
    ada.add("fig").await.unwrap();
    let waiting = spawn(cart(&mesh, owner_node, "ada").items());
    sleep(millis(10)).await;
    mesh.resume(owner_node);
    assert_eq!(waiting.await.unwrap().unwrap(), ["pear", "fig"]);
    for _ in 0..500 {
        assert_eq!(ada.items().await.unwrap(), ["pear", "fig"]);
    }
    mesh.shutdown().await;
}

/// The shorter partitions heal after the peers have declared the owner dead, but before the owner has
/// declared its peers dead.
#[tokio::test(start_paused = true)]
async fn an_owner_that_was_declared_dead_reloads_before_it_responds() {
    for extra_ms in [0, 300, 15_000] {
        let (mesh, _) = start_mesh(Mesh::builder().seed(extra_ms)).await;
        let (owner_node, ada) = (owner(&mesh, "ada").await, cart(&mesh, 3, "ada"));
        ada.add("pear").await.unwrap();
        (0..4).filter(|other| *other != owner_node).for_each(|other| mesh.cut_one_way(owner_node, other));
        sleep(millis(1100)).await;
        ada.add("fig").await.unwrap();
        sleep(millis(extra_ms)).await;
        mesh.heal();
        let end = Instant::now() + secs(10);
        while Instant::now() < end {
            assert_eq!(ada.items().await.unwrap(), ["pear", "fig"], "{extra_ms}");
        }
        assert_eq!(owner(&mesh, "ada").await, owner_node);
        mesh.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_on_an_isolated_node_is_visible_after_that_node_is_killed() {
    let (mesh, _) = start_mesh(Mesh::builder()).await;
    let (other, ada) = ((owner(&mesh, "ada").await + 1) % 3, cart(&mesh, 3, "ada"));
    ada.add("pear").await.unwrap();
    mesh.inject(Fault::Isolate(other)).await;
    sleep(secs(5)).await;
    cart(&mesh, other, "ada").add("fig").await.unwrap();
    mesh.crash(other);
    // `mend` repairs all faults, and waits for membership to converge.
    mesh.mend().await;
    assert_eq!(ada.items().await.unwrap(), ["pear", "fig"]);
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_failed_save_does_not_stay_in_memory() {
    let (mesh, database) = start_mesh(Mesh::builder()).await;
    let ada = cart(&mesh, 3, "ada");
    ada.add("pear").await.unwrap();
    for (outage, item) in [(Outage::Refuses, "fig"), (Outage::LosesResponses, "plum")] {
        database.set(Some(outage));
        ada.add(item).await.unwrap_err();
        database.set(None);
        assert_eq!(ada.items().await.unwrap(), database.items("ada"));
    }
    assert_eq!(database.items("ada"), ["pear", "plum"]);
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_stored_epoch_from_a_fast_clock_does_not_block_its_key() {
    let (mesh, database) = start_mesh(Mesh::builder()).await;
    let row = Row { epoch: 1_800_000_000_000_000, items: vec!["pear".to_owned()] };
    database.0.lock().rows.insert("ada".to_owned(), row);
    assert_eq!(cart(&mesh, 3, "ada").add("fig").await.unwrap(), 2);
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_failed_or_hung_load_does_not_block_its_key() {
    let (mesh, database) = start_mesh(Mesh::builder()).await;
    for (outage, why) in [(Outage::Refuses, "the database is away"), (Outage::Hangs, "`load`")] {
        let cart = cart(&mesh, 3, why);
        database.set(Some(outage));
        let failure = cart.items().await.unwrap_err();
        assert!(failure.outcome() == Outcome::NotExecuted && failure.detail().contains(why), "{failure}");
        database.set(None);
        cart.items().retries(0).timeout(millis(500)).await.unwrap();
    }
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_partial_partition_blocks_no_key() {
    let (mesh, _) = start_mesh(Mesh::builder()).await;
    // After the last cut, the instances can reach each other only through the caller.
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        mesh.cut(one, other);
        sleep(secs(10)).await;
        for key in 0..30 {
            cart(&mesh, 3, &format!("{one}-{other}-{key}")).add("pear").timeout(secs(2)).await.unwrap();
        }
    }
    mesh.mend().await;
    mesh.shutdown().await;
}

/// Adds items through node number `node` for the duration `time`. Returns the key and the item of each
/// acknowledged write.
async fn add_items(mesh: &Mesh, node: usize, time: Duration) -> Vec<(String, String)> {
    let (end, mut added) = (Instant::now() + time, Vec::new());
    for number in (0..u32::MAX).take_while(|_| Instant::now() < end) {
        sleep(millis(150)).await;
        if mesh.running(node).is_none() || mesh.is_paused(node) {
            continue;
        }
        let (key, item) = ((number * 7 % 40).to_string(), format!("{node}/{number}"));
        if cart(mesh, node, &key).add(&item).timeout(secs(1)).await.is_ok() {
            added.push((key, item));
        }
    }
    added
}

#[test]
fn random_faults_lose_no_acknowledged_write_and_leave_no_stale_cart() {
    each_seed(seeds(size::cases(0..6), std::env::var("QMESH_SEED").ok()), async |seed| {
        let (mesh, database) = start_mesh(Mesh::builder().seed(seed)).await;
        let (mut plan, mut rng) = (FaultPlan::draw(seed, 4, 10, secs(20)), StdRng::seed_from_u64(seed));
        let pause: [fn(usize) -> Fault; 2] = [Fault::Pause, Fault::Resume];
        let kinds = [pause, [Fault::Isolate, Fault::Rejoin]];
        for [start_fault, end_fault] in kinds.repeat(2) {
            let (node, at) = (rng.random_range(0..3), millis(rng.random_range(0..18_000)));
            plan.steps.extend([
                (at, start_fault(node)),
                (at + millis(rng.random_range(500..6000)), end_fault(node)),
            ]);
        }
        let filling = join_all((0..4).map(|node| add_items(&mesh, node, secs(20))));
        let (added, ()) = tokio::join!(filling, mesh.play(&plan));
        mesh.mend().await;
        assert!(added.concat().len() > 20);
        for (key, item) in added.concat() {
            assert_eq!(database.items(&key).iter().filter(|stored| **stored == item).count(), 1, "{item}");
        }
        // Writes whose callers timed out may still be in flight.
        sleep(secs(2)).await;
        for key in (0..40).map(|key| key.to_string()) {
            assert_eq!(cart(&mesh, 3, &key).items().await.unwrap(), database.items(&key), "cart {key}");
        }
        mesh.shutdown().await;
    });
}

size::also_in_full!(random_faults_lose_no_acknowledged_write_and_leave_no_stale_cart);
