//! A reference identifies one endpoint in one incarnation of its node.

use std::time::Duration;

use qmesh::{
    Reason, Remote, RestartPolicy, Rules, calls::EndReason, diagnostics::Certainty, prelude::*, testing::Mesh,
};
use qmesh_test_support::wait::until;
use tokio::time::{Instant, sleep};

use super::{Count, CounterClient, CounterServer, TIMEOUT, assert_stale, counters};

fn counter_of(mesh: &Mesh, number: usize) -> Remote<CounterClient> {
    mesh.node(number).remote().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_returned_reference_works_on_a_third_node_for_every_kind_of_call() {
    let mesh = counters().await;
    let counters: CounterClient = mesh.client(1);
    let remote = counters.at("node-0").myself().await.unwrap();
    assert_eq!((remote.node(), remote.service(), remote.key()), (mesh.node(0).id(), "remote.Counter", None));
    assert_eq!(remote, counter_of(&mesh, 0));
    assert_eq!(counters.at("node-0").remote().await.unwrap(), remote);
    assert_eq!(counters.remote().await.unwrap(), counter_of(&mesh, 1));
    assert_eq!(counters.at("node-2").add_at(remote.clone(), 5).await.unwrap(), 5);

    for (caller, sum) in [(2, 6), (0, 7)] {
        let counter = remote.client(&mesh.node(caller));
        counter.bump().await.unwrap();
        assert_eq!(counter.add(0).await.unwrap(), sum);
        assert_eq!(counter.doubled(Receiver::of([1, 2])).await.unwrap().collect().await.unwrap(), [2, 4]);
        assert_eq!(counter.with_codec(qmesh::Codec::Json).place().await.unwrap(), "node-0/");
        let responses = counter.each(|one| async move { one.place().await.unwrap() }).await;
        assert_eq!(responses.into_iter().map(|from| from.answer).collect::<Vec<_>>(), ["node-0/"]);
        assert_eq!(counter.at("node-1").place().await.unwrap_err().reason(), Reason::NoEndpoint);
        assert_eq!(counter.remote().await.unwrap(), remote);
    }
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn references_travel_as_items_of_streams() {
    let mesh = counters().await;
    let all: Vec<_> = (0..3).map(|number| counter_of(&mesh, number)).collect();
    let echo = mesh.client::<CounterClient>(1).at("node-2");
    let echoed = echo.echoed(Receiver::of(all.clone())).await.unwrap().collect().await.unwrap();
    assert_eq!(echoed, all);
    for (number, remote) in echoed.iter().enumerate() {
        assert_eq!(remote.client(&mesh.node(1)).place().await.unwrap(), format!("node-{number}/"));
    }
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_reference_does_not_reach_the_next_incarnation_of_its_node() {
    let mesh = counters().await;
    let remote = counter_of(&mesh, 0);
    let counter = remote.client(&mesh.node(1));
    assert_eq!(counter.add(1).await.unwrap(), 1);
    let mut monitor = counter.monitor();
    monitor.ready().await;

    mesh.restart(0).await;
    // Wait for membership to converge.
    mesh.agree(TIMEOUT).await;
    let new_reference = counter_of(&mesh, 0);
    assert!(new_reference.node() == remote.node() && new_reference.incarnation() > remote.incarnation());
    // An ordinary client has an open channel to the new incarnation. The reference must not use it.
    assert_eq!(mesh.client::<CounterClient>(1).at("node-0").add(0).await.unwrap(), 0);
    for counter in [counter, remote.client(&mesh.node(2)), remote.client(&mesh.node(0))] {
        assert_eq!(assert_stale(&counter).await, "the reference is stale: its node has restarted");
        assert_eq!(counter.bump().try_send().unwrap_err().reason(), Reason::Stale);
        assert_eq!(counter.monitor().await.why, EndReason::Replaced);
    }
    assert_eq!(monitor.await.why, EndReason::Replaced);
    assert_eq!(new_reference.client(&mesh.node(1)).add(0).await.unwrap(), 0, "no stale call has run");
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_call_that_may_have_run_before_the_restart_stays_unknown() {
    let mesh = counters().await;
    let counter = counter_of(&mesh, 0).client(&mesh.node(1));
    let running = tokio::spawn(counter.slow(5000));
    sleep(Duration::from_millis(100)).await;
    mesh.restart(0).await;
    let failure = running.await.unwrap().unwrap_err();
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::Unknown, Reason::Stale), "{failure}");
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_reference_is_stale_when_its_node_has_left_or_died() {
    let mesh = counters().await;
    let [on_stopped, on_crashed] = [0, 1].map(|number| counter_of(&mesh, number).client(&mesh.node(2)));
    assert_eq!((on_stopped.add(1).await.unwrap(), on_crashed.add(1).await.unwrap()), (1, 1));
    mesh.stop(0).await;
    assert_eq!(assert_stale(&on_stopped).await, "the reference is stale: its node left the mesh");
    mesh.crash(1);
    mesh.agree(TIMEOUT).await;
    assert_eq!(assert_stale(&on_crashed).await, "the reference is stale: its node stopped responding");
    assert_eq!(on_crashed.monitor().await.certainty, Certainty::Presumed);
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_reference_works_again_after_a_partition_heals() {
    let mesh = counters().await;
    let counter = counter_of(&mesh, 0).client(&mesh.node(1));
    assert_eq!(counter.add(1).await.unwrap(), 1);
    mesh.cut(0, 1);
    mesh.cut(0, 2);
    // Poll until node 1 has declared the partitioned node 0 dead.
    until(TIMEOUT, || mesh.node(1).nodes().len() == 2).await;
    assert_stale(&counter).await;
    mesh.heal();
    mesh.agree(TIMEOUT).await;
    assert_eq!(counter.add(1).await.unwrap(), 2);
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_call_waits_until_gossip_reports_the_referenced_incarnation() {
    let mesh = counters().await;
    mesh.crash(0);
    mesh.agree(TIMEOUT).await;
    mesh.cut(0, 1);
    mesh.cut(0, 2);
    mesh.restart(0).await;
    let counter = counter_of(&mesh, 0).client(&mesh.node(1));
    let failure = counter.add(1).fail_fast().await.unwrap_err();
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotSent, Reason::NoEndpoint));
    assert!(failure.detail().contains("has not heard of"), "{failure}");

    let waiting = tokio::spawn(counter.place().timeout(TIMEOUT));
    sleep(Duration::from_secs(1)).await;
    assert!(!waiting.is_finished());
    mesh.heal();
    assert_eq!(waiting.await.unwrap().unwrap(), "node-0/");
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_stored_reference_is_stale_for_nodes_that_never_saw_its_incarnation() {
    let mesh = counters().await;
    let stored = counter_of(&mesh, 0);
    (0..3).for_each(|number| mesh.crash(number));
    mesh.restart(1).await;
    mesh.restart(2).await;
    let (counter, started_at) = (stored.client(&mesh.node(1)), Instant::now());
    assert_eq!(counter.bump().await.unwrap_err().reason(), Reason::Stale);
    assert!(started_at.elapsed() < Duration::from_secs(2), "the send waits only for the first sync");
    assert!(assert_stale(&counter).await.contains("incarnation of the node is unknown"));
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_reference_survives_a_panic_but_not_a_permanent_failure() {
    let server =
        || CounterServer::new(Count::default).restart(RestartPolicy { intensity: 1, ..Default::default() });
    // `furnish` configures each node's builder.
    let mesh = Mesh::builder().furnish(move |_, node| node.serve(server())).build().await;
    let remote = counter_of(&mesh, 0);
    let counter = remote.client(&mesh.node(1));
    counter.add(7).await.unwrap();
    assert_eq!(counter.explode().await.unwrap_err().reason(), Reason::Panicked);
    assert_eq!(counter.add(1).await.unwrap(), 1, "the state is new");

    counter.explode().await.unwrap_err();
    until(TIMEOUT, || mesh.node(1).directory().snapshot().endpoints("remote.Counter").len() == 2).await;
    assert_stale(&counter).await;
    assert_stale(&remote.client(&mesh.node(0))).await;
    assert_eq!(mesh.node(0).remote::<CounterClient>(), None);
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_call_waits_for_a_service_that_warms_up() {
    let warm_up = async |_| {
        sleep(Duration::from_secs(8)).await;
        Ok::<_, String>(())
    };
    let server = move || CounterServer::new(Count::default).ready_when(warm_up);
    let mesh = Mesh::builder().furnish(move |_, node| node.serve(server())).build().await;
    let (remote, started_at) = (counter_of(&mesh, 0), Instant::now());
    let [here, there] = [0, 1].map(|number| remote.client(&mesh.node(number)).place());
    assert_eq!(tokio::join!(here, there), (Ok("node-0/".to_owned()), Ok("node-0/".to_owned())));
    assert!(started_at.elapsed() > Duration::from_secs(3));
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_reference_to_an_entity_has_its_key_and_is_stale_once_the_key_has_moved() {
    let server = || CounterServer::per_key(|_| Count::default()).idle_timeout(Duration::from_secs(5));
    let mesh = Mesh::builder().furnish(move |_, node| node.serve(server())).build().await;
    let instances = |node: &Node| node.directory().snapshot().endpoints("remote.Counter").len();
    assert!(mesh.nodes().iter().all(|node| instances(node) == 3), "a built mesh has all its instances");
    mesh.stop(2).await;
    mesh.agree(TIMEOUT).await;
    let (counters, mut entities) = (mesh.client::<CounterClient>(0), Vec::new());
    for key in (0..24).map(|number| format!("a/#@{number}")) {
        let remote = counters.by_key(&key).myself().await.unwrap();
        assert_eq!(remote.key(), Some(&*key));
        assert_eq!(counters.by_key(&key).remote().await.unwrap(), remote);
        assert_eq!(remote.client(&mesh.node(1)).add(3).await.unwrap(), 3);
        assert_eq!(counters.by_key(&key).add(1).await.unwrap(), 4);
        entities.push((key, remote));
    }
    sleep(Duration::from_secs(15)).await;
    assert_eq!(entities[0].1.client(&mesh.node(1)).add(1).await.unwrap(), 1, "passivated and reactivated");

    mesh.restart(2).await;
    until(TIMEOUT, || mesh.nodes().iter().all(|node| instances(node) == 3)).await;
    let mut moved = 0;
    for (key, remote) in &entities {
        let (place, entity) = (counters.by_key(key).place().await.unwrap(), remote.client(&mesh.node(1)));
        if place.starts_with("node-2") {
            moved += 1;
            assert_eq!(assert_stale(&entity).await, "the reference is stale: its key belongs to node-2 now");
        } else {
            assert_eq!(entity.place().await.unwrap(), place);
        }
    }
    assert!((1..entities.len()).contains(&moved), "{moved}");
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_reference_does_not_bypass_authorization() {
    let mesh = counters().await;
    let node = mesh.node(0);
    let callback = node.callback(CounterServer::new(Count::default)).await.unwrap();
    for remote in [counter_of(&mesh, 0), callback.remote()] {
        node.authorize_by(Rules::new().allow(["*"], ["remote.Counter/*"]).unwrap());
        let [allowed, other] = [1, 2].map(|number| remote.client(&mesh.node(number)));
        assert_eq!(other.add(1).await.unwrap(), 1);
        node.authorize_by(Rules::new().allow(["node/node-1"], ["remote.Counter/*"]).unwrap());
        assert_eq!(other.add(1).await.unwrap_err().reason(), Reason::Refused);
        assert_eq!(allowed.add(1).await.unwrap(), 2);
    }
    drop((callback, node));
    mesh.shutdown().await;
}
