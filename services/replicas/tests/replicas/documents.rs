//! Documents in Rust: merging, compaction, and hostile updates.

use bytes::Bytes;
use qmesh::{
    Caller, NodeRef,
    testing::{Fault, MemoryStore, simulate},
};
use qmesh_replicas::{
    Document, Error, ReplicaService, Right,
    front::DocumentsClient,
    relay::Relay,
    yrs::{
        Doc, GetString as _, ReadTxn as _, StateVector, Text as _, Transact as _, encoding::write::Write as _,
    },
};
use tokio::time::{sleep, timeout};

use crate::scene::{at, mesh, secs, small_mesh, within};

pub(crate) fn text(document: &Document) -> String {
    document.doc().get_or_insert_text("text").get_string(&document.doc().transact())
}

pub(crate) fn insert(document: &Document, index: u32, text: &str) {
    document.doc().get_or_insert_text("text").insert(&mut document.doc().transact_mut(), index, text);
}

#[test]
fn offline_edits_merge_and_survive_a_crash() {
    simulate(async {
        let mesh = small_mesh().await;
        let (near, far) =
            (at(&mesh, 1).document("d").await.unwrap(), at(&mesh, 2).document("d").await.unwrap());
        insert(&near, 0, "😀.");
        within(1, "the edit arrives", || text(&far) == "😀.").await;
        mesh.inject(Fault::Isolate(2)).await;
        insert(&near, 0, "near ");
        insert(&far, 2, " far");
        assert!(timeout(secs(20), far.saved()).await.is_err() && far.is_stale());
        mesh.mend().await;
        far.saved().await.unwrap();
        within(5, "both agree", || [text(&near), text(&far)] == ["near 😀 far."; 2]).await;
        // Enough edits for a compaction, and some more.
        for _ in 0..2500 {
            insert(&near, 0, "x");
        }
        near.saved().await.unwrap();
        let expected = text(&near);
        drop((near, far));
        mesh.crash(0);
        mesh.restart(0).await;
        assert_eq!(text(&at(&mesh, 2).document("d").await.unwrap()), expected);
    });
}

#[test]
fn nobody_sees_an_update_that_is_not_stored() {
    simulate(async {
        let store = MemoryStore::new();
        let service = ReplicaService::new(store.clone());
        let mesh =
            mesh(1, 1, 2, service.access(|it, _| if it.ends_with('2') { Right::Read } else { Right::Write }))
                .await;
        let (writer, reader) =
            (at(&mesh, 1).document("d").await.unwrap(), at(&mesh, 2).document("d").await.unwrap());
        store.set_available(false);
        insert(&writer, 0, "late");
        sleep(secs(20)).await;
        assert_eq!(text(&reader), "");
        store.set_available(true);
        writer.saved().await.unwrap();
        within(10, "it arrives", || text(&reader) == "late").await;
        insert(&reader, 0, "refused");
        assert!(matches!(reader.saved().await, Err(Error::Denied(_))));
        insert(&writer, 0, "still ");
        within(10, "the reader still follows", || text(&reader).contains("still")).await;
    });
}

