//! Entities without fencing, when an instance takes over the keys of an instance that was declared dead.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::future::join_all;
use parking_lot::Mutex;
use qmesh::{
    Context, Outcome, ServiceClient,
    testing::{Fault, Link, Mesh},
};
use qmesh_tests::{EXPECTED_PANIC, expect_panics, millis, secs, spawn};
use tokio::time::sleep;

#[qmesh::service(name = "tests.Counter")]
trait Counter {
    async fn add(&mut self, cx: &Context) -> u64;
    async fn get(&self) -> u64;
    /// Returns the node and the epoch of this activation.
    async fn life(&self, cx: &Context) -> (String, u64);
    /// Blocks the entity for twenty seconds.
    async fn hold(&mut self);
    /// Panics.
    #[idempotent]
    async fn fall(&self);
}

#[derive(Clone, Default)]
struct Count {
    value: u64,
    /// The saved value of each key, shared by all nodes.
    store: Arc<Mutex<BTreeMap<String, u64>>>,
}

impl Counter for Count {
    async fn add(&mut self, cx: &Context) -> u64 {
        self.value += 1;
        self.save(cx).await;
        self.value
    }

    async fn get(&self) -> u64 {
        self.value
    }

    async fn life(&self, cx: &Context) -> (String, u64) {
        (cx.node().to_owned(), cx.epoch())
    }

    async fn hold(&mut self) {
        sleep(secs(20)).await;
    }

    async fn fall(&self) {
        panic!("{EXPECTED_PANIC}");
    }
}

#[expect(clippy::unused_async, reason = "a job is asynchronous")]
impl Count {
    async fn load(&mut self, cx: &Context) -> anyhow::Result<()> {
        if cx.key() == "broken" {
            return Err(anyhow::anyhow!("no such table").context("db error"));
        }
        self.value = self.store.lock().get(cx.key()).copied().unwrap_or_default();
        Ok(())
    }

    async fn save(&mut self, cx: &Context) {
        self.store.lock().insert(cx.key().to_owned(), self.value);
    }
}

async fn start_mesh() -> Mesh {
    let count = Count::default();
    // `furnish` configures each node whenever that node starts or restarts.
    let mesh = Mesh::builder().link(Link { delay: millis(5), ..Link::default() }).furnish(move |_, node| {
        let count = count.clone();
        node.serve(CounterServer::per_key(move |_| count.clone()).started(Count::load).stopping(Count::save))
    });
    let mesh = mesh.build().await;
    sleep(secs(2)).await;
    mesh
}

fn counter(mesh: &Mesh, node: usize, key: &str) -> CounterClient {
    mesh.client::<CounterClient>(node).by_key(key)
}

/// Keys whose entities live on node 0.
async fn keys_on_node_0(mesh: &Mesh) -> Vec<String> {
    let mut keys = Vec::new();
    for key in (0..20).map(|key| key.to_string()) {
        if counter(mesh, 1, &key).life().await.unwrap().0 == "node-0" {
            keys.push(key);
        }
    }
    keys
}

#[tokio::test(start_paused = true)]
async fn only_entities_that_were_activated_elsewhere_are_reloaded() {
    for fault in [Fault::Isolate(0), Fault::Isolate(1), Fault::Pause(0)] {
        let mesh = start_mesh().await;
        let keys = keys_on_node_0(&mesh).await;
        let untouched = counter(&mesh, 0, &keys[1]);
        let life = untouched.life().await.unwrap();
        mesh.inject(fault).await;
        sleep(secs(8)).await;
        assert_eq!(counter(&mesh, 1, &keys[0]).add().await.unwrap(), 1);
        // `mend` repairs all faults, and waits for the membership to converge.
        mesh.mend().await;
        assert_eq!(counter(&mesh, 0, &keys[0]).get().await.unwrap(), 1, "{fault:?}");
        mesh.crash(2);
        sleep(secs(5)).await;
        mesh.mend().await;
        assert_eq!(untouched.life().await.unwrap(), life, "{fault:?}");
        mesh.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_resumed_activation_does_not_supersede_a_later_one() {
    let mesh = start_mesh().await;
    let key = keys_on_node_0(&mesh).await.swap_remove(0);
    mesh.stop(0).await;
    let (paused, caller) = match &*counter(&mesh, 1, &key).life().await.unwrap().0 {
        "node-1" => (1, 2),
        _ => (2, 1),
    };
    mesh.pause(paused);
    sleep(secs(8)).await;
    mesh.restart(0).await;
    sleep(secs(5)).await;
    let life = counter(&mesh, caller, &key).life().await.unwrap();
    assert_eq!(life.0, "node-0");
    mesh.resume(paused);
    sleep(secs(10)).await;
    assert_eq!(counter(&mesh, caller, &key).life().await.unwrap(), life);
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_call_that_waited_in_the_socket_does_not_run_on_the_old_state() {
    let mesh = start_mesh().await;
    let counter = counter(&mesh, 1, &keys_on_node_0(&mesh).await[0]);
    mesh.pause(0);
    assert_eq!(counter.add().await.unwrap_err().outcome(), Outcome::Unknown);
    for value in 1..=5 {
        assert_eq!(counter.add().await.unwrap(), value);
    }
    mesh.resume(0);
    sleep(secs(10)).await;
    let value = counter.get().await.unwrap();
    assert!(value == 5 || value == 6, "{value}");
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn simultaneous_activations_on_three_nodes_have_three_epochs() {
    let mesh = start_mesh().await;
    mesh.inject(Fault::Isolate(0)).await;
    mesh.cut(1, 2);
    sleep(secs(5)).await;
    // The epoch that an earlier qmesh release would store at this moment: the simulated Unix time in
    // microseconds.
    let stored = (1_700_000_000_000 + u64::try_from(mesh.elapsed().as_millis()).unwrap()) * 1000;
    let activations = join_all((0..3).map(|node| counter(&mesh, node, "ada").life())).await;
    let mut epochs: Vec<_> = activations.into_iter().map(|life| life.unwrap().1).collect();
    epochs.sort_unstable();
    assert!(stored <= epochs[0] && epochs[0] < epochs[1] && epochs[1] < epochs[2], "{epochs:?}");
    assert!(epochs[2] < stored + 10_000, "the epochs stay close to the epochs of earlier releases");
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_call_whose_key_is_not_released_is_not_executed_and_names_the_holder() {
    let mesh = start_mesh().await;
    let counter = counter(&mesh, 1, &keys_on_node_0(&mesh).await[0]);
    mesh.stop(0).await;
    let (holder, _) = counter.life().await.unwrap();
    let holding = spawn(counter.hold().timeout(secs(30)));
    mesh.restart(0).await;
    sleep(secs(2)).await;
    for time in [secs(1), secs(10)] {
        let failure = counter.add().timeout(time).await.unwrap_err();
        assert_eq!(failure.outcome(), Outcome::NotExecuted, "{failure}");
        assert!(failure.detail().contains(&format!("{holder} did not release")), "{failure}");
    }
    holding.await.unwrap().unwrap();
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_failed_load_shows_the_causes_of_its_error() {
    let mesh = start_mesh().await;
    let failure = counter(&mesh, 0, "broken").get().await.unwrap_err();
    assert!(failure.detail().contains("db error: no such table"), "{failure}");
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_poison_call_does_not_block_its_key() {
    expect_panics();
    let mesh = start_mesh().await;
    let ada = counter(&mesh, 0, "ada");
    for value in 1..50 {
        ada.fall().await.unwrap_err();
        assert_eq!(ada.add().retries(0).timeout(millis(100)).await.unwrap(), value);
    }
    mesh.shutdown().await;
}
