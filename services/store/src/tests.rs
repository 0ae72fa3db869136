//! The conformance suite for all stores, and power-loss tests of the embedded store.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::{
    Embedded,
    mailbox::{Batch, Change, RowKey, Store},
    testing::{Disk, DiskState, apply, key, set},
};

/// Runs the conformance suite. `new_store` returns stores that share the same, initially empty storage.
async fn suite<S: Store>(new_store: impl Fn() -> S) {
    let mut store = new_store();
    store.open(None).await.unwrap();
    for mailbox in ["a", "a/b", "sizes"] {
        assert_eq!(store.load(mailbox).await.unwrap(), []);
    }
    let (one, two, other) = (key("a", 1), key("a", 2), key("a/b", 1));
    let row = |entry: &'static str, body: &'static str| Some((Bytes::from(entry), Bytes::from(body)));
    let changes = vec![
        (two.clone(), set("second", Some("2".into()))),
        (one.clone(), set("first", Some("1".into()))),
        (one.clone(), set("changed", None)),
        (other.clone(), set("gone", Some("x".into()))),
        (other.clone(), Change::Delete),
        (other.clone(), set("anew", None)),
        (key("a", 9), Change::Delete),
    ];
    let read = apply(&mut store, changes, &[other.clone(), key("a", 9), one.clone()]).await;
    assert_eq!(
        read,
        [row("anew", ""), None, row("changed", "1")],
        "changes must be applied in order, before the reads"
    );
    let changes = vec![
        (one.clone(), set("kept", None)),
        (two.clone(), set("emptied", Some(Bytes::new()))),
        (other, Change::Delete),
    ];
    assert_eq!(
        apply(&mut store, changes, &[one.clone(), two.clone()]).await,
        [row("kept", "1"), row("emptied", "")]
    );

    for size in [1, 1024, 1025, 3903, 3904, 3905, 4096, 16_500, (4 << 20) + 17] {
        let body: Bytes = (0..251_u8).cycle().take(size).collect();
        let read =
            apply(&mut store, vec![(key("sizes", 1), set("", Some(body.clone())))], &[key("sizes", 1)]).await;
        assert!(read == [Some((Bytes::new(), body))], "a body of {size} bytes");
    }
    let unsynced = Batch { changes: vec![(key("sizes", 1), Change::Delete)], ..Batch::default() };
    store.apply(unsynced).await.unwrap();
    store.close().await.unwrap();

    let mut store = new_store();
    store.open(None).await.unwrap();
    assert_eq!(store.mailboxes().await.unwrap(), ["a"]);
    let loaded: Vec<_> = store.load("a").await.unwrap().into_iter().map(|row| (row.seq, row.entry)).collect();
    assert_eq!(loaded, [(one.seq, "kept".into()), (two.seq, "emptied".into())]);
    if store.is_shared() {
        let mut next = new_store();
        next.open(None).await.unwrap();
        next.load("a").await.unwrap();
        let late = Batch { changes: vec![(one.clone(), Change::Delete)], reads: Vec::new(), is_synced: true };
        assert_eq!(store.apply(late).await.unwrap().lost, [Arc::from("a")]);
        assert_eq!(
            apply(&mut next, Vec::new(), &[one]).await,
            [row("kept", "1")],
            "a store that lost the mailbox must not change it"
        );
    }
}

#[tokio::test]
async fn the_embedded_store_passes_the_suite() {
    let folder = tempfile::tempdir().unwrap();
    suite(|| Embedded::file(folder.path().join("file"))).await;
}