#[test]
fn an_update_that_would_corrupt_yrs_changes_nothing() {
    simulate(async {
        let mesh = small_mesh().await;
        let (node, caller) = (NodeRef::from(&mesh.node(1)), Caller::outside("eve").unwrap());
        let (relay, ..) = Relay::open(&node, "d", &caller).await.unwrap();
        let send = async |update: &[&[u8]]| relay.send(vec![Bytes::from(update.concat())]).await;
        // Client 1 inserts "ab" into `text`, and sets a key in `m`.
        assert_eq!(
            send(&[b"\x01\x02\x01\x00", b"\x04\x01\x04text\x02ab", b"\x28\x01\x01m\x01k\x01\x78", b"\x00"])
                .await,
            Ok(vec![true])
        );
        // Each follows a valid item of client 2.
        for (item, why) in [
            (&b"\xc4\x01\x00\x01\x02\x01x"[..], "different parents"),
            (b"\x04\x00\x01\x00\x01x", "not a shared type"),
            (b"\x88\x01\x02\x02\x78\x79", "several values"),
            (b"\x84\x01\x00\x00", "is empty"),
            (b"\x81\x01\x00\xff\xff\xff\xff\x0f", "too large"),
            (b"\x88\x01\x00\xff\xff\xff\xff\x0f", "truncated"),
        ] {
            let error = send(&[b"\x01\x02\x02\x00", b"\x84\x01\x01\x01!", item, b"\x00"]).await.unwrap_err();
            assert!(matches!(&error, Error::Invalid(text) if text.contains(why)), "{error}");
        }
        // An item that waits for an unknown client is dropped, and the one before it is kept.
        let partial = send(&[b"\x01\x02\x02\x00", b"\x84\x01\x01\x01c", b"\x84\x09\x00\x01?", b"\x00"]).await;
        assert_eq!(partial, Ok(vec![false]));
        // An item between garbage and live content is garbage, as in Yjs.
        let mixed = send(&[b"\x01\x02\x03\x00", b"\x00\x01", b"\xc4\x03\x00\x01\x00\x01?", b"\x00"]).await;
        assert_eq!(mixed, Ok(vec![true]));
        assert_eq!(text(&at(&mesh, 2).document("d").await.unwrap()), "abc");
    });
}

#[test]
fn an_update_for_which_yrs_needs_quadratic_memory_is_refused() {
    const KEYS: u32 = 50_000;
    simulate(async {
        let mesh = small_mesh().await;
        let (node, caller) = (NodeRef::from(&mesh.node(1)), Caller::outside("eve").unwrap());
        let (relay, ..) = Relay::open(&node, "d", &caller).await.unwrap();
        // A client's items, one after each character of client 1. Nothing comes between those characters.
        let items = |client: u8, first: &[u8]| {
            let mut update = vec![1];
            update.write_var(KEYS);
            update.extend([&[client, 0], first].concat());
            for clock in 0..KEYS - 1 {
                update.extend([0x84, 1]);
                update.write_var(clock);
                update.extend(b"\x01x");
            }
            vec![Bytes::from([&update[..], &[0]].concat())]
        };
        let is_refused = |sent| matches!(sent, Err(Error::Limit(why)) if why.contains("adjacent pieces"));
        assert!(is_refused(relay.send(items(1, b"\x04\x01\x04text\x01x")).await));
        let mut pasted = b"\x01\x01\x01\x00\x04\x01\x04text".to_vec();
        pasted.write_string(&"x".repeat(KEYS as usize));
        assert_eq!(relay.send(vec![[&pasted[..], &[0]].concat().into()]).await, Ok(vec![true]));
        assert!(is_refused(relay.send(items(2, b"\x84\x01\x00\x01x")).await));

        // Real edits within a long text keep its pieces apart.
        let offline = Doc::with_client_id(3);
        let long = offline.get_or_insert_text("other");
        long.push(&mut offline.transact_mut(), &"x".repeat(200_000));
        for index in (0..2000).rev().map(|it| 1 + it * 10) {
            long.insert(&mut offline.transact_mut(), index, "y");
            long.remove_range(&mut offline.transact_mut(), index + 5, 1);
        }
        let update = offline.transact().encode_diff_v1(&StateVector::default());
        assert_eq!(relay.send(vec![update.into()]).await, Ok(vec![true]));
    });
}

#[test]
#[ignore = "slow"]
fn slow_a_full_document_takes_deletions_and_then_edits_again() {
    simulate(async {
        let mesh = small_mesh().await;
        let (document, large) = (at(&mesh, 1).document("d").await.unwrap(), "x".repeat(1 << 20));
        let mut count = 0;
        let error = loop {
            insert(&document, 0, &large);
            match document.saved().await {
                Ok(()) => count += 1,
                Err(error) => break error,
            }
        };
        assert!(count == 7 && matches!(error, Error::Limit(_)), "{count}: {error}");
        drop(document);
        let document = at(&mesh, 2).document("d").await.unwrap();
        document.doc().get_or_insert_text("text").remove_range(
            &mut document.doc().transact_mut(),
            0,
            6 << 20,
        );
        insert(&document, 0, &large);
        document.saved().await.unwrap();
    });
}

