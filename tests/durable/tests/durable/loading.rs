//! What an activation finds: a state that it can read, the newest one, and its dependencies.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

use qmesh::{
    Reason,
    prelude::*,
    testing::{Fault, MemoryStore, Mesh},
};
use tokio::time::sleep;

#[qmesh::service(name = "test.Cell")]
trait Cell {
    async fn set(&mut self, values: Vec<u32>);
    /// Returns the entity's node, and its values.
    async fn get(&self, cx: &Context) -> (String, Vec<u32>);
}

/// Without values, it cannot be decoded.
#[derive(Default, Serialize, Deserialize, Describe)]
struct Content {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    values: Vec<u32>,
}

impl Cell for Content {
    async fn set(&mut self, values: Vec<u32>) {
        self.values = values;
    }

    async fn get(&self, cx: &Context) -> (String, Vec<u32>) {
        (cx.node().to_owned(), self.values.clone())
    }
}

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn a_state_that_cannot_be_read_back_is_not_confirmed() {
    let server = CellServer::per_key(|_| Content::default()).durable(MemoryStore::new());
    let cell = CellClient::local(server).await.unwrap().by_key("a");
    cell.set(vec![1]).await.unwrap();
    let failure = cell.set(vec![]).await.unwrap_err();
    assert!(failure.reason() == Reason::BadReply && failure.detail().contains("`values`"), "{failure}");
    assert_eq!(cell.get().await.unwrap().1, [1]);
}

#[tokio::test(start_paused = true)]
async fn an_entity_that_loads_in_its_factory_reloads_only_if_it_was_active_elsewhere() {
    for is_pause in [false, true] {
        let database = Arc::new(AtomicU32::new(0));
        let shared = Arc::clone(&database);
        let mesh = Mesh::builder().nodes(3).furnish(move |site, node| {
            let database = Arc::clone(&shared);
            let server = CellServer::per_key(move |_| Content { values: vec![database.load(SeqCst)] });
            if site.number() < 2 { node.serve(server) } else { node }
        });
        let mesh = mesh.build().await;
        sleep(MINUTE).await;
        let get = async |key: u32| mesh.client::<CellClient>(2).by_key(&key.to_string()).get().await.unwrap();
        let mut keys = Vec::new();
        for key in 0..32 {
            keys.extend((get(key).await.0 == "node-0").then_some(key));
        }
        if is_pause {
            mesh.pause(0)
        } else {
            mesh.inject(Fault::Isolate(0)).await
        }
        sleep(MINUTE / 2).await;
        database.store(1, SeqCst);
        assert_eq!(get(keys[0]).await.1, [1]);
        mesh.mend().await;
        sleep(MINUTE / 2).await;
        assert_eq!(get(keys[0]).await, ("node-0".to_owned(), vec![1]));
        assert_eq!(get(keys[1]).await.1, [0], "state that is only in memory stays");
    }
}

#[tokio::test(start_paused = true)]
async fn a_dependency_reaches_every_activation() {
    let load = async |content: &mut Content, cx: &Context| {
        content.values.push(cx.dependency::<AtomicU32>().fetch_add(1, SeqCst));
    };
    let server = CellServer::per_key(|_| Content::default()).durable(MemoryStore::new()).started(load);
    let cell = CellClient::local(server.dependency(AtomicU32::new(7))).await.unwrap().by_key("a");
    assert_eq!(cell.get().await.unwrap().1, [7]);
    sleep(3 * MINUTE).await;
    assert_eq!(cell.get().await.unwrap().1, [7, 8]);
}
