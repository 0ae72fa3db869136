//! The findings of `qmesh doctor` for each fault. A healthy mesh has none.

use qmesh::{
    Address, Authority, Code, Config, Context, Identity, MemoryNetwork, Node, RestartPolicy, Status,
    diagnostics::Finding, testing::Mesh,
};
use qmesh_tests::{Background, EXPECTED_PANIC, expect_panics, millis, secs, spawn, work};
use tokio::time::sleep;

#[qmesh::service(name = "tests.Stock")]
pub(crate) trait Stock {
    /// Fails on the nodes whose names begin with `broken`.
    #[idempotent]
    async fn level(&self, cx: &Context, broken: String) -> Result<u32, Status>;
    #[idempotent]
    async fn find(&self) -> Result<u32, Status>;
    async fn crash(&mut self) -> u32;
}

struct StockService;

impl Stock for StockService {
    async fn level(&self, cx: &Context, broken: String) -> Result<u32, Status> {
        sleep(millis(1)).await;
        if cx.node().starts_with(&broken) {
            Err(Status::new(Code::Unavailable, "no database"))
        } else {
            Ok(1)
        }
    }

    async fn find(&self) -> Result<u32, Status> {
        Err(Status::new(Code::NotFound, "no such item"))
    }

    async fn crash(&mut self) -> u32 {
        panic!("{EXPECTED_PANIC}")
    }
}

/// Starts a mesh in which nodes 0 to 2 serve, and node 3 only calls.
async fn mesh(config: Config) -> Mesh {
    // `furnish` configures each node whenever that node starts or restarts.
    let mesh = Mesh::builder().nodes(4).config(config).furnish(|site, node| match site.number() {
        3 => node,
        _ => node
            .serve(work::server())
            .serve(StockServer::new(|| StockService).restart(RestartPolicy::forever())),
    });
    let mesh = mesh.build().await;
    sleep(secs(2)).await;
    mesh
}

async fn assert_no_findings(node: &Node) {
    assert_eq!(node.diagnose().await.findings, []);
}

async fn findings_of_kind(node: &Node, kind: &str) -> Vec<Finding> {
    node.diagnose().await.findings.into_iter().filter(|finding| finding.kind == kind).collect()
}

/// The subjects of the findings of one kind.
async fn subjects(node: &Node, kind: &str) -> Vec<String> {
    findings_of_kind(node, kind).await.into_iter().map(|finding| finding.about).collect()
}

#[tokio::test(start_paused = true)]
async fn a_rolling_restart_under_load_and_application_errors_cause_no_findings() {
    let mesh = mesh(Config::lan()).await;
    let (work, stock) = (mesh.client::<work::WorkClient>(3), mesh.client::<StockClient>(3));
    // The calls last seven seconds, so that each drain spans several checks.
    let load = Background::start(12, millis(100), move || {
        let (work, stock) = (work.clone(), stock.clone());
        async move {
            stock.find().await.unwrap_err();
            work.pause(7000_u64).await
        }
    });
    let restarts = async {
        for number in 0..3 {
            sleep(secs(8)).await;
            mesh.stop(number).await;
            sleep(secs(30)).await;
            mesh.restart(number).await;
        }
        sleep(secs(20)).await;
    };
    let checks = async {
        loop {
            assert_no_findings(&mesh.node(3)).await;
            sleep(millis(500)).await;
        }
    };
    tokio::select! {
        biased;
        () = restarts => load.wait_for_answers(10).await,
        () = checks => {}
    }
}

