//! Seeded swarms of faults, including gray ones: replicas converge, and no confirmed write is lost.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    env,
    num::NonZeroU64,
    time::Duration,
};

use futures_util::future::{join, join_all};
use qmesh::testing::{Fault, FaultPlan, MemoryStore, Mesh, each_seed, seeds};
use qmesh_replicas::{Document, Event, Map, ReplicaService};
use qmesh_test_support::size;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::time::{sleep, timeout};

use crate::{
    documents::{insert, text},
    scene::{at, mesh, secs, within},
};

const OWNERS: usize = 3;
const WRITERS: usize = 2;

async fn inject_faults(mesh: &Mesh, store: &MemoryStore, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    mesh.play(&FaultPlan::draw(seed, OWNERS, 10, secs(20))).await;
    mesh.mend().await;
    for round in 0..6 {
        let (owner, writer) = (rng.random_range(0..OWNERS), OWNERS + rng.random_range(0..WRITERS));
        store.set_latency(Duration::from_millis(rng.random_range(1..200)));
        let faults = [
            Fault::Pause(owner),
            Fault::CutOneWay(owner, writer),
            Fault::CutOneWay(writer, owner),
            Fault::Bandwidth(owner, writer, NonZeroU64::new(4000)),
            Fault::Isolate(owner),
            Fault::Isolate(writer),
        ];
        mesh.inject(faults[round]).await;
        sleep(Duration::from_millis(rng.random_range(0..9000))).await;
        store.set_available(rng.random_bool(0.5));
        sleep(secs(1)).await;
        store.set_available(true);
        mesh.mend().await;
    }
}

/// What one writer has done. It owns its keys, and writes increasing values.
#[derive(Default)]
struct History {
    /// The last confirmed value of each key.
    confirmed: BTreeMap<String, i64>,
    additions: i64,
    doubtful_additions: i64,
}

async fn write(map: &Map<i64>, document: &Document, writer: usize, is_over: &Cell<bool>) -> (History, i64) {
    let (mut history, mut number) = (History::default(), 0);
    while !is_over.get() {
        number += 1;
        let key = format!("{writer}/{}", number % 20);
        insert(document, 0, &format!("<{writer}:{number}>"));
        if map.set(&key, &number).await.is_ok() {
            assert_eq!(map.get(&key), Ok(Some(number)), "a writer sees its write");
            history.confirmed.insert(key, number);
        }
        match map.add("sum", 1).await {
            Ok(_) => history.additions += 1,
            Err(error) => {
                history.doubtful_additions += i64::from(matches!(error, qmesh_replicas::Error::Unknown(_)))
            }
        }
        sleep(Duration::from_millis(200)).await;
    }
    (history, number)
}

/// Rebuilds the map from a watch, which must skip no revision without a new snapshot.
async fn follow(map: &Map<i64>, copy: &RefCell<BTreeMap<String, i64>>) {
    let (mut watch, mut last) = (map.watch(), 0);
    while let Some(event) = watch.next().await {
        match event {
            Event::Snapshot { revision, entries, .. } => {
                assert!(std::mem::replace(&mut last, revision) <= revision);
                copy.replace(entries.iter().map(|it| (it.key().to_owned(), it.value().unwrap())).collect());
            }
            Event::Put(entry) => {
                assert_eq!(std::mem::replace(&mut last, entry.revision()) + 1, entry.revision());
                copy.borrow_mut().insert(entry.key().to_owned(), entry.value().unwrap());
            }
            _ => {}
        }
    }
}

fn content(map: &Map<i64>) -> BTreeMap<String, i64> {
    map.entries().iter().map(|entry| (entry.key().to_owned(), entry.value().unwrap())).collect()
}

async fn run(seed: u64) {
    let store = MemoryStore::new();
    let mesh = mesh(seed, OWNERS, WRITERS, ReplicaService::new(store.clone())).await;
    let (mut clients, is_over, copy) = (Vec::new(), Cell::new(false), RefCell::default());
    for number in OWNERS..OWNERS + WRITERS {
        clients.push((
            at(&mesh, number).map("m").await.unwrap(),
            at(&mesh, number).document("d").await.unwrap(),
        ));
    }
    let checks = async {
        let writing =
            join_all(clients.iter().enumerate().map(|(index, it)| write(&it.0, &it.1, index, &is_over)));
        let (histories, ()) = join(writing, async {
            inject_faults(&mesh, &store, seed).await;
            is_over.set(true);
        })
        .await;
        for (_, document) in &clients {
            timeout(secs(60), document.saved()).await.unwrap().unwrap();
        }
        sleep(secs(30)).await;
        // A new reader gets what the store has.
        (0..OWNERS).for_each(|number| mesh.crash(number));
        mesh.mend().await;
        let (stored, document) =
            (content(&at(&mesh, 0).map("m").await.unwrap()), at(&mesh, 0).document("d").await.unwrap());
        let agree = |(map, other): &(Map<i64>, Document)| {
            !map.is_stale() && content(map) == stored && text(other) == text(&document)
        };
        within(30, "the replicas converge", || clients.iter().all(agree) && *copy.borrow() == stored).await;
        for (writer, (history, count)) in histories.iter().enumerate() {
            assert!(history.additions > 50, "only {} additions", history.additions);
            assert!(history.confirmed.iter().all(|(key, value)| stored[key] >= *value), "a write is lost");
            assert_eq!(
                text(&document).matches(&format!("<{writer}:")).count(),
                usize::try_from(*count).unwrap()
            );
        }
        let sum = |of: fn(&History) -> i64| histories.iter().map(|(history, _)| of(history)).sum::<i64>();
        assert!((0..=sum(|it| it.doubtful_additions)).contains(&(stored["sum"] - sum(|it| it.additions))));
    };
    tokio::select! {
        biased;
        () = follow(&clients[0].0, &copy) => panic!("the watch has ended"),
        () = Box::pin(checks) => {}
    }
}

#[test]
fn replicas_converge_and_lose_no_confirmed_write() {
    let count = env::var("QMESH_SEEDS").map_or_else(|_unset| size::of(1, 3), |count| count.parse().unwrap());
    each_seed(seeds(0..count, env::var("QMESH_SEED").ok()), |seed| Box::pin(run(seed)));
}

size::also_in_full!(replicas_converge_and_lose_no_confirmed_write);
