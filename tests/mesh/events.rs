//! A node reports what happens in the mesh as typed events, in order.

use futures_util::StreamExt as _;
use qmesh::{
    Address, Authority, Context, Identity, Node, Outcome, RestartPolicy,
    diagnostics::{About, Events, Happened, MeshEvent},
    server::Decision,
    testing::{Fault, Mesh},
};
use qmesh_tests::{
    EXPECTED_PANIC, TestMesh, expect_panics, millis, secs, spawn,
    stranger::{self, Stranger, frame, kind},
    watch::{self, events_until},
    work,
};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

#[qmesh::service(name = "tests.Eventful")]
pub(crate) trait Eventful {
    async fn panic(&mut self);
    async fn wait(&mut self, cx: &Context, millis: u64);
    async fn secret(&self);
}

struct Service;

impl Eventful for Service {
    async fn panic(&mut self) {
        panic!("{EXPECTED_PANIC}");
    }

    async fn wait(&mut self, _cx: &Context, millis: u64) {
        sleep(std::time::Duration::from_millis(millis)).await;
    }

    async fn secret(&self) {}
}

fn of_kind(kind: &str) -> impl Fn(&MeshEvent) -> bool {
    move |event| event.kind() == kind
}

const MEMBERSHIP_KINDS: &[&str] = &[
    "started",
    "joined",
    "restarted",
    "draining",
    "left",
    "died",
    "suspected",
    "session_up",
    "session_replaced",
    "session_down",
];

#[tokio::test(start_paused = true)]
async fn a_join_a_leave_a_kill_and_a_restart_are_reported_in_order() {
    let mesh = TestMesh::new();
    let first = mesh.node("node-0").start().await.unwrap();
    let mut events = first.events();
    let started = events_until(&mut events, MEMBERSHIP_KINDS, of_kind("started")).await;
    let MeshEvent::Started { addresses, .. } = &started[0] else { panic!("{started:?}") };
    assert_eq!(addresses, &["memory://node-0"]);

    let peer = || "node-1".to_owned();
    let joined = |node: &Node| MeshEvent::Joined {
        peer: peer(),
        id: node.id().to_string(),
        addresses: vec!["memory://node-1".to_owned()],
    };
    let up = MeshEvent::SessionUp { peer: peer(), path: "memory".to_owned(), dialled: false };

    let second = mesh.node("node-1").start().await.unwrap();
    watch::converged(&[first.clone(), second.clone()], secs(10)).await;
    assert_eq!(
        events_until(&mut events, MEMBERSHIP_KINDS, of_kind("joined")).await,
        [up.clone(), joined(&second)]
    );

    let mut leaving = second.events();
    second.shutdown().await;
    let reported = collect(&mut leaving).await;
    assert!(
        reported.iter().all(|reported| reported.event.kind() != "suspected"),
        "a leaving node suspects no peer: {reported:?}"
    );
    let gone = events_until(&mut events, MEMBERSHIP_KINDS, of_kind("session_down")).await;
    let [MeshEvent::Draining { .. }, MeshEvent::Left { .. }, MeshEvent::SessionDown { why, .. }] = &gone[..]
    else {
        panic!("{gone:?}")
    };
    assert!(why.contains("the node is stopping"), "{why}");
    assert!(gone.iter().all(|event| event.peer() == Some("node-1")), "{gone:?}");

    let third = mesh.node("node-1").start().await.unwrap();
    watch::converged(&[first.clone(), third.clone()], secs(10)).await;
    assert_eq!(events_until(&mut events, MEMBERSHIP_KINDS, of_kind("joined")).await, [up, joined(&third)]);

    // Simulate a killed process.
    mesh.network.crash("node-1");
    let dead = events_until(&mut events, MEMBERSHIP_KINDS, of_kind("died")).await;
    let kinds: Vec<_> = dead.iter().map(MeshEvent::kind).collect();
    assert_eq!(kinds, ["session_down", "suspected", "died"], "{dead:?}");
    drop(third);

    let mut rest = first.events();
    first.shutdown().await;
    let numbers: Vec<_> =
        collect(&mut rest).await.into_iter().map(|happened| (happened.seq, happened.event.kind())).collect();
    assert!(numbers.windows(2).all(|pair| pair[0].0 + 1 == pair[1].0), "{numbers:?}");
    assert_eq!(numbers.last().unwrap().1, "stopping");
    assert_eq!(rest.missed(), 0);
}

