//! The operations of maps, their watches, rights and limits.

use std::time::Duration;

use futures_util::future::try_join_all;
use qmesh::testing::{Fault, MemoryStore, simulate};
use qmesh_replicas::{Error, Event, ReplicaService, Right, Watch, front::MapsClient};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::scene::{at, mesh, secs, small_mesh, within};

async fn next(watch: &mut Watch<i64>) -> String {
    match watch.next().await.unwrap() {
        Event::Snapshot { revision, entries, .. } => format!("{revision}: {} entries", entries.len()),
        Event::Put(entry) => format!("{}: {} = {}", entry.revision(), entry.key(), entry.value().unwrap()),
        Event::Delete { key, revision } => format!("{revision}: no {key}"),
        other => format!("{other:?}"),
    }
}

#[test]
fn writes_are_visible_to_their_writer_and_reach_watchers_in_order() {
    simulate(async {
        let mesh = small_mesh().await;
        let (here, there) =
            (at(&mesh, 1).map::<i64>("m").await.unwrap(), at(&mesh, 2).map::<i64>("m").await.unwrap());
        assert_eq!(there.set("a", &1).await, Ok(1));
        let mut watch = there.watch();
        assert_eq!(here.set("a", &2).if_revision(0).await, Err(Error::Conflict { revision: 1 }));
        assert_eq!(here.set("a", &2).if_revision(1).await, Ok(2));
        assert_eq!((here.get("a"), here.entry("a").unwrap().revision()), (Ok(Some(2)), 2));
        assert_eq!(here.add("a", 5).idempotency_key("once").await, Ok(7));
        assert_eq!(here.add("a", 5).idempotency_key("once").await, Ok(7));
        assert!(matches!(here.add("a", i64::MAX).await, Err(Error::Limit(_))));
        assert_eq!(
            (here.delete("a").await, here.delete("a").await, here.get("a")),
            (Ok(true), Ok(false), Ok(None))
        );
        for expected in ["1: 1 entries", "2: a = 2", "3: a = 7", "4: no a"] {
            assert_eq!(next(&mut watch).await, expected);
        }
        try_join_all((0..100).map(|number| [&here, &there][number % 2].add("n", 1).into_future()))
            .await
            .unwrap();
        assert_eq!(here.add("n", 0).await, Ok(100));
        at(&mesh, 1).map("m").await.unwrap().set("text", &"a".to_owned()).await.unwrap();
        assert!(matches!(here.get("text"), Err(Error::Invalid(_))));
        assert!(matches!(here.add("text", 1).await, Err(Error::Invalid(_))));
    });
}

#[test]
fn entries_expire_even_across_a_crash() {
    simulate(async {
        let mesh = small_mesh().await;
        let map = at(&mesh, 1).map::<i64>("m").await.unwrap();
        for (key, seconds) in [("early", 2), ("late", 60), ("renewed", 1)] {
            map.set(key, &1).ttl(secs(seconds)).await.unwrap();
        }
        map.set("renewed", &1).await.unwrap();
        sleep(Duration::from_millis(1900)).await;
        assert_eq!(map.entries().len(), 3);
        within(1, "the first expiry", || map.entry("early").is_none()).await;
        mesh.crash(0);
        mesh.restart(0).await;
        sleep(secs(40)).await;
        assert!(map.entry("late").unwrap().expires().is_some());
        within(25, "the second expiry", || map.entry("late").is_none()).await;
        assert_eq!((map.entries().len(), map.revision()), (1, 6));
    });
}

#[test]
fn a_replica_that_is_cut_off_keeps_reading_and_says_so() {
    simulate(async {
        let mesh = small_mesh().await;
        let (near, far) =
            (at(&mesh, 1).map::<i64>("m").await.unwrap(), at(&mesh, 2).map::<i64>("m").await.unwrap());
        far.set("a", &1).await.unwrap();
        let (mut near_watch, mut watch) = (near.watch(), far.watch());
        mesh.inject(Fault::Isolate(2)).await;
        within(6, "it is stale", || far.is_stale()).await;
        near.set("b", &2).await.unwrap();
        assert_eq!((far.get("a"), far.get("b")), (Ok(Some(1)), Ok(None)));
        assert!(far.set("c", &3).await.unwrap_err().is_transient());
        mesh.mend().await;
        for expected in ["1: 1 entries", "Stale", "2: 2 entries", "Current"] {
            assert_eq!(next(&mut watch).await, expected);
        }

        // A new owner with the same content makes no watch start over.
        mesh.stop(0).await;
        mesh.restart(0).await;
        near.set("c", &3).await.unwrap();
        let mut seen = Vec::new();
        while seen.last().is_none_or(|last: &String| !last.starts_with('3')) {
            seen.push(next(&mut near_watch).await);
        }
        assert_eq!(seen.iter().filter(|it| it.starts_with("2:")).count(), 1, "{seen:?}");
    });
}

