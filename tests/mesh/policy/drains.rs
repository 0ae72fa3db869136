//! Draining a running node, or one service on it.

use futures_util::future::try_join_all;
use qmesh::{
    Config, ServiceClient as _,
    policy::{Change, Drained},
    testing::Mesh,
};
use qmesh_tests::{
    accounts::{self, AccountClient, Store},
    millis, secs, spawn,
};
use tokio::time::sleep;

use super::fleet::{CALLER, Fleet};

#[tokio::test(start_paused = true)]
async fn a_drained_instance_finishes_its_streams_and_gets_no_calls_until_it_is_undrained() {
    let (fleet, drained) = (Fleet::start().await, Drained::service("node-0", "tests.Shelf"));
    let mut stream = fleet.client(CALLER).at("node-0").follow().await.unwrap();
    let (tally, ()) = tokio::join!(fleet.load(CALLER, 8, 400), fleet.change(Change::Drain(drained.clone())));
    assert_eq!(tally.failed, 0);
    // A new file leaves the drain alone.
    fleet.apply("# No rules.").await;
    for from in [CALLER, 0] {
        assert_eq!(fleet.load(from, 8, 200).await.answers[0], 0);
    }
    let node = fleet.mesh.node(CALLER);
    assert_eq!((stream.recv().await, node.policy_status().await.busy[0].streams), (Ok(Some(0)), 1));
    drop(stream);
    sleep(millis(100)).await;
    assert_eq!(node.policy_status().await.busy, []);

    fleet.change(Change::Undrain(drained)).await;
    sleep(secs(2)).await;
    assert!(fleet.load(CALLER, 8, 400).await.share(0) > 0.2);
}

#[tokio::test(start_paused = true)]
async fn keys_leave_a_drained_node_and_return_without_overlap_or_loss() {
    const PAYMENTS: u64 = 300;
    let store = Store::default();
    let shared = store.clone();
    let mesh = Mesh::builder().nodes(3).config(Config::lan());
    let mesh = mesh.furnish(move |_, node| node.serve(accounts::server(&shared))).build().await;
    let node = mesh.node(1);
    let accounts: Vec<_> =
        (0..30).map(|key| node.client::<AccountClient>().by_key(&format!("key-{key}"))).collect();
    let on_node_0 = async || {
        let lives = try_join_all(accounts.iter().map(async |account| account.life().await)).await.unwrap();
        lives.iter().filter(|(node, _)| node == "node-0").count()
    };
    let pay = try_join_all(accounts.iter().map(async |account| {
        for receipt in 0..PAYMENTS {
            account.pay(receipt).await?;
            sleep(millis(50)).await;
        }
        account.count().await
    }));
    let steer = async {
        let before = on_node_0().await;
        node.change_policy(mesh.authority(), &Change::Drain(Drained::node("node-0"))).await.unwrap();
        sleep(secs(5)).await;
        assert_eq!((on_node_0().await, node.policy_status().await.busy), (0, vec![]));
        node.change_policy(mesh.authority(), &Change::Undrain(Drained::node("node-0"))).await.unwrap();
        sleep(secs(5)).await;
        assert!(before > 0 && on_node_0().await == before);
    };
    let (counts, ()) = tokio::join!(pay, steer);
    assert!(counts.unwrap().iter().all(|count| *count as u64 == PAYMENTS));
    assert_eq!((store.overlaps(), store.rejected_writes()), (vec![], 0));
}

/// Commands wait for their policy's number, and then trust the rest of the status.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_status_during_a_change_describes_the_policy_whose_number_it_has() {
    let always_busy = || qmesh_services::echo::server().hands_over(|| Some("everything".to_owned()));
    let mesh = Mesh::builder().nodes(1).furnish(move |_, node| node.serve(always_busy())).build().await;
    let node = mesh.node(0);
    let changes = spawn(async move {
        for change in [Change::Drain, Change::Undrain].repeat(100) {
            mesh.node(0).change_policy(mesh.authority(), &change(Drained::node("node-0"))).await.unwrap();
        }
        mesh
    });
    while !changes.is_finished() {
        let status = node.policy_status().await;
        assert_eq!(
            [status.drained.len() as u64, status.busy.len() as u64],
            [status.number % 2; 2],
            "{status:?}"
        );
    }
    assert_eq!(changes.await.unwrap().node(0).policy_status().await.number, 200);
}
