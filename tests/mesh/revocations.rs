//! The whole mesh rejects a revoked certificate, and accepts one that is issued later.

use std::time::Duration;

use futures_util::FutureExt;
use qmesh::{Address, Authority, Identity, Node, Receiver, diagnostics::MeshEvent, identity::Role};
use qmesh_tests::{
    TestMesh, millis, secs,
    stranger::{self, Stranger},
    watch,
};
use tokio::time::{sleep, timeout};

#[qmesh::service(name = "tests.Ticker")]
trait Ticker {
    /// Numbers without end.
    async fn ticks(&self) -> Receiver<u64>;
}

struct Clock;

impl Ticker for Clock {
    async fn ticks(&self) -> Receiver<u64> {
        Receiver::from_stream(futures_util::stream::unfold(0, |number| async move {
            sleep(millis(1)).await;
            Some((Ok(number), number + 1))
        }))
    }
}

/// How long a mesh may take to exclude a revoked node.
const EXCLUSION_MAX: Duration = secs(5);
/// Long enough for an excluded node to rejoin, if it could.
const REJOIN_WAIT: Duration = secs(10);

fn server() -> qmesh::Server<TickerContract, Clock> {
    TickerServer::new(|| Clock)
}

fn names(node: &Node) -> Vec<String> {
    node.nodes().into_iter().map(|node| node.name).collect()
}

/// Waits until the directory of each node has exactly these nodes.
async fn wait_for_members(nodes: &[&Node], wanted: &[&str], limit: Duration) {
    let what = format!("all directories list {wanted:?}");
    watch::within(limit, &what, || nodes.iter().all(|node| names(node) == wanted)).await;
}

/// Reads an endless stream until it is aborted.
async fn read_until_aborted(mut ticks: Receiver<u64>) {
    let reading = async { while ticks.recv().await.is_ok_and(|tick| tick.is_some()) {} };
    timeout(EXCLUSION_MAX, reading).await.expect("the stream ends");
}

/// How often the node has reported a revocation.
fn revocation_events(node: &Node) -> usize {
    let mut events = node.events();
    let reported = std::iter::from_fn(|| events.next().now_or_never().flatten());
    reported.filter(|reported| matches!(reported.event, MeshEvent::Revoked { .. })).count()
}

#[tokio::test(start_paused = true)]
async fn a_revoked_node_is_excluded_within_seconds_and_rejoins_with_a_new_certificate() {
    let mesh = TestMesh::new();
    let first = mesh.node("node-0").start().await.unwrap();
    let second = mesh.node("node-1").start().await.unwrap();
    let thief = mesh.node("thief").serve(server()).start().await.unwrap();
    wait_for_members(&[&first, &second, &thief], &["node-0", "node-1", "thief"], secs(10)).await;
    let ticks = second.client::<TickerClient>().ticks().await.unwrap();

    first.revoke(&mesh.authority.revoke("thief", Role::Node).unwrap()).unwrap();
    wait_for_members(&[&first, &second], &["node-0", "node-1"], EXCLUSION_MAX).await;
    read_until_aborted(ticks).await;
    sleep(REJOIN_WAIT).await;
    assert_eq!([names(&first), names(&second)], [["node-0", "node-1"], ["node-0", "node-1"]]);
    assert_eq!([revocation_events(&first), revocation_events(&second)], [1, 1]);
    thief.shutdown().await;

    let issued = mesh.authority.issue("thief", Role::Node).unwrap();
    let key = issued.key().to_pem();
    let identity = Identity::pem(issued.certificate_pem(), &key, issued.authority_pem()).unwrap();
    let renewed = TestMesh::start_once_free(|| mesh.node("thief").identity(identity.clone())).await;
    wait_for_members(&[&first, &second, &renewed], &["node-0", "node-1", "thief"], secs(10)).await;
    TestMesh::shut_down([first, second, renewed]).await;
}

