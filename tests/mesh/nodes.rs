//! Several nodes in one process, and their shutdown.

use qmesh::{Address, Identity, Node, Outcome, StartError};
use qmesh_tests::{
    TestMesh, millis, secs, spawn, watch,
    work::{self, WorkClient},
};
use tokio::time::Instant;

#[tokio::test(start_paused = true)]
async fn two_meshes_in_one_process_are_independent() {
    let (one, other) = (TestMesh::new(), TestMesh::new());
    let one = [
        one.node("node-0").serve(work::server()).start().await.unwrap(),
        one.node("b").start().await.unwrap(),
    ];
    let other = [other.node("node-0").start().await.unwrap(), other.node("b").start().await.unwrap()];
    watch::converged(&one, secs(10)).await;
    watch::converged(&other, secs(10)).await;
    assert_eq!(one[1].client::<WorkClient>().whoami().await.unwrap(), "node-0");
    let failure = other[1].client::<WorkClient>().whoami().timeout(secs(1)).await.unwrap_err();
    assert_eq!(failure.outcome(), Outcome::NotSent, "{failure}");
    TestMesh::shut_down(one.into_iter().chain(other)).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_dropped_is_like_a_killed_one() {
    let mesh = TestMesh::new();
    // The time limits below assume the `local` preset.
    let node = |name| mesh.node(name).config(qmesh::Config::local());
    let seed_node = node("node-0").start().await.unwrap();
    let dropped = node("dropped").serve(work::server()).start().await.unwrap();
    let client = seed_node.client::<WorkClient>();
    assert_eq!(client.whoami().await.unwrap(), "dropped");
    let in_flight = spawn({
        let client = client.clone();
        async move { client.add(1, 60_000).await }
    });
    // Wait until the end of the startup grace period, during which a node declares no peer dead.
    tokio::time::sleep(secs(4)).await;

    let start = Instant::now();
    drop(dropped);
    let failure = in_flight.await.unwrap().unwrap_err();
    assert_eq!(failure.outcome(), Outcome::Unknown, "{failure}");
    assert!(start.elapsed() < millis(1100), "calls fail when their session closes: {:?}", start.elapsed());
    watch::endpoints(&seed_node, "tests.Work", 0).await;
    assert!(start.elapsed() < secs(2), "{:?}", start.elapsed());

    // The name and the address of the dropped node are free again.
    let again = node("dropped").serve(work::server()).start().await.unwrap();
    assert_eq!(client.whoami().await.unwrap(), "dropped");
    TestMesh::shut_down([again, seed_node]).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_stops_with_its_last_handle_even_if_clients_remain() {
    let mesh = TestMesh::new();
    let node = mesh.node("node-0").serve(work::server()).start().await.unwrap();
    let (client, clone) = (node.client::<WorkClient>(), node.clone());
    drop(node);
    assert_eq!(client.whoami().await.unwrap(), "node-0", "a clone is the same node");
    drop(clone);
    let start = Instant::now();
    let failure = client.whoami().timeout(secs(3)).await.unwrap_err();
    assert_ne!(failure.outcome(), Outcome::Unknown, "{failure}");
    assert!(start.elapsed() <= secs(3), "{:?}", start.elapsed());
}

#[tokio::test]
async fn a_stopped_node_frees_its_address_although_its_clients_still_exist() {
    let mesh = TestMesh::new();
    let node = mesh.node("node-0").serve(work::server()).start().await.unwrap();
    let client = node.client::<WorkClient>();
    node.shutdown().await;
    mesh.node("node-0").start().await.unwrap().shutdown().await;

    let first = mesh.quic_node("first", None).start().await.unwrap();
    let (address, second_client) = (first.addresses().remove(0), first.client::<WorkClient>());
    first.shutdown().await;
    // The socket closes only when quinn's task notices that its endpoint is gone, so retry the start.
    let second = || mesh.quic_node("second", None).listen(address.clone());
    TestMesh::start_once_free(second).await.shutdown().await;
    drop((client, second_client, node, first));
}

#[tokio::test]
async fn a_node_waits_for_the_shutdown_of_its_predecessor() {
    let directory = tempfile::tempdir().unwrap();
    let start = || Box::pin(Node::builder("twin").identity(Identity::dev(directory.path()).unwrap()).start());
    let first = start().await.unwrap();
    let ((), second) = tokio::join!(first.shutdown(), async {
        qmesh::NodeRef::from(&first).draining().await;
        start().await.unwrap()
    });
    assert_eq!(second.id(), first.id());
    second.shutdown().await;
}

#[tokio::test]
async fn two_nodes_with_one_data_directory_and_name_are_refused_with_a_reason() {
    let directory = tempfile::tempdir().unwrap();
    let builder = |name: &str| {
        let identity = Identity::dev(directory.path()).unwrap();
        Node::builder(name).identity(identity)
    };
    let first = builder("twin").start().await.unwrap();
    let other = builder("other").start().await.unwrap();
    let error = builder("twin").start().await.unwrap_err();
    assert!(matches!(error, StartError::DataDir(_)), "{error:?}");
    let message = error.to_string();
    assert!(message.contains("`twin` is already running") && message.contains("another name"), "{message}");

    // Nodes of one data directory find each other without a seed.
    watch::until(&other, secs(10), "both nodes are listed", |view| view.nodes().len() == 2).await;
    first.shutdown().await;
    let again = builder("twin").start().await.unwrap();
    again.shutdown().await;
    other.shutdown().await;
}

#[tokio::test]
async fn two_nodes_on_one_address_are_refused_with_a_reason() {
    let mesh = TestMesh::new();
    let first = mesh.quic_node("first", None).start().await.unwrap();
    let address: Address = first.addresses().remove(0);
    let error = mesh.quic_node("second", None).listen(address.clone()).start().await.unwrap_err();
    assert!(matches!(error, StartError::Bind(_)), "{error:?}");
    assert!(error.to_string().contains(&address.to_string()), "{error}");
    first.shutdown().await;
}

/// Compares the actors of two meshes: one without any service, and one in which `node-0` has a service that
/// has not been called yet.
#[tokio::test(start_paused = true)]
async fn an_unused_remote_service_needs_no_actor_and_no_channel() {
    let paths = |node: &Node| node.tree().into_iter().map(|actor| actor.path).collect::<Vec<_>>();
    let mut trees = Vec::new();
    for serves in [false, true] {
        let mesh = TestMesh::new();
        let host = mesh.node("node-0");
        let host = if serves { host.serve(work::server()) } else { host }.start().await.unwrap();
        let nodes = [host, mesh.node("guest").start().await.unwrap()];
        watch::converged(&nodes, secs(10)).await;
        watch::endpoints(&nodes[1], "tests.Work", usize::from(serves)).await;
        trees.push([paths(&nodes[0]).len() - usize::from(serves), paths(&nodes[1]).len()]);
        if serves {
            nodes[1].client::<WorkClient>().whoami().await.unwrap();
            assert_eq!(
                paths(&nodes[1]).len(),
                trees[1][1] + 1,
                "a call adds one channel: {:#?}",
                paths(&nodes[1])
            );
        }
        TestMesh::shut_down(nodes).await;
    }
    assert_eq!(trees[0], trees[1]);
}
