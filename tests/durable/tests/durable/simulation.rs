//! Seeded swarms of faults in virtual time: crashes, pauses, partitions, clock jumps and outages of the store.

use std::{
    env,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use qmesh::testing::{Fault, FaultPlan, MemoryStore, Mesh, each_seed, seeds};
use qmesh_durable_tests::{
    account,
    broken::{Broken, Defect},
    services::{ListServer, Values},
    teller,
};
use qmesh_test_support::size;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::time::sleep;

use crate::{histories::Callers, transfers};

/// The nodes that serve and suffer faults. One more node only calls.
const SERVERS: usize = 4;

fn seed_range() -> std::ops::Range<u64> {
    0..env::var("QMESH_SEEDS").map_or_else(|_unset| size::of(1, 4), |count| count.parse().unwrap())
}

async fn start(seed: u64, defect: Option<Defect>) -> (Arc<Mesh>, MemoryStore) {
    let (store, mesh) = (MemoryStore::new(), Mesh::builder().nodes(SERVERS + 1).seed(seed));
    let shared = store.clone();
    let mesh = mesh.furnish(move |site, node| {
        if site.number() == SERVERS {
            return node;
        }
        let lists = ListServer::per_key(|_| Values::default()).durable(Broken(shared.clone(), defect));
        node.serve(lists).serve(account::server(shared.clone())).serve(teller::server(shared.clone()))
    });
    (Arc::new(mesh.build().await), store)
}

async fn inject_faults(mesh: &Mesh, store: &MemoryStore, seed: u64) {
    let (plan, mut rng) =
        (FaultPlan::draw(seed, SERVERS, 16, Duration::from_secs(30)), StdRng::seed_from_u64(seed));
    let outages = async {
        for _ in 0..6 {
            store.set_latency(Duration::from_millis(rng.random_range(1..30)));
            sleep(Duration::from_millis(rng.random_range(0..8000))).await;
            store.set_available(false);
            sleep(Duration::from_millis(rng.random_range(0..1500))).await;
            store.set_available(true);
        }
    };
    tokio::join!(mesh.play(&plan), outages);
    mesh.mend().await;
    // This lasts long enough for both sides to take all keys.
    mesh.inject(Fault::Isolate(0)).await;
    sleep(Duration::from_secs(8)).await;
    mesh.mend().await;
}

async fn history(seed: u64, defect: Option<Defect>) -> Result<usize, String> {
    let ((mesh, store), mut callers) = (start(seed, defect).await, Callers::default());
    // Callers on the servers reach both sides of a partition.
    for number in 0..=SERVERS {
        let mesh = Arc::clone(&mesh);
        callers.add(seed * 100 + number as u64, move || {
            mesh.running(number).filter(|_| !mesh.is_paused(number))
        });
    }
    inject_faults(&mesh, &store, seed).await;
    let result = callers.check(&mesh.node(SERVERS)).await;
    sleep(Duration::from_secs(1)).await;
    Arc::into_inner(mesh).unwrap().shutdown().await;
    result
}

#[test]
fn histories_are_linearizable() {
    each_seed(seeds(seed_range(), env::var("QMESH_SEED").ok()), |seed| async move {
        let responses = history(seed, None).await.unwrap();
        assert!(responses > 100, "only {responses} responses");
    });
}

#[test]
fn the_checker_rejects_histories_without_the_gate_or_the_fence() {
    for defect in size::cases([Defect::NoGate, Defect::NoFence]) {
        let rejected = Arc::new(AtomicUsize::new(0));
        each_seed(seeds(0..1, None), |seed| {
            let rejected = Arc::clone(&rejected);
            async move {
                rejected.fetch_add(history(seed, Some(defect)).await.is_err().into(), Relaxed);
            }
        });
        assert!(rejected.load(Relaxed) > 0, "{defect:?}");
    }
}

#[test]
fn each_transfer_takes_effect_once() {
    each_seed(seeds(seed_range(), env::var("QMESH_SEED").ok()), |seed| async move {
        let (mesh, store) = start(seed, None).await;
        let making = transfers::make(vec![mesh.node(SERVERS)], seed, 500, Duration::from_secs(3));
        let (expected, ()) = tokio::join!(making, inject_faults(&mesh, &store, seed));
        // Some reminders were set by a clock that had jumped ahead.
        for number in 0..SERVERS {
            mesh.inject(Fault::ClockJump(number, 4 * 3_600_000)).await;
        }
        transfers::check(&mesh.node(SERVERS), &expected).await;
        Arc::into_inner(mesh).unwrap().shutdown().await;
    });
}

size::also_in_full!(
    the_checker_rejects_histories_without_the_gate_or_the_fence,
    histories_are_linearizable,
    each_transfer_takes_effect_once
);