/// Collects all events until the node stops.
async fn collect(events: &mut Events) -> Vec<Happened> {
    timeout(secs(30), events.collect()).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn panics_are_reported_until_the_service_fails_permanently() {
    expect_panics();
    let mesh = TestMesh::new();
    let restart = RestartPolicy { intensity: 2, ..RestartPolicy::default() };
    let node = mesh.node("node-0").serve(EventfulServer::new(|| Service).restart(restart));
    let node = node.serve(work::server()).start().await.unwrap();
    let client = node.client::<EventfulClient>();
    for _ in 0..3 {
        assert_eq!(client.panic().await.unwrap_err().outcome(), Outcome::Unknown);
    }
    let kinds = ["service_ready", "service_restarted", "service_stopped"];
    let reported = events_until(&mut node.events(), &kinds, of_kind("service_stopped")).await;
    let service = || "tests.Eventful".to_owned();
    let why = || "a handler panicked".to_owned();
    let restarted = |restarts| MeshEvent::ServiceRestarted { service: service(), restarts, why: why() };
    assert_eq!(
        reported,
        [
            MeshEvent::ServiceReady { service: service() },
            MeshEvent::ServiceReady { service: "tests.Work".to_owned() },
            restarted(1),
            restarted(2),
            MeshEvent::ServiceStopped { service: service(), why: why() },
        ]
    );
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_service_is_reported_ready_after_its_warm_up() {
    let mesh = TestMesh::new();
    let server = EventfulServer::new(|| Service).ready_when(|_| async {
        sleep(secs(1)).await;
        Ok::<_, String>(())
    });
    let node = mesh.node("node-0").serve(server).start().await.unwrap();
    let kinds = ["service_warming", "started", "service_ready"];
    let reported = events_until(&mut node.events(), &kinds, of_kind("service_ready")).await;
    assert_eq!(reported.iter().map(MeshEvent::kind).collect::<Vec<_>>(), kinds);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn refusal_events_are_rate_limited_and_report_how_many_were_suppressed() {
    let mesh = TestMesh::new();
    let server = EventfulServer::new(|| Service).authorize(|_, _, method| match method {
        "secret" => Decision::Deny,
        _ => Decision::Allow,
    });
    // `host_and_guest` starts the serving node `node-0` and the calling node `guest`.
    let [host, guest] = mesh.host_and_guest(|host| host.serve(server)).await;
    let client = guest.client::<EventfulClient>();
    for _ in 0..50 {
        client.secret().await.unwrap_err();
    }
    sleep(secs(1)).await;
    client.secret().await.unwrap_err();
    let mut events = host.events();
    let refused = MeshEvent::CallRefused {
        service: "tests.Eventful".to_owned(),
        method: "secret".to_owned(),
        caller: "node/guest".to_owned(),
        // The CLI client on whose behalf the call was made, if any. It is unrelated to the node `guest`.
        guest: None,
    };
    // `left_out` is the number of events that the rate limit suppressed before each reported one.
    let mut left_out = Vec::new();
    while left_out.len() < 2 {
        let happened = timeout(secs(1), events.next()).await.unwrap().unwrap();
        if happened.event == refused {
            left_out.push(happened.left_out);
        }
    }
    assert_eq!(left_out, [0, 49]);
    assert_eq!(host.counts().refused_calls, 51);
    TestMesh::shut_down([host, guest]).await;
}

#[tokio::test(start_paused = true)]
async fn a_service_without_free_slots_is_reported() {
    let mesh = TestMesh::new();
    let node = mesh.node("node-0").serve(EventfulServer::new(|| Service).queue(1)).start().await.unwrap();
    let client = node.client::<EventfulClient>();
    let busy = client.clone();
    let in_flight = spawn(async move { busy.wait(1000).await });
    sleep(millis(10)).await;
    client.wait(0).timeout(millis(500)).await.unwrap_err();
    let reported =
        events_until(&mut node.events(), &["service_overloaded"], of_kind("service_overloaded")).await;
    let [MeshEvent::ServiceOverloaded { service, depth, capacity, wait_ms }] = &reported[..] else {
        panic!("{reported:?}")
    };
    assert_eq!((service.as_str(), *depth, *capacity), ("tests.Eventful", 1, 1));
    assert!(*wait_ms >= 100, "{wait_ms}");
    in_flight.await.unwrap().unwrap();
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_channel_that_is_dropped_before_its_first_frame_is_not_broken() {
    // A `Stranger` is a test peer with valid credentials that can send any bytes.
    for caller in [Stranger::in_memory, Stranger::cli_client_in_memory] {
        let mesh = TestMesh::new();
        let node = mesh.node("node-0").start().await.unwrap();
        let caller = caller(&mesh.network, &mesh.identity, "node-0").unwrap();
        // `introduce` dials the node and sends a valid hello.
        let (session, _control) = caller.introduce("tests").await.unwrap();
        let abandoned_channel = stranger::open(&*session, vec![kind::OPEN]).await.unwrap();
        sleep(millis(100)).await;
        drop(abandoned_channel);
        sleep(millis(100)).await;
        assert_eq!(node.counts().broken_channels, 0);
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn non_members_and_false_gossip_are_reported() {
    let mesh = TestMesh::new();
    let node = mesh.node("node-0").start().await.unwrap();
    let mut events = node.events();

    let liar = Stranger::in_memory(&mesh.network, &mesh.identity, "node-0").unwrap();
    let (session, _control) = liar.introduce("tests").await.unwrap();
    let _gossip = stranger::open(&*session, frame(kind::GOSSIP, b"lies")).await.unwrap();
    let reported = events_until(&mut events, &["record_rejected"], of_kind("record_rejected")).await;
    let lie =
        MeshEvent::RecordRejected { from: "stranger".to_owned(), reason: "malformed_message".to_owned() };
    assert_eq!(reported, [lie]);
    let _channel = stranger::open(&*session, frame(kind::CALL, b"no opening")).await.unwrap();
    let reported = events_until(&mut events, &["channel_broken"], of_kind("channel_broken")).await;
    let [MeshEvent::ChannelBroken { peer, why }] = &reported[..] else { panic!("{reported:?}") };
    assert!(peer == "stranger" && why.contains("0x20"), "{reported:?}");
    drop((session, liar));

    let others = Identity::issued_by(&Authority::ephemeral("others").unwrap());
    let stranger = Stranger::in_memory(&mesh.network, &others, "node-0").unwrap();
    stranger.dial().await.unwrap_err();
    let reported = events_until(&mut events, &["peer_refused"], of_kind("peer_refused")).await;
    let [MeshEvent::PeerRefused { address, why }] = &reported[..] else { panic!("{reported:?}") };
    assert!(address == "memory://stranger" && why.contains("another mesh"), "{reported:?}");
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn an_unresponsive_seed_is_reported_once() {
    let mesh = TestMesh::new();
    let node = mesh.node("node-1").start().await.unwrap();
    sleep(secs(60)).await;
    let first = mesh.node("node-0").start().await.unwrap();
    watch::converged(&[first.clone(), node.clone()], secs(30)).await;
    let mut events = node.events();
    let kinds = ["seed_silent", "seed_answers"];
    let reported = events_until(&mut events, &kinds, of_kind("seed_answers")).await;
    let [MeshEvent::SeedSilent { address, .. }, MeshEvent::SeedAnswers { address: again }] = &reported[..]
    else {
        panic!("{reported:?}")
    };
    assert_eq!((address.as_str(), again.as_str()), ("memory://node-0", "memory://node-0"));
    TestMesh::shut_down([first, node]).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_that_refuse_each_other_report_it_once() {
    let (mesh, others) = (TestMesh::new(), Identity::issued_by(&Authority::ephemeral("others").unwrap()));
    let node = mesh.node("node-0").seed(Address::memory("node-1")).start().await.unwrap();
    let other = mesh.node("node-1").identity(others).start().await.unwrap();
    sleep(secs(50)).await;
    for node in [node, other] {
        let mut events = node.events();
        node.shutdown().await;
        let mut reported = collect(&mut events).await;
        reported.retain(|reported| match &reported.event {
            MeshEvent::SeedSilent { why, .. } | MeshEvent::PeerRefused { why, .. } => why.contains("mesh"),
            _ => false,
        });
        assert_eq!(reported.len(), 1, "{reported:?}");
    }
}

/// Queries a node as the CLI does, and returns the response.
async fn query_as_cli(mesh: &TestMesh, node: &str, question: Value) -> Value {
    let cli_client = Stranger::cli_client_in_memory(&mesh.network, &mesh.identity, node).unwrap();
    let (_session, mut control) = cli_client.introduce("tests").await.unwrap();
    stranger::query(&mut control, &question).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_node_checks_its_certificate_at_once_after_a_suspend() {
    let mesh = Mesh::builder().nodes(1).build().await;
    let node = qmesh::NodeRef::from(&mesh.node(0));
    let mut events = mesh.node(0).events();
    sleep(secs(5)).await;
    let left = node.credentials().expires_at().duration_since(node.now()).unwrap();
    mesh.inject(Fault::ClockJump(0, left.as_millis().try_into().unwrap())).await;
    let warned = events_until(&mut events, &["certificate_expires"], of_kind("certificate_expires"));
    timeout(secs(2), warned).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn two_partitioned_nodes_report_each_other_unreachable() {
    let mesh = TestMesh::new();
    let names = ["node-0", "node-1", "node-2"];
    let mut nodes = Vec::new();
    for name in names {
        nodes.push(mesh.node(name).serve(work::server()).start().await.unwrap());
    }
    watch::converged(&nodes, secs(10)).await;
    // `About` is the status report of a node. `knows` lists the live nodes in its directory, and `given_up`
    // lists the services that were stopped because they failed too often.
    let about: About =
        serde_json::from_value(query_as_cli(&mesh, "node-0", json!("about")).await["about"].take()).unwrap();
    assert_eq!(
        (about.node.as_str(), about.mesh.as_str(), &about.knows[..]),
        ("node-0", "tests", &names.map(str::to_owned)[..])
    );
    assert_eq!(about.version, env!("CARGO_PKG_VERSION"));
    // The `doctor` of 0.1.4 compares this field with its own.
    assert_eq!(query_as_cli(&mesh, "node-0", json!("about")).await["about"]["version"], "0.1.0");
    assert_eq!(about.protocols, ["qmesh/1", "gossip/chitchat"]);
    assert_eq!(about.sessions.iter().map(|session| &*session.peer).collect::<Vec<_>>(), ["node-1", "node-2"]);
    assert!(
        about.certificate_expires > about.unix_ms / 1000
            && about.authority_expires >= about.certificate_expires
    );
    let [queue] = &about.queues[..] else { panic!("{about:?}") };
    assert_eq!((queue.service.as_str(), queue.ready, queue.depth), ("tests.Work", true, 0));
    assert!(
        about.unreachable.is_empty() && about.rejected.is_empty() && about.given_up.is_empty(),
        "{about:?}"
    );

    mesh.network.cut("node-1", "node-2");
    let reported = events_until(&mut nodes[1].events(), &["unreachable"], of_kind("unreachable")).await;
    let [MeshEvent::Unreachable { peer, addresses, .. }] = &reported[..] else { panic!("{reported:?}") };
    assert_eq!((peer.as_str(), &addresses[..]), ("node-2", &["memory://node-2".to_owned()][..]));
    let about: About =
        serde_json::from_value(query_as_cli(&mesh, "node-1", json!("about")).await["about"].take()).unwrap();
    let [unreachable] = &about.unreachable[..] else { panic!("{about:?}") };
    assert_eq!((unreachable.peer.as_deref(), unreachable.silent), (Some("node-2"), true), "{unreachable:?}");

    mesh.network.heal_all();
    events_until(
        &mut nodes[1].events(),
        &[],
        |event| matches!(event, MeshEvent::SessionUp { peer, .. } if peer == "node-2"),
    )
    .await;
    sleep(secs(5)).await;
    let about: About =
        serde_json::from_value(query_as_cli(&mesh, "node-1", json!("about")).await["about"].take()).unwrap();
    assert_eq!(about.unreachable, []);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_cli_client_resumes_reading_and_waits_for_new_events() {
    let mesh = TestMesh::new();
    let node = mesh.node("node-0").serve(work::server()).start().await.unwrap();
    let read = async |question: Value| {
        let response = query_as_cli(&mesh, "node-0", json!({ "events": question })).await;
        let events: Vec<Happened> = serde_json::from_value(response["events"]["events"].clone()).unwrap();
        events
    };
    let first = read(json!({"after": 0, "max": 1})).await;
    assert_eq!(first[0].event, MeshEvent::ServiceReady { service: "tests.Work".to_owned() });
    let after = first[0].seq;
    let rest = read(json!({"after": 0, "after_of": {"node-0": after, "node-1": 7}, "max": 9})).await;
    assert_eq!((rest.len(), rest[0].event.kind(), rest[0].node.as_str()), (1, "started", "node-0"));
    let after = rest[0].seq;
    let start = Instant::now();
    assert_eq!(read(json!({"after": after, "max": 9, "wait_ms": 700})).await, []);
    assert_eq!(start.elapsed().as_millis() / 10, 70);
    let (next, other) = tokio::join!(read(json!({"after": after, "max": 9, "wait_ms": 20_000})), async {
        sleep(secs(1)).await;
        mesh.node("node-1").start().await.unwrap()
    });
    assert_eq!(next[0].event.peer(), Some("node-1"), "{next:?}");
    TestMesh::shut_down([node, other]).await;
}
