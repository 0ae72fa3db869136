//! A node that lacks its policy or revocations fails closed, until a peer or an operator supplies them.

use std::{fs, path::Path};

use qmesh::{
    Node, Outcome, Reason,
    identity::Role,
    policy::{Change, Drained, Policy},
};
use qmesh_tests::{
    TestMesh, secs,
    work::{self, WorkClient},
};
use tokio::time::sleep;

async fn apply(mesh: &TestMesh, node: &Node) {
    let change = Change::Apply(Policy::parse("# No rules.").unwrap());
    node.change_policy(&mesh.authority, &change).await.unwrap();
}

async fn drain(mesh: &TestMesh, node: &Node) {
    node.change_policy(&mesh.authority, &Change::Drain(Drained::node("other"))).await.unwrap();
}

async fn assert_refused(node: &Node, advice: &str) {
    let failure = node.client::<WorkClient>().whoami().await.unwrap_err();
    assert_eq!(
        (failure.outcome(), failure.reason()),
        (Outcome::NotExecuted, Reason::Unavailable),
        "{failure}"
    );
    assert!(failure.detail().contains(advice), "{failure}");
}

async fn is_served(node: &Node) -> bool {
    node.client::<WorkClient>().whoami().await.is_ok()
}

async fn start_in(mesh: &TestMesh, dir: &Path) -> Node {
    TestMesh::start_once_free(|| mesh.node("node-0").data_dir(dir).serve(work::server())).await
}

#[tokio::test(start_paused = true)]
async fn a_node_that_requires_a_policy_serves_only_while_a_file_is_in_force() {
    let mesh = TestMesh::new();
    let [host, guest] = mesh.host_and_guest(|host| host.require_policy().serve(work::server())).await;
    drain(&mesh, &guest).await;
    for _ in 0..2 {
        assert_refused(&host, "qmesh policy apply").await;
        assert_refused(&guest, "qmesh policy apply").await;
        apply(&mesh, &guest).await;
        assert!(is_served(&host).await && is_served(&guest).await);
        host.change_policy(&mesh.authority, &Change::Undo).await.unwrap();
    }
    TestMesh::shut_down([host, guest]).await;
}

#[tokio::test(start_paused = true)]
async fn the_first_call_of_a_node_waits_for_the_policy_of_its_peers() {
    let mesh = TestMesh::new();
    let host = mesh.node("node-0").serve(work::server()).start().await.unwrap();
    let early = mesh.node("early").require_policy().start().await.unwrap();
    assert_refused(&early, "early refuses all calls").await;
    apply(&mesh, &host).await;
    let late = mesh.node("late").require_policy().start().await.unwrap();
    assert!(is_served(&late).await);
    TestMesh::shut_down([host, early, late]).await;
}

#[tokio::test(start_paused = true)]
async fn revocations_arrive_before_the_policy_that_ends_a_lockout() {
    let mesh = TestMesh::new();
    let first = mesh.node("node-0").require_policy().start().await.unwrap();
    // Only the CA knows of these. The list is long, so that it takes longer to fetch than the policy.
    for number in 0..300 {
        mesh.authority.revoke(&format!("{number:060}"), Role::Client).unwrap();
    }
    apply(&mesh, &first).await;
    let second = mesh.node("second").require_policy().start().await.unwrap();
    sleep(secs(5)).await;
    for node in [first, second] {
        let (mut events, mut kinds) = (node.events(), Vec::new());
        while kinds.last() != Some(&"policy_applied") {
            kinds.push(events.next().await.unwrap().event.kind());
        }
        assert!(kinds.contains(&"revoked"), "{kinds:?}");
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_policy_locks_a_node_out_despite_drains_and_restarts() {
    let (mesh, dir) = (TestMesh::new(), tempfile::tempdir().unwrap());
    fs::create_dir_all(dir.path().join("nodes/node-0")).unwrap();
    fs::write(dir.path().join("nodes/node-0/policy.json"), "{").unwrap();
    let host = start_in(&mesh, dir.path()).await;
    drain(&mesh, &host).await;
    TestMesh::shut_down([host]).await;
    let host = start_in(&mesh, dir.path()).await;
    assert_refused(&host, "cannot read its stored policy").await;
    apply(&mesh, &host).await;
    assert!(is_served(&host).await);
    host.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_damaged_revocation_list_locks_a_node_out_until_a_peer_replaces_it() {
    for damage in [&b""[..], b"qmesh revocations 1\n", b"\xff\xfe\xfd"] {
        let (mesh, dir) = (TestMesh::new(), tempfile::tempdir().unwrap());
        let list = mesh.authority.revoke("thief", Role::Client).unwrap();
        let file = dir.path().join(format!("revoked-{}.txt", list.authority()));
        fs::write(&file, damage).unwrap();
        let host = start_in(&mesh, dir.path()).await;
        assert_refused(&host, "qmesh ca revoke").await;
        let peer = mesh.node("peer").start().await.unwrap();
        peer.revoke(&list).unwrap();
        assert!(is_served(&host).await && is_served(&peer).await);
        assert_eq!(fs::read_to_string(file).unwrap(), list.text());
        TestMesh::shut_down([host, peer]).await;
    }
}
