//! A service with an entity for each key: activation, passivation, and persistence of state.

use std::sync::{Arc, OnceLock};

use qmesh::{Context, Node, Outcome, Reason, Server, ServiceClient, diagnostics::MeshEvent, testing::Mesh};
use qmesh_tests::{
    TestMesh,
    accounts::{self, AccountClient, AccountContract, AccountEntity, Store},
    expect_panics, millis, secs, spawn, watch,
};
use tokio::time::{Instant, sleep};

/// A single node that serves accounts.
async fn single_node(server: Server<AccountContract, AccountEntity>) -> (Node, AccountClient) {
    let node = TestMesh::new().node("node-0").serve(server).start().await.unwrap();
    let client = node.client();
    (node, client)
}

#[tokio::test(start_paused = true)]
async fn each_key_has_a_state_and_a_queue_of_its_own() {
    let (node, account) = single_node(accounts::server(&Store::default())).await;
    let (ada, bob) = (account.by_key("ada"), account.by_key("bob"));
    for receipt in [1, 2, 2] {
        ada.pay(receipt).await.unwrap();
    }
    bob.pay(1).await.unwrap();
    assert_eq!((ada.count().await.unwrap(), bob.count().await.unwrap()), (2, 1));

    let busy = spawn(ada.work(5000));
    sleep(millis(10)).await;
    let start = Instant::now();
    bob.pay(2).await.unwrap();
    assert!(start.elapsed() < millis(10), "a call to `bob` does not wait for the busy entity `ada`");
    busy.await.unwrap().unwrap();
    assert_eq!(node.services()[0].nodes, ["node-0"]);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_call_without_a_key_fails_with_advice() {
    let mesh = TestMesh::new();
    // `host_and_guest` starts the serving node `node-0` and the calling node `guest`.
    let [host, guest] = mesh.host_and_guest(|node| node.serve(accounts::server(&Store::default()))).await;
    for node in [&host, &guest] {
        let account = node.client::<AccountClient>();
        let failure = account.count().await.unwrap_err();
        assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotExecuted, Reason::BadArguments));
        assert!(failure.detail().contains("client.by_key("), "{failure}");
        for key in [String::new(), "x".repeat(257)] {
            let failure = account.by_key(&key).count().await.unwrap_err();
            assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotSent, Reason::BadArguments));
            assert!(failure.detail().contains("1 to 256"), "{failure}");
        }
        account.by_key(&"x".repeat(256)).count().await.unwrap();
    }
    TestMesh::shut_down([host, guest]).await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_entity_is_saved_and_passivated_and_the_next_call_finds_its_state() {
    let store = Store::default();
    let (node, account) = single_node(accounts::server(&store).idle_timeout(secs(60))).await;
    let ada = account.by_key("ada");
    ada.pay(1).await.unwrap();
    // `life` returns the node and the epoch of the current activation.
    let (_, first) = ada.life().await.unwrap();
    sleep(secs(50)).await;
    ada.pay(2).await.unwrap();
    sleep(secs(50)).await;
    assert_eq!((store.active(), store.receipts("ada").len()), (1, 0), "the entity was used 50 s ago");
    sleep(secs(30)).await;
    assert_eq!((store.active(), store.receipts("ada").len()), (0, 2));
    assert_eq!(ada.count().await.unwrap(), 2);
    assert!(ada.life().await.unwrap().1 > first, "the epoch grows with each activation");
    node.shutdown().await;
    assert_eq!((store.active(), store.overlaps()), (0, vec![]));
}

/// The call arrives while the entity runs its `stopping` hook.
#[tokio::test(start_paused = true)]
async fn a_call_during_passivation_waits_for_the_next_activation() {
    let store = Store::default();
    store.set_write_delay(secs(3));
    let (node, account) = single_node(accounts::server(&store).idle_timeout(secs(4))).await;
    let ada = account.by_key("ada");
    let mut waited = 0;
    for receipt in 0..40_u64 {
        let start = Instant::now();
        ada.pay(receipt).await.unwrap();
        waited += u32::from(start.elapsed() > millis(100));
        assert_eq!(ada.count().await.unwrap(), usize::try_from(receipt).unwrap() + 1, "nothing is lost");
        // The sleep grows in each round, so that each call arrives at a different point of the passivation.
        sleep(secs(4) + millis(100 * receipt)).await;
    }
    assert!(waited > 5, "only {waited} calls arrived during passivation");
    assert_eq!(store.overlaps(), Vec::<String>::new());
    node.shutdown().await;
}

