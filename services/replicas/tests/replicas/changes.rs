//! The list of changed names, with several owners.

use std::collections::BTreeMap;

use qmesh::testing::{MemoryStore, simulate};
use qmesh_replicas::{DataKind, Error, ReplicaService, front::ChangesClient};
use qmesh_test_support::size;
use tokio::time::{Instant, sleep};

use crate::scene::{at, mesh, secs};

/// Reads up to the end, and returns the revisions of the names that it has seen.
async fn drain(changes: &ChangesClient, cursor: &mut Option<String>) -> BTreeMap<String, u64> {
    let mut seen = BTreeMap::new();
    loop {
        let page = changes.list(DataKind::Map, cursor.clone(), Some("m".to_owned()), None).await.unwrap();
        seen.extend(page.changes.into_iter().map(|it| (it.name, it.revision)));
        *cursor = Some(page.cursor);
        if !page.has_more {
            return seen;
        }
    }
}

#[test]
fn an_indexer_misses_no_change_of_any_instance_even_if_that_crashes() {
    simulate(async {
        let mesh = mesh(1, 2, 1, ReplicaService::new(MemoryStore::new())).await;
        let (changes, mut cursor) = (mesh.node(2).client::<ChangesClient>(), None);
        let write = async |count| {
            let mut revisions = BTreeMap::new();
            for name in (0..count).map(|number| format!("m{number}")) {
                let revision = at(&mesh, 2).map(&name).await.unwrap().set("k", &1).await.unwrap();
                revisions.insert(name, revision);
            }
            revisions
        };
        at(&mesh, 2).map("other").await.unwrap().set("k", &1).await.unwrap();
        // More than a page, first from the scan and then from hints.
        for count in [size::of(30, 600), size::of(25, 550), 3, 0] {
            assert_eq!(write(count).await, drain(&changes, &mut cursor).await);
        }
        for instance in [0, 1] {
            let written = write(20).await;
            mesh.crash(instance);
            mesh.restart(instance).await;
            sleep(secs(10)).await;
            let seen = drain(&changes, &mut cursor).await;
            assert!(written.iter().all(|(name, revision)| seen.get(name) == Some(revision)), "{seen:?}");
        }
        let (since, waiting) = (Instant::now(), changes.list(DataKind::Map, cursor, None, Some(4000)));
        let (page, _) = tokio::join!(waiting, async { (sleep(secs(1)).await, write(1).await) });
        assert!(page.unwrap().changes.len() == 1 && since.elapsed() < secs(2));
        for (kind, cursor) in [(DataKind::Presence, None), (DataKind::Map, Some("1".to_owned()))] {
            let listed = changes.list(kind, cursor, None, None).await.map_err(Error::from);
            assert!(matches!(listed, Err(Error::Invalid(_))));
        }
    });
}

size::also_in_full!(an_indexer_misses_no_change_of_any_instance_even_if_that_crashes);
