//! Entities whose `stopping` hook fails or hangs keep their state, and do not block other entities.

use qmesh::{ServiceClient, diagnostics::MeshEvent};
use qmesh_tests::{
    TestMesh,
    accounts::{self, AccountClient, Store},
    millis, secs, watch,
};
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
async fn entities_that_cannot_be_saved_block_no_others() {
    let store = Store::default();
    store.fail_writes_for_prefix(Some("bad"));
    let server = accounts::server(&store).idle_timeout(secs(10));
    let node = TestMesh::new().node("node-0").serve(server).start().await.unwrap();
    let mut events = node.events();
    let account = node.client::<AccountClient>();
    for key in 0..400 {
        account.by_key(&format!("bad-{key}")).pay(1).await.unwrap();
    }
    sleep(secs(20)).await;
    account.by_key("good").pay(1).await.unwrap();
    sleep(secs(20)).await;
    assert_eq!(
        (store.receipts("good").len(), store.active()),
        (1, 400),
        "the unsaved entities keep their state"
    );
    let reported = watch::events_until(&mut events, &["job_failed"], |event| {
        matches!(event, MeshEvent::JobFailed { .. })
    });
    let reported = reported.await;
    assert!(reported[0].to_string().contains("the disk is full (entity `bad-"), "{reported:?}");

    store.fail_writes_for_prefix(None);
    sleep(secs(60)).await;
    assert_eq!(
        (store.receipts("bad-399").len(), store.active()),
        (1, 0),
        "all entities are saved eventually"
    );
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn slow_a_key_whose_entity_cannot_be_saved_eventually_moves() {
    let (mesh, store) = (TestMesh::new(), Store::default());
    store.fail_writes_for_prefix(Some("bad"));
    let old = mesh.node("node-0").serve(accounts::server(&store)).start().await.unwrap();
    let guest = mesh.node("guest").start().await.unwrap();
    watch::endpoints(&guest, "tests.Account", 1).await;
    let account = guest.client::<AccountClient>();
    for key in 0..600 {
        account.by_key(&format!("bad-{key}")).pay(1).await.unwrap();
    }
    for key in 0..40 {
        account.by_key(&format!("good-{key}")).pay(1).await.unwrap();
    }
    let mut events = old.events();
    let new = mesh.node("new").serve(accounts::server(&store)).start().await.unwrap();
    watch::endpoints(&guest, "tests.Account", 2).await;
    let mut moved = 0;
    for key in 0..40 {
        let good = account.by_key(&format!("good-{key}"));
        moved += u32::from(good.pay(2).timeout(secs(5)).await.unwrap() == "new");
        assert_eq!(good.count().await.unwrap(), 2);
    }
    assert!(moved > 5, "{moved} entities moved");

    let mut stuck = None;
    for key in 0..20 {
        let bad = account.by_key(&format!("bad-{key}"));
        // `life` returns the node and the epoch of the current activation.
        if bad.life().timeout(millis(500)).await.is_err() {
            stuck = Some(bad);
        }
    }
    let stuck = stuck.expect("some keys belong to the new node");
    sleep(secs(6 * 60)).await;
    assert_eq!(stuck.life().await.unwrap().0, "new");
    assert_eq!(stuck.count().await.unwrap(), 0, "the unsaved state is lost");
    let lost = watch::events_until(&mut events, &["entity_failed"], |event| {
        matches!(event, MeshEvent::EntityFailed { .. })
    });
    let lost = lost.await;
    assert!(
        lost[0].to_string().contains("its state is lost, since it could not be saved for 5m"),
        "{lost:?}"
    );
    assert_eq!(store.overlaps(), Vec::<String>::new());
    store.fail_writes_for_prefix(None);
    TestMesh::shut_down([old, new, guest]).await;
}

#[tokio::test(start_paused = true)]
async fn timed_out_calls_leave_the_queue_of_an_entity_that_hangs() {
    let node = TestMesh::new().node("node-0").serve(accounts::server(&Store::default()));
    let node = node.start().await.unwrap();
    let ada = node.client::<AccountClient>().by_key("ada");
    ada.count().await.unwrap();
    ada.work(60_000).timeout(millis(10)).await.unwrap_err();
    for _ in 0..50 {
        ada.count().timeout(millis(10)).await.unwrap_err();
    }
    sleep(secs(15)).await;
    let tree = node.tree();
    let service = tree.iter().find(|actor| actor.path == "node/service/tests.Account").unwrap();
    assert_eq!(service.queue_depth, Some(1), "only the hanging call is queued");
    node.shutdown().await;
}
