//! What an instance can do with the keys that it owns.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use qmesh::{
    prelude::*,
    testing::{MemoryStore, Mesh},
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