/// A service that calls an account from its `stopping` hook.
#[qmesh::service(name = "tests.Till")]
trait Till {
    async fn open(&mut self);
}

/// Records whether the payment in the `stopping` hook succeeded.
#[derive(Clone, Default)]
struct LatePayer(Arc<OnceLock<bool>>);

impl Till for LatePayer {
    async fn open(&mut self) {}
}

impl LatePayer {
    async fn close(&mut self, cx: &Context) {
        // Wait until all entities have been passivated.
        sleep(secs(1)).await;
        let account = cx.client::<AccountClient>().by_key("late");
        self.0.set(account.pay(1).timeout(millis(500)).await.is_ok()).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_that_an_entity_confirms_during_shutdown_is_saved() {
    let (store, late_payer) = (Store::default(), LatePayer::default());
    let factory = late_payer.clone();
    let till = TillServer::new(move || factory.clone()).stopping(LatePayer::close);
    let node = TestMesh::new().node("node-0").serve(accounts::server(&store)).serve(till);
    node.start().await.unwrap().shutdown().await;
    let was_paid = *late_payer.0.get().unwrap();
    assert_eq!(store.receipts("late").len(), usize::from(was_paid), "paid: {was_paid}");
    assert_eq!(store.active(), 0);
}

#[tokio::test(start_paused = true)]
async fn the_least_recently_used_entities_are_evicted_first() {
    let store = Store::default();
    let (node, account) = single_node(accounts::server(&store).entities_max(100)).await;
    for key in 0..150 {
        account.by_key(&format!("key-{key}")).pay(key).await.unwrap();
        sleep(millis(10)).await;
    }
    assert!(store.active() <= 100, "{} live", store.active());
    let is_saved = |key: u64| !store.receipts(&format!("key-{key}")).is_empty();
    assert!((0..50).all(is_saved) && !(100..150).any(is_saved), "the oldest entities were passivated");
    node.shutdown().await;
    assert!((0..150).all(is_saved), "the shutdown saves the rest");
}

#[tokio::test(start_paused = true)]
async fn a_panic_loses_the_state_of_only_one_entity() {
    expect_panics();
    let policy = qmesh::RestartPolicy { intensity: 5, ..Default::default() };
    let (node, account) = single_node(accounts::server(&Store::default()).restart(policy)).await;
    let (ada, bob) = (account.by_key("ada"), account.by_key("bob"));
    let mut events = node.events();
    ada.pay(1).await.unwrap();
    bob.pay(1).await.unwrap();
    // The handler of `fall` panics.
    assert_eq!(ada.fall().await.unwrap_err().outcome(), Outcome::Unknown);
    assert_eq!((ada.count().await.unwrap(), bob.count().await.unwrap()), (0, 1));
    let reported = watch::events_until(&mut events, &["entity_failed", "service_restarted"], |event| {
        matches!(event, MeshEvent::EntityFailed { .. })
    });
    assert_eq!(reported.await.len(), 1, "the service itself did not restart");

    // With a custom restart policy, an entity that keeps failing is disabled for a while. Other entities are
    // unaffected.
    let mut refused = None;
    for _ in 0..20 {
        refused =
            ada.fall().timeout(secs(1)).await.err().filter(|failure| failure.outcome() != Outcome::Unknown);
        if refused.is_some() {
            break;
        }
    }
    let refused = refused.expect("the entity is disabled");
    assert!(refused.detail().contains("`ada` has failed too often"), "{refused}");
    assert_eq!(bob.count().await.unwrap(), 1);
    sleep(secs(11)).await;
    assert_eq!(ada.count().await.unwrap(), 0, "the entity is activated again");
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn an_entity_that_cannot_be_saved_stays_active() {
    let store = Store::default();
    let (node, account) = single_node(accounts::server(&store).idle_timeout(secs(10))).await;
    let ada = account.by_key("ada");
    ada.pay(1).await.unwrap();
    store.fail_next_writes(6);
    sleep(secs(18)).await;
    assert_eq!((store.active(), store.receipts("ada").len()), (1, 0));
    assert_eq!(ada.count().await.unwrap(), 1);
    sleep(secs(60)).await;
    assert_eq!((store.active(), store.receipts("ada").len()), (0, 1));
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn an_entity_may_call_others_but_a_call_to_itself_fails_immediately() {
    let (node, account) = single_node(accounts::server(&Store::default())).await;
    account.by_key("bob").pay(1).await.unwrap();
    let ada = account.by_key("ada");
    // `ask` calls `count` on the account with the given key.
    assert_eq!(ada.ask("bob").await.unwrap(), 1);
    let start = Instant::now();
    let refused = ada.ask("ada").await.unwrap_err().to_string();
    assert!(refused.contains("would wait for itself") && start.elapsed() < millis(10), "{refused}");
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn the_tree_counts_entities_and_does_not_list_them() {
    let (node, account) = single_node(accounts::server(&Store::default())).await;
    for key in 0..2000 {
        account.by_key(&key.to_string()).count().await.unwrap();
    }
    let tree = node.tree();
    let service = tree.iter().find(|actor| actor.path == "node/service/tests.Account").unwrap();
    assert_eq!((service.entities, service.queue_depth), (Some(2000), Some(0)));
    assert!(tree.len() < 20, "{} lines", tree.len());
    node.shutdown().await;
}

/// Runs `scenario` on three serving nodes and a calling node. Checks that no activations overlap.
async fn with_three_instances(scenario: impl AsyncFnOnce(&Mesh, &Store)) {
    let store = Store::default();
    let served = store.clone();
    // `furnish` configures each node whenever that node starts or restarts.
    let mesh = Mesh::builder().nodes(4).furnish(move |site, node| match site.number() {
        0 => node,
        _ => node.serve(accounts::server(&served)),
    });
    let mesh = mesh.build().await;
    watch::endpoints(&mesh.node(0), "tests.Account", 3).await;
    scenario(&mesh, &store).await;
    assert_eq!(store.overlaps(), Vec::<String>::new());
    mesh.shutdown().await;
    assert_eq!(store.active(), 0);
}

#[tokio::test(start_paused = true)]
async fn entities_move_with_their_state_when_nodes_leave_and_join() {
    Box::pin(with_three_instances(async |mesh, store| {
        let account = mesh.client::<AccountClient>(0);
        let keys: Vec<_> = (0..60_u64).map(|key| (key, account.by_key(&format!("key-{key}")))).collect();
        let mut owners = Vec::new();
        for (receipt, client) in &keys {
            owners.push(client.pay(*receipt).await.unwrap());
        }
        assert!(owners.iter().any(|owner| owner == "node-3"), "node-3 has some keys");
        mesh.stop(3).await;
        for ((receipt, client), owner) in keys.iter().zip(&owners) {
            let now = client.pay(1000 + receipt).await.unwrap();
            assert!(now != "node-3" && (now == *owner || owner == "node-3"), "only the keys of node-3 move");
            assert_eq!(client.count().await.unwrap(), 2);
        }
        mesh.restart(3).await;
        watch::endpoints(&mesh.node(0), "tests.Account", 3).await;
        for ((receipt, client), owner) in keys.iter().zip(&owners) {
            assert_eq!(client.pay(2000 + receipt).await.unwrap(), *owner);
            assert_eq!(client.count().await.unwrap(), 3);
        }
        assert!(store.active() <= 60);
    }))
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_partition_may_cause_two_activations_and_the_store_rejects_the_older_one() {
    let store = Store::default();
    let served = store.clone();
    let mesh = Mesh::builder().nodes(2).furnish(move |_, node| node.serve(accounts::server(&served)));
    let mesh = mesh.build().await;
    watch::endpoints(&mesh.node(0), "tests.Account", 2).await;
    let [one, other] = [0, 1].map(|node| mesh.client::<AccountClient>(node).by_key("ada"));
    let (owner, first) = one.life().await.unwrap();
    let (at_owner, at_other_node) = if owner == "node-0" { (one, other) } else { (other, one) };
    at_owner.pay(1).await.unwrap();
    mesh.cut(0, 1);
    let (_, second) = at_other_node.life().timeout(secs(10)).await.unwrap();
    assert!(second > first && store.overlaps().len() == 1, "each side has an activation");
    // `pay_safely` saves the payment immediately.
    at_other_node.pay_safely(2).await.unwrap();
    let refused = at_owner.pay_safely(3).await.unwrap_err().to_string();
    assert!(refused.contains("a later activation has written"), "{refused}");
    assert_eq!((store.rejected_writes(), store.receipts("ada").len()), (1, 1));
    mesh.heal();
    // `agree` waits for membership to converge.
    mesh.agree(secs(20)).await;
    watch::within(secs(20), "one activation is left", || store.active() <= 1).await;
    assert_eq!(
        [at_owner.count().await.unwrap(), at_other_node.count().await.unwrap()],
        [1, 1],
        "the entity was reloaded"
    );
    mesh.shutdown().await;
}