#[test]
#[ignore = "slow"]
fn slow_one_update_replaces_most_of_a_full_document() {
    simulate(async {
        let mesh = small_mesh().await;
        let (writer, reader) =
            (at(&mesh, 1).document("d").await.unwrap(), at(&mesh, 2).document("d").await.unwrap());
        let shared = writer.doc().get_or_insert_text("text");
        for (letter, before) in [("a", 0), ("b", 5 << 20)] {
            {
                let mut transaction = writer.doc().transact_mut();
                shared.remove_range(&mut transaction, 0, before);
                shared.push(&mut transaction, &letter.repeat(5 << 20));
            }
            writer.saved().await.unwrap();
            within(10, "it arrives", || text(&reader).starts_with(letter)).await;
        }
    });
}

#[test]
fn a_rust_client_reads_what_yrs_alone_rejects() {
    simulate(async {
        let mesh = small_mesh().await;
        let (node, caller) = (NodeRef::from(&mesh.node(1)), Caller::outside("ada").unwrap());
        let (relay, ..) = Relay::open(&node, "d", &caller).await.unwrap();
        // A mark, a character, and an XML hook.
        let mut update = b"\x01\x03\x01\x00\x06\x01\x04text\x01k".to_vec();
        update.write_string(r#"["\ud83d","\\ud83d\ud83d\ude00\ude00",10000000000000000000]"#);
        update.extend(b"\x84\x01\x00\x01x\x07\x01\x03xml\x05\x01h\x00");
        assert_eq!(relay.send(vec![update.clone().into()]).await, Ok(vec![true]));
        assert_eq!(relay.sync(vec![0].into(), |_| Ok(())).await.unwrap().update, update);
        assert_eq!(text(&at(&mesh, 2).document("d").await.unwrap()), "x");
    });
}

#[test]
fn a_relay_notices_that_the_store_is_down() {
    simulate(async {
        let store = MemoryStore::new();
        let mesh = mesh(1, 1, 1, ReplicaService::new(store.clone())).await;
        let (node, caller) = (NodeRef::from(&mesh.node(1)), Caller::outside("ada").unwrap());
        let (relay, ..) = Relay::open(&node, "d", &caller).await.unwrap();
        timeout(secs(60), relay.outage(secs(2))).await.unwrap_err();
        store.set_available(false);
        assert!(timeout(secs(8), relay.outage(secs(2))).await.unwrap().is_transient());
        assert!(Relay::open(&node, "d", &caller).await.unwrap_err().is_transient());
    });
}

#[test]
fn an_open_document_does_not_undo_a_deletion() {
    simulate(async {
        let mesh = small_mesh().await;
        let (old, documents) =
            (at(&mesh, 1).document("d").await.unwrap(), mesh.node(2).client::<DocumentsClient>());
        insert(&old, 0, "secret");
        old.saved().await.unwrap();
        assert!(documents.delete("d").await.unwrap() && !documents.delete("d").await.unwrap());
        assert_eq!(text(&at(&mesh, 1).document("d").await.unwrap()), "");
        insert(&old, 0, "more");
        assert!(old.saved().await.unwrap_err().is_deleted() && old.is_stale());
    });
}

#[test]
fn restarted_loops_neither_lose_nor_double_an_edit() {
    simulate(async {
        let mesh = small_mesh().await;
        let near = at(&mesh, 1).document("d").await.unwrap();
        let far = at(&mesh, 2).document("d").await.unwrap();
        for (round, path) in ["node/replicas/documents", "node/replicas/followers"].into_iter().enumerate() {
            insert(&near, 0, "x");
            tokio::task::yield_now().await;
            assert!(mesh.node(1).inject_panic(path));
            insert(&far, 0, "x");
            within(5, "both agree", || [text(&near).len(), text(&far).len()] == [2 * (round + 1); 2]).await;
        }
    });
}
