//! Entities under rolling restarts and killed nodes. Without a partition, no entity has two activations, no
//! retryable call fails, and no saved state is lost.

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::Mutex;
use qmesh::{
    CallError, Failure, ServiceClient,
    testing::{Mesh, each_seed, seeds},
};
use qmesh_test_support::size;
use qmesh_tests::{
    Background,
    accounts::{self, AccountClient, Store},
    millis, secs, watch,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::sleep;

const KEYS: u64 = 40;

/// How a node is stopped.
#[derive(Clone, Copy, Debug)]
enum Stop {
    Graceful,
    Killed,
}

/// Pays into accounts while the nodes stop and restart in turn. Returns the acknowledged receipts for each
/// key.
async fn run_with_faults(
    seed: u64,
    store: &Store,
    stops: &[Stop],
    saves_each_payment: bool,
) -> Vec<BTreeSet<u64>> {
    let served = store.clone();
    // `furnish` configures each node whenever that node starts or restarts.
    let mesh = Mesh::builder().nodes(4).seed(seed).furnish(move |site, node| match site.number() {
        0 => node,
        _ => node.serve(accounts::server(&served).idle_timeout(secs(2))),
    });
    let mesh = mesh.build().await;
    watch::endpoints(&mesh.node(0), "tests.Account", 3).await;
    let mut random = StdRng::seed_from_u64(seed);
    let acknowledged = Arc::new(Mutex::new(vec![BTreeSet::new(); usize::try_from(KEYS).unwrap()]));
    let receipts = Arc::new(std::sync::atomic::AtomicU64::new(0));
    let client = mesh.client::<AccountClient>(0);
    let call = {
        let (acknowledged, client) = (Arc::clone(&acknowledged), client.clone());
        move || {
            let (acknowledged, client) = (Arc::clone(&acknowledged), client.clone());
            let receipt = receipts.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            async move {
                let key = receipt % KEYS;
                let account = client.by_key(&format!("key-{key}"));
                let node = match saves_each_payment {
                    // `pay_safely` saves the payment immediately.
                    true => account.pay_safely(receipt).await.map_err(failure)?,
                    false => account.pay(receipt).await?,
                };
                acknowledged.lock()[usize::try_from(key).unwrap()].insert(receipt);
                Ok(node)
            }
        }
    };
    let load = Background::start(6, millis(7), call);
    for stop in stops {
        sleep(millis(random.random_range(500..4000))).await;
        let number = random.random_range(1..4);
        match stop {
            Stop::Graceful => mesh.stop(number).await,
            Stop::Killed => mesh.crash(number),
        }
        sleep(millis(random.random_range(0..3000))).await;
        mesh.restart(number).await;
        watch::endpoints(&mesh.node(0), "tests.Account", 3).await;
    }
    sleep(secs(1)).await;
    load.stop().await.assert_no_failure();
    assert_eq!(store.overlaps(), Vec::<String>::new(), "entities with overlapping activations");
    drop(client);
    mesh.shutdown().await;
    assert_eq!(store.active(), 0);
    Arc::into_inner(acknowledged).unwrap().into_inner()
}

/// Extracts the failure of a call. Panics on a service error.
fn failure(error: CallError<String>) -> Failure {
    match error {
        CallError::Failed(failure) => failure,
        CallError::Service(why) => panic!("the store rejected the current activation: {why}"),
    }
}

fn assert_all_saved(store: &Store, acknowledged: &[BTreeSet<u64>]) {
    assert!(acknowledged.iter().all(|receipts| receipts.len() > 10), "too few calls");
    for (key, receipts) in acknowledged.iter().enumerate() {
        let saved = store.receipts(&format!("key-{key}"));
        let lost: Vec<_> = receipts.difference(&saved).collect();
        assert!(lost.is_empty(), "key-{key} has lost {lost:?}");
    }
}

#[test]
fn rolling_restarts_lose_no_state_and_fail_no_call() {
    each_seed(seeds(size::cases(0..2), std::env::var("QMESH_SEED").ok()), async |seed| {
        let store = Store::default();
        let acknowledged = Box::pin(run_with_faults(seed, &store, &[Stop::Graceful; 6], false)).await;
        assert_all_saved(&store, &acknowledged);
    });
}

#[test]
fn killed_nodes_lose_nothing_that_was_saved_and_fail_no_call() {
    each_seed(seeds(size::cases(100..102), std::env::var("QMESH_SEED").ok()), async |seed| {
        let store = Store::default();
        let stops = [Stop::Killed, Stop::Graceful, Stop::Killed, Stop::Killed];
        let acknowledged = Box::pin(run_with_faults(seed, &store, &stops, true)).await;
        assert_all_saved(&store, &acknowledged);
    });
}

size::also_in_full!(
    killed_nodes_lose_nothing_that_was_saved_and_fail_no_call,
    rolling_restarts_lose_no_state_and_fail_no_call
);