#[tokio::test(start_paused = true)]
async fn a_partial_partition_is_found_at_every_moment_until_it_heals() {
    for (config, is_one_way) in [(Config::lan(), false), (Config::lan(), true), (Config::wan(), false)] {
        let mesh = mesh(config).await;
        if is_one_way {
            mesh.cut_one_way(0, 1)
        } else {
            mesh.cut(0, 1)
        }
        let end = mesh.elapsed() + secs(80);
        while mesh.elapsed() < end {
            let node = mesh.node(3);
            let findings = spawn(async move { node.diagnose().await.findings }).await.unwrap();
            let names_both = |one: &Finding| one.what.contains("node-0") && one.what.contains("node-1");
            assert!(findings.iter().any(names_both), "at {:?}: {findings:#?}", mesh.elapsed());
        }
        mesh.heal();
        sleep(secs(90)).await;
        assert_no_findings(&mesh.node(3)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_restart_loop_is_a_finding_while_it_lasts_but_one_panic_is_not() {
    expect_panics();
    let mesh = mesh(Config::lan()).await;
    let (node, stock) = (mesh.node(3), mesh.client::<StockClient>(3));
    stock.crash().await.unwrap_err();
    assert_eq!(findings_of_kind(&node, "restart_loop").await, []);
    for _ in 0..9 {
        stock.crash().await.unwrap_err();
    }
    let loops = findings_of_kind(&node, "restart_loop").await;
    assert!(
        loops[0].about.starts_with("tests.Stock on node-") && loops[0].what.contains("panicked"),
        "{loops:?}"
    );
    sleep(secs(40)).await;
    assert_eq!(findings_of_kind(&node, "restart_loop").await, []);
}

#[tokio::test(start_paused = true)]
async fn a_dead_node_is_remembered_through_a_rolling_restart_until_it_is_back_or_forgotten() {
    let mesh = mesh(Config::lan()).await;
    mesh.crash(3);
    sleep(secs(120)).await;
    for number in 0..3 {
        mesh.stop(number).await;
        mesh.restart(number).await;
        sleep(secs(3)).await;
    }
    let node = mesh.node(0);
    let dead = findings_of_kind(&node, "gone").await;
    assert!(matches!(&dead[..], [one] if one.what.starts_with("node-3 stopped responding 2m")), "{dead:?}");
    mesh.restart(3).await;
    sleep(secs(10)).await;
    assert!(!node.forget("node-3").await, "a live node cannot be forgotten");
    assert_no_findings(&node).await;

    mesh.crash(3);
    sleep(secs(20)).await;
    assert_eq!(subjects(&node, "gone").await, ["node-3"]);
    mesh.cut(0, 1);
    assert!(node.forget("node-3").await);
    sleep(secs(10)).await;
    mesh.heal();
    sleep(secs(30)).await;
    assert_no_findings(&mesh.node(1)).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_left_during_a_partition_is_not_dead() {
    let mesh = mesh(Config::lan()).await;
    (1..4).for_each(|other| mesh.cut(0, other));
    sleep(secs(20)).await;
    mesh.stop(3).await;
    sleep(secs(60)).await;
    mesh.heal();
    sleep(secs(40)).await;
    assert_no_findings(&mesh.node(0)).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_node_with_the_same_services_replaces_one_dead_node() {
    let (network, identity) =
        (MemoryNetwork::new(7), Identity::issued_by(&Authority::ephemeral("home").unwrap()));
    let start = async |name: &str, serves: bool| {
        let node =
            Node::builder(name).identity(identity.clone()).memory(&network).seed(Address::memory("hub"));
        let node = if serves { node.serve(work::server()) } else { node }.start().await.unwrap();
        sleep(secs(5)).await;
        node
    };
    let (hub, _sibling) = (start("hub", false).await, start("sibling", true).await);
    let mut victims = Vec::new();
    for (name, serves) in [("first", true), ("second", true), ("gateway", false)] {
        victims.push(start(name, serves).await);
    }
    for node in victims {
        network.crash(node.name());
        drop(node);
        sleep(secs(20)).await;
    }
    let _with_other_services = start("load", false).await;
    assert_eq!(subjects(&hub, "gone").await, ["first", "gateway", "second"]);
    let _replacements = (start("third", true).await, start("gateway-2", false).await);
    assert_eq!(subjects(&hub, "gone").await, ["second"]);
    let _last = start("fourth", true).await;
    assert_no_findings(&hub).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_starts_without_its_peers_is_alone_until_they_are_forgotten() {
    let mesh = mesh(Config::lan()).await;
    (0..4).for_each(|number| mesh.crash(number));
    mesh.restart(3).await;
    sleep(secs(30)).await;
    let node = mesh.node(3);
    let alone = findings_of_kind(&node, "alone").await;
    assert!(matches!(&alone[..], [one] if one.what.ends_with("without node-0, node-1, node-2")), "{alone:?}");
    for name in ["node-0", "node-1", "node-2"] {
        assert!(node.forget(name).await);
    }
    assert_eq!(findings_of_kind(&node, "alone").await, []);
}

/// Makes 500 calls, which fail on the nodes whose names begin with the prefix `broken`. Returns how many
/// calls failed.
async fn call_levels(mesh: &Mesh, broken: &str) -> usize {
    let (stock, mut failed) = (mesh.client::<StockClient>(3), 0);
    for _ in 0..500 {
        failed += usize::from(stock.level(broken).await.is_err());
        sleep(millis(100)).await;
    }
    failed
}

#[tokio::test(start_paused = true)]
async fn an_ejected_instance_is_found_until_it_is_restored() {
    let mesh = mesh(Config::lan()).await;
    call_levels(&mesh, "node-1").await;
    let ejected = findings_of_kind(&mesh.node(0), "ejected").await;
    let what = "tests.Stock on node-1 was ejected by node-3 ";
    assert!(matches!(&ejected[..], [one] if one.what.starts_with(what)), "{ejected:?}");
    for _ in 0..3 {
        assert_eq!(call_levels(&mesh, "none").await, 0);
    }
    assert_no_findings(&mesh.node(0)).await;
}

#[tokio::test(start_paused = true)]
async fn calls_that_fail_or_time_out_at_all_instances_are_found() {
    let mesh = mesh(Config::lan()).await;
    assert_eq!(call_levels(&mesh, "node").await, 500);
    mesh.client::<work::WorkClient>(2).pause(5000_u64).timeout(secs(1)).await.unwrap_err();
    let failing = findings_of_kind(&mesh.node(0), "failing_calls").await;
    assert!(failing[0].what.starts_with("500 calls of tests.Stock from node-3 failed"), "{failing:?}");
    assert!(failing[1].what.starts_with("1 call of tests.Work from node-2 failed"), "{failing:?}");
    sleep(secs(30)).await;
    assert_no_findings(&mesh.node(0)).await;
}

#[tokio::test]
#[cfg(target_os = "linux")]
async fn small_udp_buffers_are_reported_only_once_packets_are_dropped() {
    const DATAGRAM_BYTES: usize = 30_000;
    let limit = std::fs::read_to_string("/proc/sys/net/core/rmem_max").unwrap();
    let limit: usize = limit.trim().parse().unwrap();
    let mut config = Config::default();
    config.quic.udp_buffer = limit + 1;
    let node = qmesh_tests::TestMesh::new().quic_node("cellar", None).config(config).start().await.unwrap();
    assert_no_findings(&node).await;

    // The node runs on this thread, so it reads nothing during the burst.
    let Address::Quic { port, .. } = node.addresses()[0] else { panic!("{:?}", node.addresses()) };
    let sender = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    for _ in 0..2 * limit / DATAGRAM_BYTES + 100 {
        sender.send_to(&[0; DATAGRAM_BYTES], ("127.0.0.1", port)).unwrap();
    }
    let found = findings_of_kind(&node, "dropped_packets").await;
    let [finding] = &found[..] else { panic!("{found:?}") };
    assert_eq!(finding.about, "cellar");
    assert!(finding.advice.contains(&format!("net.core.rmem_max={}", limit + 1)), "{finding:?}");
    node.shutdown().await;
}
