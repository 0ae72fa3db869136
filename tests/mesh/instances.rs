//! Clients that select one instance, and clients that call all instances.

use qmesh::{Node, Outcome, Reason, Receiver, ServiceClient, calls::FromNode};
use qmesh_tests::{
    TestMesh, millis, secs, spawn, watch,
    work::{self, WorkClient},
};
use tower::layer::util::Identity;

#[qmesh::service(name = "tests.Instance")]
pub(crate) trait Instance {
    /// Returns the name of the node that serves.
    async fn name(&self, cx: &qmesh::Context) -> String;
    #[oneway]
    async fn add(&mut self, number: u64);
    async fn sum(&self) -> u64;
    /// Returns the name of the node that serves, and each number.
    async fn tour(&self, cx: &qmesh::Context, numbers: Receiver<u64>) -> Receiver<String>;
}

#[derive(Default)]
struct Sum(u64);

impl Instance for Sum {
    async fn name(&self, cx: &qmesh::Context) -> String {
        cx.node().to_owned()
    }

    async fn add(&mut self, number: u64) {
        self.0 += number;
    }

    async fn sum(&self) -> u64 {
        self.0
    }

    async fn tour(&self, cx: &qmesh::Context, numbers: Receiver<u64>) -> Receiver<String> {
        let name = cx.node().to_owned();
        numbers.map(move |number| format!("{name} {number}"))
    }
}

/// Starts three serving nodes.
async fn three_instances(mesh: &TestMesh) -> [Node; 3] {
    let host = async |name| {
        let builder = mesh.node(name).serve(InstanceServer::new(Sum::default));
        builder.serve(work::server()).start().await.unwrap()
    };
    let nodes = [host("node-0").await, host("node-1").await, host("node-2").await];
    watch::converged(&nodes, secs(10)).await;
    nodes
}

#[tokio::test(start_paused = true)]
async fn a_client_for_a_named_node_calls_only_that_instance() {
    let mesh = TestMesh::new();
    let nodes = three_instances(&mesh).await;
    let instance = nodes[0].client::<InstanceClient>();
    // The first node is also the caller, so its calls are local.
    for (node, number) in nodes.iter().zip(1..) {
        let names = [node.name().to_owned(), node.id().to_string()];
        for at in names.map(|name| instance.at(&name)) {
            for at in [at.clone(), at.pinned(), at.layer(Identity::new()), instance.pinned().at(node.name())]
            {
                for _ in 0..4 {
                    assert_eq!(at.name().await.unwrap(), node.name());
                }
                at.add(number).await.unwrap();
                at.add(number).try_send().unwrap();
                let tour = at.tour(Receiver::of([7])).await.unwrap();
                assert_eq!(tour.collect().await.unwrap(), [format!("{} 7", node.name())]);
            }
        }
        assert_eq!(
            instance.at(node.name()).sum().await.unwrap(),
            16 * number,
            "only this instance got the sends"
        );
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn an_instance_of_weight_0_is_called_only_by_name() {
    let mesh = TestMesh::new();
    let spare = mesh.node("spare").serve(work::server().weight(0)).start().await.unwrap();
    let nodes = [mesh.node("node-0").serve(work::server()).start().await.unwrap(), spare];
    let guest = mesh.node("guest").start().await.unwrap();
    watch::endpoints(&guest, "tests.Work", 2).await;
    let work = guest.client::<WorkClient>();
    for _ in 0..20 {
        assert_eq!(work.whoami().await.unwrap(), "node-0");
    }
    assert_eq!(work.at("spare").whoami().await.unwrap(), "spare");
    TestMesh::shut_down(nodes.into_iter().chain([guest])).await;
}

#[tokio::test(start_paused = true)]
async fn a_call_to_a_missing_node_names_that_node() {
    let mesh = TestMesh::new();
    let nodes = three_instances(&mesh).await;
    let guest = mesh.node("guest").start().await.unwrap();
    watch::endpoints(&guest, "tests.Work", 3).await;
    let work = guest.client::<WorkClient>();
    let failure = work.at("nobody").whoami().timeout(secs(1)).await.unwrap_err();
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotSent, Reason::NoEndpoint));
    let text = "tests.Work/whoami: not sent: nobody is not in the mesh, and cannot offer tests.Work; it is \
                offered by node-0, node-1, node-2";
    assert_eq!(failure.to_string(), text);
    let failure = work.at("guest").whoami().fail_fast().await.unwrap_err();
    assert!(failure.detail().starts_with("guest does not offer tests.Work"), "{failure}");
    TestMesh::shut_down(nodes.into_iter().chain([guest])).await;
}

#[tokio::test(start_paused = true)]
async fn a_call_waits_for_its_node_and_finds_it_after_a_restart() {
    let mesh = TestMesh::new();
    let nodes = three_instances(&mesh).await;
    let at = nodes[0].client::<WorkClient>().at("node-2");
    assert_eq!(at.whoami().await.unwrap(), "node-2");
    let [first, second, third] = nodes;
    third.shutdown().await;
    let waiting = spawn(async move { at.whoami().timeout(secs(30)).await });
    tokio::time::sleep(millis(500)).await;
    assert!(!waiting.is_finished(), "no other instance accepts the call");
    let again = TestMesh::start_once_free(|| mesh.node("node-2").serve(work::server())).await;
    assert_eq!(waiting.await.unwrap().unwrap(), "node-2");
    TestMesh::shut_down([first, second, again]).await;
}

#[tokio::test(start_paused = true)]
async fn each_calls_every_instance_and_labels_the_responses_by_node() {
    let mesh = TestMesh::new();
    let nodes = three_instances(&mesh).await;
    let instance = nodes[1].client::<InstanceClient>();
    let names = instance.each(|one| async move { one.name().await }).await;
    let names: Vec<_> = names.into_iter().map(|FromNode { node, answer }| (node, answer.unwrap())).collect();
    let same = |name: &str| (name.to_owned(), name.to_owned());
    assert_eq!(names, [same("node-0"), same("node-1"), same("node-2")]);

    let [first, second, third] = nodes;
    drop(third);
    let sums = instance.each(|one| one.sum().timeout(secs(1))).await;
    let answered: Vec<_> = sums.iter().map(|one| (one.node.as_str(), one.answer.is_ok())).collect();
    assert_eq!(answered, [("node-0", true), ("node-1", true), ("node-2", false)], "the lost node is listed");
    let at = instance.at("node-0").each(|one| one.sum()).await;
    assert_eq!(at, [FromNode { node: "node-0".to_owned(), answer: Ok(0) }]);
    let nobody = first.client_named::<InstanceClient>("tests.nobody").each(|one| one.sum()).await;
    assert_eq!(nobody, []);
    TestMesh::shut_down([first, second]).await;
}