#[test]
fn nobody_sees_a_write_that_is_not_stored() {
    simulate(async {
        let store = MemoryStore::new();
        let mesh = mesh(1, 1, 1, ReplicaService::new(store.clone())).await;
        let map = at(&mesh, 1).map::<i64>("m").await.unwrap();
        store.set_available(false);
        assert!(matches!(map.set("a", &1).await, Err(Error::Unknown(_))));
        sleep(secs(15)).await;
        assert_eq!((map.get("a"), map.is_stale()), (Ok(None), true));
        let findings = mesh.node(1).diagnose().await.findings;
        assert!(
            findings.iter().any(|it| it.what.contains("the replica of the map \"m\" is stale")),
            "{findings:?}"
        );
        store.set_available(true);
        assert_eq!(map.set("b", &1).await, Ok(1));
    });
}

#[test]
fn a_slow_reader_slows_nobody_and_starts_over() {
    simulate(async {
        let mesh = small_mesh().await;
        let (map, large) = (at(&mesh, 1).map::<String>("m").await.unwrap(), "x".repeat(200_000));
        let (mut slow, mut quick) = (map.watch(), map.watch());
        quick.next().await;
        for revision in 1..=50 {
            map.set(&(revision % 10).to_string(), &large).await.unwrap();
            assert!(matches!(quick.next().await, Some(Event::Put(entry)) if entry.revision() == revision));
        }
        assert!(matches!(slow.next().await, Some(Event::Snapshot { revision: 0, .. })));
        assert!(
            matches!(slow.next().await, Some(Event::Snapshot { revision: 50, entries, .. }) if entries.len() == 10)
        );
        // This snapshot has several pieces.
        assert_eq!(at(&mesh, 2).map::<String>("m").await.unwrap().entries().len(), 10);
    });
}

#[test]
fn rights_and_limits_give_clear_refusals() {
    simulate(async {
        let service =
            ReplicaService::new(MemoryStore::new()).memory_max(500_000).access(|caller, name| match name {
                "secret" => Right::None,
                "shown" if !caller.ends_with('0') => Right::Read,
                _ => Right::Write,
            });
        let mesh = mesh(1, 1, 1, service).await;
        assert!(matches!(at(&mesh, 1).map::<Value>("secret").await, Err(Error::Denied(_))));
        assert!(matches!(at(&mesh, 1).map::<Value>("").await, Err(Error::Invalid(_))));
        let shown = at(&mesh, 1).map::<Value>("shown").await.unwrap();
        assert!(matches!(shown.set("a", &json!(1)).await, Err(Error::Denied(_))));
        // The node that serves the call may write, but its callers do not inherit that right.
        let forwarded = mesh.client::<MapsClient>(1).set("shown", "a", json!(1), None, None).await;
        assert!(forwarded.unwrap_err().to_string().contains("has no right to write"));

        let (map, large) = (at(&mesh, 1).map::<Value>("m").await.unwrap(), json!("x".repeat(200_000)));
        let deep = (0..33).fold(json!(1), |inner, _| json!([inner]));
        assert!(matches!(map.set("", &json!(1)).await, Err(Error::Invalid(_))));
        assert!(matches!(map.set("a", &deep).await, Err(Error::Limit(_))));
        assert!(matches!(map.set("a", &json!("x".repeat(300_000))).await, Err(Error::Limit(_))));
        assert_eq!((map.set("a", &large).await, map.set("b", &large).await), (Ok(1), Ok(2)));
        assert!(map.set("c", &large).await.unwrap_err().to_string().contains("memory_max"));
        map.delete("a").await.unwrap();
        assert_eq!(map.set("c", &large).await, Ok(4));
    });
}

#[test]
fn entries_expire_in_a_replica_that_is_cut_off() {
    simulate(async {
        let mesh = small_mesh().await;
        let map = at(&mesh, 2).map::<i64>("m").await.unwrap();
        map.set("lock", &1).ttl(secs(20)).await.unwrap();
        mesh.inject(Fault::Isolate(2)).await;
        within(6, "it is stale", || map.is_stale()).await;
        assert_eq!(map.get("lock"), Ok(Some(1)));
        within(20, "it has expired", || map.get("lock") == Ok(None) && map.entries().is_empty()).await;
    });
}

#[test]
fn entries_expire_at_their_date_across_steps_of_the_clock() {
    simulate(async {
        let mesh = small_mesh().await;
        let map = at(&mesh, 1).map::<i64>("m").await.unwrap();
        map.set("short", &1).ttl(secs(3600)).await.unwrap();
        map.set("long", &1).ttl(secs(9 * 3600)).await.unwrap();
        for (hours, entries) in [(-24, 2), (24, 2), (8, 1), (1, 0)] {
            for node in 0..mesh.len() {
                mesh.inject(Fault::ClockJump(node, hours * 3_600_000)).await;
            }
            sleep(secs(3)).await;
            assert_eq!(map.entries().len(), entries, "{hours}");
        }
    });
}