#[tokio::test]
async fn a_file_keeps_its_identity_and_its_salvaged_copy_has_another() {
    let folder = tempfile::tempdir().unwrap();
    let [new, upgraded, salvaged] = ["new", "upgraded", "salvaged"].map(|name| folder.path().join(name));
    let earlier =
        zstd::decode_all(&include_bytes!("../../builtin/tests/messages/mailboxes-3.db.zst")[..]).unwrap();
    std::fs::write(&upgraded, earlier).unwrap();
    let id = async |path: &Path| {
        let mut store = Embedded::file(path);
        store.open(None).await.unwrap();
        store.id().unwrap()
    };
    let ids = [id(&new).await, id(&upgraded).await];
    assert_eq!([id(&new).await, id(&upgraded).await], ids);
    assert!(Embedded::salvage(&upgraded, &salvaged).unwrap().is_sound());
    assert_eq!(BTreeSet::from([ids[0], ids[1], id(&salvaged).await]).len(), 3);
    assert_eq!(folder.path().read_dir().unwrap().count(), 3);
}

#[tokio::test]
async fn the_embedded_store_loads_a_mailbox_in_pages() {
    let mut store = Disk::default().open().unwrap();
    let keys = Vec::from_iter((0..12_000).map(|at| key("a", at)).chain([key("b", 0)]));
    apply(&mut store, keys.iter().map(|key| (key.clone(), set("entry", None))).collect(), &[]).await;
    let first = store.load_page("a", None).await.unwrap();
    assert!((1000..6000).contains(&first.len()), "{} rows", first.len());
    assert_eq!(store.load_page("a", Some(keys[7].seq)).await.unwrap()[0].seq, keys[8].seq);
    assert!(
        store.load("a").await.unwrap().iter().map(|row| row.seq).eq(keys[..12_000].iter().map(|key| key.seq))
    );
}

#[tokio::test]
async fn the_journal_and_the_tables_agree_with_a_map_also_after_a_power_cut() {
    let (mut rng, mut disk, mut model) = (StdRng::seed_from_u64(2), Disk::default(), BTreeMap::new());
    let keys: Vec<_> = (0..8).map(|at| key("a", at)).collect();
    for _ in 0..6 {
        let mut store = disk.open().unwrap();
        // The longer runs fill the journal, which forces a table commit.
        for _ in 0..rng.random_range(1..150) {
            let key = keys[rng.random_range(0..keys.len())].clone();
            let entry = Bytes::from(vec![rng.random()]);
            let body =
                rng.random::<bool>().then(|| Bytes::from(vec![rng.random(); rng.random_range(0..270_000)]));
            let kept = model.remove(&key).map(|(_, body)| body).unwrap_or_default();
            let change = if rng.random_ratio(1, 4) {
                Change::Delete
            } else {
                model.insert(key.clone(), (entry.clone(), body.clone().unwrap_or(kept)));
                Change::Set { entry, body }
            };
            let expected: Vec<_> = keys.iter().map(|key| model.get(key).cloned()).collect();
            assert!(apply(&mut store, vec![(key, change)], &keys).await == expected);
        }
        disk = disk.after_power_cut(&mut rng);
    }
}

#[tokio::test]
async fn blocks_of_many_small_rows_agree_with_a_map_also_after_a_power_cut() {
    let (mut rng, mut disk, mut model) = (StdRng::seed_from_u64(3), Disk::default(), BTreeMap::new());
    for round in 1..=12 {
        let mut store = disk.open().unwrap();
        let keys =
            Vec::from_iter(["a", "b"].iter().flat_map(|name| (0..round * 100).map(|at| key(name, at))));
        // Whole runs of rows change, so that blocks grow, split and vanish.
        for _ in 0..10 {
            let first = rng.random_range(0..keys.len());
            let (run, kind) = (keys[first..].iter().take(rng.random_range(1..300)), rng.random_range(0..4));
            let changes = run.step_by(rng.random_range(1..3)).map(|key| {
                let entry = Bytes::from(vec![rng.random(); rng.random_range(0..200)]);
                let body = (kind > 1).then(|| Bytes::from(vec![rng.random(); rng.random_range(0..1200)]));
                let kept = model.remove(key).map(|(_, body)| body).unwrap_or_default();
                if kind == 0 {
                    return (key.clone(), Change::Delete);
                }
                model.insert(key.clone(), (entry.clone(), body.clone().unwrap_or(kept)));
                (key.clone(), Change::Set { entry, body })
            });
            apply(&mut store, changes.collect(), &[]).await;
        }
        disk = disk.after_power_cut(&mut rng);
        let mut store = disk.open().unwrap();
        let expected: Vec<_> = keys.iter().map(|key| model.get(key).cloned()).collect();
        assert!(apply(&mut store, Vec::new(), &keys).await == expected, "round {round}");
        let loaded = store.load("b").await.unwrap().into_iter().map(|row| row.seq);
        assert!(loaded.eq(model.keys().filter(|key| &*key.mailbox == "b").map(|key| key.seq)));
    }
}