#[tokio::test(start_paused = true)]
async fn streams_to_a_revoked_node_are_aborted() {
    let mesh = TestMesh::new();
    // `host_and_guest` starts the serving node `node-0` and the calling node `guest`.
    let [host, guest] = mesh.host_and_guest(|host| host.serve(server())).await;
    let ticks = guest.client::<TickerClient>().ticks().await.unwrap();
    host.revoke(&mesh.authority.revoke("guest", Role::Node).unwrap()).unwrap();
    read_until_aborted(ticks).await;
    TestMesh::shut_down([host, guest]).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_learns_from_its_peers_what_was_revoked_before_its_start() {
    let mesh = TestMesh::new();
    let first = mesh.node("node-0").start().await.unwrap();
    let thief = mesh.node("thief").start().await.unwrap();
    wait_for_members(&[&first], &["node-0", "thief"], secs(10)).await;
    first.revoke(&mesh.authority.revoke("thief", Role::Node).unwrap()).unwrap();
    let late = mesh.node("late").seed(Address::memory("thief")).start().await.unwrap();
    sleep(REJOIN_WAIT).await;
    assert_eq!([names(&first), names(&late)], [["late", "node-0"], ["late", "node-0"]]);
    TestMesh::shut_down([first, late, thief]).await;
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_still_refuses_what_was_revoked() {
    let (mesh, dir) = (TestMesh::new(), tempfile::tempdir().unwrap());
    let start = || mesh.node("node-0").data_dir(dir.path());
    let first = start().start().await.unwrap();
    let thief = mesh.node("thief").start().await.unwrap();
    wait_for_members(&[&first], &["node-0", "thief"], secs(10)).await;
    first.revoke(&mesh.authority.revoke("thief", Role::Node).unwrap()).unwrap();
    TestMesh::shut_down([first]).await;
    let first = TestMesh::start_once_free(start).await;
    sleep(REJOIN_WAIT).await;
    assert_eq!(names(&first), ["node-0"], "the revoked node has rejoined");
    TestMesh::shut_down([first, thief]).await;
}

#[tokio::test(start_paused = true)]
async fn a_revocation_list_of_another_ca_changes_nothing() {
    let mesh = TestMesh::new();
    let nodes = mesh.host_and_guest(|host| host).await;
    let stranger = Authority::ephemeral("tests").unwrap();
    nodes[0].revoke(&stranger.revoke("guest", Role::Node).unwrap()).unwrap_err();
    sleep(EXCLUSION_MAX).await;
    assert_eq!(names(&nodes[0]), ["guest", "node-0"]);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_announces_and_withholds_a_revocation_list_delays_no_revocation() {
    let mesh = TestMesh::new();
    let [host, guest] = mesh.host_and_guest(|host| host).await;
    // A `Stranger` is a test peer that sends hand-written frames. `introduce` opens its session.
    let liar = Stranger::in_memory(&mesh.network, &mesh.identity, "node-0").unwrap();
    let (_session, mut control) = liar.introduce("tests").await.unwrap();
    let authority = mesh.identity.credentials("node-0").unwrap().authority_ids().remove(0);
    for _ in 0..3 {
        control.writer.write_all(stranger::list_announcement(authority, u64::MAX)).await.unwrap();
        // The host requests the announced list, and gets no response.
        sleep(millis(300)).await;
        let revoked = revocation_events(&host);
        guest.revoke(&mesh.authority.revoke("thief", Role::Node).unwrap()).unwrap();
        watch::within(millis(500), "the host has the list", || revocation_events(&host) > revoked).await;
    }
    TestMesh::shut_down([host, guest]).await;
}

/// Creates a CA, and a copy of its directory that stands for the same CA on another host.
fn two_copies(dir: &std::path::Path) -> [Authority; 2] {
    let homes = ["office/authority", "safe/authority"].map(|home| dir.join(home));
    Authority::init(&homes[0], "tests").unwrap();
    std::fs::create_dir_all(&homes[1]).unwrap();
    for file in ["authority.pem", "authority.key.pem"] {
        std::fs::copy(homes[0].join(file), homes[1].join(file)).unwrap();
    }
    homes.map(|home| Authority::open(&home).unwrap())
}

#[tokio::test(start_paused = true)]
async fn revocations_by_two_copies_of_the_ca_apply_to_the_whole_mesh() {
    let (mesh, dir) = (TestMesh::new(), tempfile::tempdir().unwrap());
    let [office, safe] = two_copies(dir.path());
    let identity = Identity::issued_by(&office);
    let node = |name: &str| mesh.node(name).identity(identity.clone());
    let first = node("node-0").start().await.unwrap();
    let second = node("node-1").start().await.unwrap();
    let thieves = [node("attic").start().await.unwrap(), node("cellar").start().await.unwrap()];
    wait_for_members(&[&first, &second], &["attic", "cellar", "node-0", "node-1"], secs(10)).await;
    // Neither copy of the CA has the revocation list of the other copy, and the newer list arrives first.
    let older = office.revoke("attic", Role::Node).unwrap();
    std::thread::sleep(millis(2));
    first.revoke(&safe.revoke("cellar", Role::Node).unwrap()).unwrap();
    wait_for_members(&[&first, &second], &["attic", "node-0", "node-1"], EXCLUSION_MAX).await;
    second.revoke(&older).unwrap();
    wait_for_members(&[&first, &second], &["node-0", "node-1"], EXCLUSION_MAX).await;

    // A node that holds the CA's key merges the two lists.
    let ca_node = mesh.node("keeper").identity(Identity::open(dir.path().join("office")).unwrap());
    let ca_node = ca_node.start().await.unwrap();
    let is_merged = || office.revocations().unwrap().is_some_and(|list| list.revoked().len() == 2);
    watch::within(EXCLUSION_MAX, "the lists are merged", is_merged).await;
    sleep(REJOIN_WAIT).await;
    assert_eq!([names(&first), names(&second)], [["keeper", "node-0", "node-1"]; 2]);
    TestMesh::shut_down([first, second, ca_node]).await;
    TestMesh::shut_down(thieves).await;
}
