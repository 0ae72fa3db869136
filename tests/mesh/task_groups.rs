//! A program's own loops and connections in the supervision tree, and the reports of panics.

use std::future::pending;

use qmesh::{
    Context, Node, NodeRef,
    diagnostics::{ActorInfo, ActorState, Finding, MeshEvent},
    server::TaskGroup,
    testing::Mesh,
};
use qmesh_tests::{EXPECTED_PANIC, expect_panics, millis, secs};
use tokio::time::{sleep, timeout};

#[qmesh::service(name = "tests.Kiln")]
trait Kiln {
    async fn start_loop(&self, cx: &Context) -> bool;
    async fn panic_in_task(&self, cx: &Context) -> bool;
    async fn panic(&mut self) -> bool;
}

struct Service;

impl Kiln for Service {
    async fn start_loop(&self, cx: &Context) -> bool {
        cx.supervise("fan", pending::<()>);
        true
    }

    async fn panic_in_task(&self, cx: &Context) -> bool {
        cx.spawn(fail());
        true
    }

    async fn panic(&mut self) -> bool {
        fail().await;
        true
    }
}

async fn fail() {
    sleep(millis(1)).await;
    panic!("{EXPECTED_PANIC}");
}

async fn mesh() -> Mesh {
    expect_panics();
    let builder = Mesh::builder().nodes(2).furnish(|site, node| match site.number() {
        0 => node.serve(KilnServer::new(|| Service)),
        _ => node,
    });
    builder.build().await
}

fn row(node: &Node, name: &str) -> Option<ActorInfo> {
    node.tree().into_iter().find(|actor| actor.path == format!("node/{name}"))
}

/// The findings of a kind, as the other node sees them.
async fn findings(mesh: &Mesh, kind: &str) -> Vec<Finding> {
    mesh.node(1).diagnose().await.findings.into_iter().filter(|finding| finding.kind == kind).collect()
}

async fn events(node: &Node, kind: &str) -> Vec<MeshEvent> {
    let mut events = node.events();
    let mut found = Vec::new();
    while let Ok(Some(happened)) = timeout(millis(1), events.next()).await {
        found.extend(Some(happened.event).filter(|event| event.kind() == kind));
    }
    found
}

#[tokio::test(start_paused = true)]
async fn a_loop_that_keeps_panicking_backs_off_and_leaves_the_node_running() {
    let mesh = mesh().await;
    let node = mesh.node(0);
    let in_future = node.supervise("future", fail);
    let in_factory = node.supervise("factory", || -> std::future::Pending<()> { panic!("{EXPECTED_PANIC}") });
    sleep(secs(60)).await;
    for name in ["future", "factory"] {
        let row = row(&node, name).unwrap();
        assert!(row.state == ActorState::Restarting && (10..60).contains(&row.restarts), "{row:?}");
    }
    let loops = findings(&mesh, "restart_loop").await;
    assert!(loops.len() == 2 && loops[0].what.contains(EXPECTED_PANIC), "{loops:?}");
    assert!(mesh.client::<KilnClient>(1).start_loop().await.unwrap());

    in_future.abort();
    in_factory.abort();
    sleep(secs(61)).await;
    assert_eq!(mesh.node(1).diagnose().await.findings, []);
}

#[tokio::test(start_paused = true)]
async fn tasks_share_one_row_and_a_panic_ends_only_its_own() {
    let mesh = mesh().await;
    let node = mesh.node(0);
    for _ in 0..1000 {
        node.spawn_named("clients", pending());
    }
    node.spawn_named("clients", fail()).await.unwrap();
    assert_eq!(row(&node, "clients").unwrap().tasks, Some(1000));
    let found = findings(&mesh, "panicked").await;
    assert!(found[0].about == "clients on node-0" && found[0].what.ends_with(EXPECTED_PANIC), "{found:?}");
    assert_eq!(events(&node, "panicked").await.len(), 1);

    node.supervise("once", || sleep(secs(1))).await.unwrap();
    assert_eq!(row(&node, "once"), None);
    let lasting = node.supervise("lasting", pending::<()>);
    node.shutdown().await;
    assert!(lasting.await.unwrap_err().is_cancelled());
}

#[tokio::test(start_paused = true)]
async fn adopted_groups_bring_their_tasks_and_keep_apart() {
    let mesh = mesh().await;
    let node = mesh.node(0);
    for group in [TaskGroup::default(), TaskGroup::default()] {
        node.spawn(group.run(pending::<()>()));
        NodeRef::from(&node).adopt_group("pool", &group);
        NodeRef::from(&node).adopt_group("pool", &group);
    }
    assert_eq!(["pool", "pool-2", "pool-3"].map(|name| row(&node, name)?.tasks), [Some(1), Some(1), None]);
}

#[tokio::test(start_paused = true)]
async fn a_service_reports_the_panics_of_its_loops_tasks_and_handlers_but_not_to_callers() {
    let mesh = mesh().await;
    let node = mesh.node(0);
    let kiln = mesh.client::<KilnClient>(1);
    kiln.start_loop().await.unwrap();
    kiln.panic_in_task().await.unwrap();
    assert!(node.inject_panic("node/service/tests.Kiln/fan"));
    sleep(secs(1)).await;
    assert_eq!(row(&node, "service/tests.Kiln/fan").unwrap().restarts, 1);
    let service = row(&node, "service/tests.Kiln").unwrap();
    assert!(service.restarts == 0 && service.last_panic.unwrap().ends_with(EXPECTED_PANIC));

    assert!(!kiln.panic().await.unwrap_err().to_string().contains(EXPECTED_PANIC));
    sleep(secs(1)).await;
    assert_eq!(row(&node, "service/tests.Kiln/fan").unwrap().tasks, Some(0));
    let panics = events(&node, "panicked").await;
    assert!(
        panics.len() == 3 && panics.iter().all(|event| event.service() == Some("tests.Kiln")),
        "{panics:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_restart_of_the_peers_loop_repeats_no_change() {
    let mesh = mesh().await;
    let node = mesh.node(0);
    sleep(secs(1)).await;
    assert!(node.inject_panic("node/peers"));
    sleep(secs(1)).await;
    assert_eq!(row(&node, "peers").unwrap().restarts, 1);
    assert_eq!(events(&node, "joined").await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_panics_of_a_restricted_service_and_of_its_policy_quote_no_data() {
    let mesh = mesh().await;
    let node = mesh.node(0);
    let server = KilnServer::new(|| Service).named("vault").authorize(|caller, _, _| {
        assert!(caller.name() == "node-0", "{EXPECTED_PANIC}");
        qmesh::server::Decision::Allow
    });
    let _served = NodeRef::from(&node).serve(server).await.unwrap();
    node.client_named::<KilnClient>("vault").panic().await.unwrap_err();
    mesh.node(1).client_named::<KilnClient>("vault").start_loop().await.unwrap_err();
    let found = findings(&mesh, "panicked").await;
    let reports = format!("{found:?} {:?} {:?}", node.tree(), events(&node, "panicked").await);
    assert!(found.len() == 2 && !reports.contains(EXPECTED_PANIC), "{reports}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_watchdog_is_a_child_of_the_node() {
    let mesh = qmesh_tests::TestMesh::new();
    let node = mesh.node("node-0").start().await.unwrap();
    let watchdog = row(&node, "io-watchdog").unwrap();
    assert!(watchdog.kind == "thread" && watchdog.state == ActorState::Running, "{watchdog:?}");
}
