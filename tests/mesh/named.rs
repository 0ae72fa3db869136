//! Several services of one contract, each under a name of its own.

use qmesh::{Context, NodeBuilder, Outcome, Reason, Rules, ServiceClient, StartError, layer::Request};
use qmesh_tests::{
    TestMesh,
    accounts::{self, AccountClient, Store},
    secs, watch,
};

#[qmesh::service(name = "tests.Region")]
pub(crate) trait Region {
    async fn name(&self) -> String;
    #[oneway]
    async fn note(&mut self, text: String);
    /// Calls `name` on the service that is served under this name.
    async fn ask(&self, cx: &Context, name: String) -> String;
    /// Never responds.
    async fn stay(&self);
}

struct RegionService(&'static str);

impl Region for RegionService {
    async fn name(&self) -> String {
        self.0.to_owned()
    }

    async fn note(&mut self, _text: String) {}

    async fn ask(&self, cx: &Context, name: String) -> String {
        cx.client_named::<RegionClient>(&name).name().await.unwrap_or_default()
    }

    async fn stay(&self) {
        std::future::pending().await
    }
}

fn regions(node: NodeBuilder) -> NodeBuilder {
    node.serve(RegionServer::new(|| RegionService("eu")).named("region.eu"))
        .serve(RegionServer::new(|| RegionService("us")).named("region.us"))
        .serve(RegionServer::new(|| RegionService("all")))
}

#[tokio::test(start_paused = true)]
async fn one_node_serves_one_contract_under_several_names() {
    let mesh = TestMesh::new();
    // `host_and_guest` starts the serving node `node-0` and the calling node `guest`.
    let nodes = mesh.host_and_guest(regions).await;
    for node in &nodes {
        let client = |name| node.client_named::<RegionClient>(name);
        assert_eq!(client("region.eu").name().await.unwrap(), "eu");
        assert_eq!(client("region.us").name().await.unwrap(), "us");
        assert_eq!(node.client::<RegionClient>().name().await.unwrap(), "all");
        assert_eq!(
            client("region.eu").ask("region.us").await.unwrap(),
            "us",
            "a handler can call a service by name"
        );
        client("region.us").note("hello").await.unwrap();

        let names: Vec<_> = node.services().into_iter().map(|service| service.name).collect();
        assert_eq!(names, ["region.eu", "region.us", "tests.Region"]);
    }
    let paths: Vec<_> = nodes[0].tree().into_iter().map(|actor| actor.path).collect();
    assert!(paths.contains(&"node/service/region.eu".to_owned()), "{paths:?}");
    let loads: Vec<_> = nodes[0].traffic().services.into_iter().map(|load| load.service).collect();
    assert_eq!(loads, ["region.eu", "region.us", "tests.Region"]);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn failures_traces_and_traffic_have_the_name_of_the_service() {
    let mesh = TestMesh::new();
    let nodes = mesh.host_and_guest(regions).await;
    // The first call of `traffic` makes the node start measuring its calls.
    assert_eq!(nodes[0].traffic().flows, []);
    let region = nodes[1].client_named::<RegionClient>("region.eu");
    region.ask("region.us").await.unwrap();
    let failure = region.stay().timeout(secs(1)).await.unwrap_err();
    assert!(failure.to_string().starts_with("region.eu/stay at node-0: "), "{failure}");
    assert_eq!(failure.service(), "region.eu");
    let traces = nodes[0].traces(&qmesh::diagnostics::TraceFilter::default());
    assert!(traces.iter().any(|trace| trace.service == "region.eu"), "{traces:?}");
    let flows = nodes[0].traffic().flows;
    let flow = flows.iter().find(|flow| flow.service == "region.us").expect("the handler's call has a flow");
    assert_eq!(flow.from, "region.eu");
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn entities_call_under_the_name_of_their_service() {
    let (saved, others) = (Store::default(), Store::default());
    let node = TestMesh::new().node("node-0").serve(accounts::server(&saved).named("bank.eu"));
    let node = node.serve(accounts::server(&others)).start().await.unwrap();
    // The first call of `traffic` makes the node start measuring its calls.
    assert_eq!(node.traffic().flows, []);
    let ada = node.client_named::<AccountClient>("bank.eu").by_key("ada");
    assert_eq!(ada.ask("bob").await.unwrap(), 0);
    let flows = node.traffic().flows;
    let flow =
        flows.iter().find(|flow| flow.service == "tests.Account").expect("the entity's call has a flow");
    assert_eq!(flow.from, "bank.eu");
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn rules_and_layers_know_the_name_of_the_service() {
    let mesh = TestMesh::new();
    let rules = Rules::new().allow(["*"], ["region.eu/*"]).unwrap();
    let nodes = mesh.host_and_guest(|node| regions(node).authorize_by(rules)).await;
    let client = |name| nodes[1].client_named::<RegionClient>(name);
    assert_eq!(client("region.eu").name().await.unwrap(), "eu");
    let failure = client("region.us").name().await.unwrap_err();
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotExecuted, Reason::Refused));
    assert!(failure.detail().contains("region.us/name"), "{failure}");

    let layer = tower::util::MapRequestLayer::new(|request: Request| {
        assert_eq!((request.service(), request.service_name()), ("tests.Region", "region.eu"));
        request
    });
    assert_eq!(client("region.eu").layer(layer).name().await.unwrap(), "eu");
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_wrong_name_is_refused_with_the_reason() {
    let mesh = TestMesh::new();
    let start = async |names: &[&str]| {
        let serve = |node: NodeBuilder, name: &&str| {
            node.serve(RegionServer::new(|| RegionService("one")).named(*name))
        };
        names.iter().fold(mesh.node("node-0"), serve).start().await.unwrap_err()
    };
    let StartError::Service { name, reason } = start(&["region eu"]).await else { panic!() };
    assert_eq!(name, "tests.Region");
    assert!(reason.contains("`region eu` is not a valid service name"), "{reason}");
    let twice = start(&["region.eu", "region.eu"]).await.to_string();
    assert_eq!(twice, "service tests.Region: region.eu is already served");

    let node = mesh.node("node-0").start().await.unwrap();
    let call = node.client_named::<RegionClient>("region/eu").name();
    let failure = tokio::time::timeout(secs(1), call).await.expect("the call fails immediately").unwrap_err();
    assert!(failure.detail().contains("`region/eu` is not a valid service name"), "{failure}");
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_client_still_works_after_thousands_of_clients_with_other_names() {
    let mesh = TestMesh::new();
    let nodes = mesh.host_and_guest(regions).await;
    let long_lived = nodes[1].client_named::<RegionClient>("region.eu");
    for number in 0..2000 {
        let client = nodes[1].client_named::<RegionClient>(&format!("region.{number}"));
        client.name().fail_fast().await.unwrap_err();
    }
    assert_eq!(long_lived.name().await.unwrap(), "eu");
    watch::endpoints(&nodes[1], "region.eu", 1).await;
    TestMesh::shut_down(nodes).await;
}
