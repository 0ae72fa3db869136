//! What an instance can do with the keys that it owns.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use parking_lot::Mutex;
use qmesh::{
    prelude::*,
    testing::{Link, MemoryStore, Mesh},
};
use qmesh_durable_tests::services::{Count, CounterServer};
use tokio::time::sleep;

const SETTLING: Duration = Duration::from_secs(20);

type Started = Arc<Mutex<Vec<String>>>;

async fn note_start(_: &mut Count, cx: &Context) {
    cx.dependency::<Started>().lock().push(cx.key().to_owned());
}

#[tokio::test(start_paused = true)]
async fn the_owner_wakes_an_entity_once_and_after_an_outage() {
    let store = MemoryStore::new();
    let started = Started::default();
    let catalogs = Arc::new(Mutex::new(Vec::new()));
    let mesh = Mesh::builder().nodes(2).furnish({
        let store = store.clone();
        let started = Arc::clone(&started);
        let catalogs = Arc::clone(&catalogs);
        move |_, node| {
            let mut server = CounterServer::per_key(|_| Count::default())
                .durable(store.clone())
                .dependency(Arc::clone(&started))
                .started(note_start);
            catalogs.lock().push(server.catalog());
            node.serve(server)
        }
    });
    let _mesh = mesh.build().await;
    sleep(SETTLING).await;
    let owners = |key: &str| catalogs.lock().iter().filter(|catalog| catalog.wake(key)).count();
    assert_eq!(owners(""), 0);
    for _ in 0..2 {
        assert_eq!(owners("ada"), 1);
        sleep(SETTLING).await;
        assert_eq!(*started.lock(), ["ada"]);
    }

    store.set_available(false);
    assert_eq!(owners("bob"), 1);
    sleep(3 * SETTLING).await;
    store.set_available(true);
    // The entities also become idle meanwhile, and are not woken again.
    sleep(Duration::from_mins(4)).await;
    assert_eq!(*started.lock(), ["ada", "bob"]);
}

#[qmesh::service(name = "test.Seat")]
trait Seat {
    #[idempotent]
    async fn owner(&self, cx: &Context) -> String;
    async fn yield_to(&self, cx: &Context, node: String, delay_ms: u64) -> bool;
}

#[derive(Default, Serialize, Deserialize, Describe)]
struct Vacant;

impl Seat for Vacant {
    async fn owner(&self, cx: &Context) -> String {
        cx.node().to_owned()
    }

    async fn yield_to(&self, cx: &Context, node: String, delay_ms: u64) -> bool {
        sleep(Duration::from_millis(delay_ms)).await;
        cx.yield_keys(move |record| record.name == node)
    }
}

/// The owner of each of the keys 0 to 31, once the mesh has settled.
async fn placement(seats: &SeatClient) -> Vec<String> {
    sleep(SETTLING).await;
    join_all((0..32).map(|key| async move { seats.by_key(&key.to_string()).owner().await.unwrap() })).await
}

#[tokio::test(start_paused = true)]
async fn an_instance_yields_its_keys_only_while_its_successor_takes_keys() {
    let store = MemoryStore::new();
    // Two instances can then decide before they hear of each other.
    let link = Link { delay: Duration::from_millis(10), ..Link::default() };
    let mesh = Mesh::builder().nodes(3).link(link).furnish(move |site, node| match site.number() {
        2 => node,
        _ => node.serve(SeatServer::per_key(|_| Vacant).durable(store.clone())),
    });
    let mesh = mesh.build().await;
    let seats = mesh.client::<SeatClient>(2);
    let shared = placement(&seats).await;
    let at = |node: &str| seats.by_key(&shared.iter().position(|owner| owner == node).unwrap().to_string());
    let first = at("node-0");
    let second = at("node-1");

    for no_successor in ["node-0", "node-2"] {
        assert_eq!(first.yield_to(no_successor, 0).await, Ok(false));
    }
    let both = tokio::join!(
        first.yield_to("node-1", 100).into_future(),
        second.yield_to("node-0", 100).into_future()
    );
    assert_eq!(both, (Ok(true), Ok(true)));
    assert_eq!(placement(&seats).await, shared, "two that yield at once both take their keys again");

    assert_eq!(first.yield_to("node-1", 0).await, Ok(true));
    assert_eq!(placement(&seats).await, ["node-1"; 32]);
    assert_eq!(mesh.node(2).diagnose().await.findings, []);
    assert_eq!(second.yield_to("node-0", 0).await, Ok(false), "that instance takes no keys");

    mesh.crash(1);
    assert_eq!(placement(&seats).await, ["node-0"; 32]);
}