#[tokio::test]
async fn a_power_cut_at_any_sync_of_an_upgrade_loses_nothing() {
    upgrade_with_power_cuts(include_bytes!("../../builtin/tests/messages/mailboxes-1.db.zst"), 8).await;
    upgrade_with_power_cuts(include_bytes!("../../builtin/tests/messages/mailboxes-2.db.zst"), 8).await;
    upgrade_with_power_cuts(include_bytes!("../../builtin/tests/messages/mailboxes-3.db.zst"), 9).await;
}

async fn upgrade_with_power_cuts(compressed: &[u8], count: usize) {
    let old = zstd::decode_all(compressed).unwrap();
    let disk = |fails_at| {
        Disk(Arc::new(Mutex::new(DiskState {
            cached: old.clone(),
            synced: old.clone(),
            fails_at,
            ..DiskState::default()
        })))
    };
    let rows = async |disk: Disk| {
        let (mut store, mut keys) = (disk.open().unwrap(), Vec::new());
        for mailbox in store.mailboxes().await.unwrap() {
            let rows = store.load(&mailbox).await.unwrap().into_iter();
            keys.extend(rows.map(|row| RowKey { mailbox: mailbox.as_str().into(), seq: row.seq }));
        }
        apply(&mut store, Vec::new(), &keys).await
    };
    let (expected, mut rng) = (rows(disk(None)).await, StdRng::seed_from_u64(4));
    let failed_disks = (1..).map(|sync| disk(Some(sync))).take_while(|disk| disk.open().is_err());
    let failed_disks = Vec::from_iter(failed_disks);
    assert!(
        failed_disks.len() > 1 && expected.len() == count,
        "{} cuts, {} rows",
        failed_disks.len(),
        expected.len()
    );
    for disk in failed_disks.iter().flat_map(|disk| [disk; 4]) {
        assert!(rows(disk.after_power_cut(&mut rng)).await == expected);
    }
}

#[tokio::test]
async fn bodies_a_little_above_a_power_of_two_waste_no_pages() {
    let (disk, body) = (Disk::default(), Bytes::from(vec![7; (16 << 10) + 100]));
    let mut store = disk.open().unwrap();
    let change = Change::Set { entry: Bytes::new(), body: Some(body.clone()) };
    apply(&mut store, (0..200).map(|at| (key("a", at), change.clone())).collect(), &[]).await;
    let is_used = |page: &&[u8]| page.iter().any(|byte| *byte != 0);
    let used = disk.0.lock().synced[4 << 20..].chunks(4096).filter(is_used).count() * 4096;
    assert!((200 * body.len()..220 * body.len()).contains(&used), "{used} bytes");
}

#[cfg(unix)]
#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn postgres_passes_the_suite() {
    use crate::Postgres;

    let server = qmesh_test_support::postgres::Server::start();
    suite(|| Postgres::at(&server.url()).unwrap()).await;
}

#[tokio::test]
async fn a_foreign_file_is_left_unchanged() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "somebody's notes").unwrap();
    let error = Embedded::file(file.path()).open(None).await.unwrap_err().to_string();
    assert!(error.contains(&*file.path().to_string_lossy()), "{error}");
    assert_eq!(std::fs::read(&file).unwrap(), b"somebody's notes");
}
