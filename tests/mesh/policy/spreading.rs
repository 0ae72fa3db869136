//! A signed policy reaches every node, survives restarts, and cannot be forged or replayed.

use std::path::Path;

use qmesh::{
    Authority, Identity, Node,
    policy::{Change, ChangeError, ChangeRequest, PolicyStatus},
    testing::Fault,
};
use qmesh_test_support::golden::REVOKING_AUTHORITY;
use qmesh_tests::{
    TestMesh, millis, secs,
    stranger::{self, Stranger},
    work::{self, WorkClient},
};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::fleet::{CALLER, Fleet, apply, events};

pub(super) const DENY_ALL: &str = "[[deny]]\ncallers = \"*\"\ncalls = \"*\"\n";

pub(super) async fn is_served(node: &Node) -> bool {
    node.client::<WorkClient>().whoami().await.is_ok()
}

/// Sends a query to `node-0`, as any client of the mesh can.
pub(super) async fn ask(mesh: &TestMesh, query: Value) -> Value {
    let client = Stranger::cli_client_in_memory(&mesh.network, &mesh.identity, "node-0").unwrap();
    let (_session, mut control) = client.introduce("tests").await.unwrap();
    stranger::query(&mut control, &query).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_policy_reaches_nodes_that_were_away_and_is_undone_although_it_denies_everything() {
    let fleet = Fleet::start().await;
    fleet.mesh.crash(0);
    fleet.mesh.inject(Fault::Isolate(1)).await;
    sleep(secs(20)).await;
    fleet.apply(DENY_ALL).await;
    let status = fleet.mesh.node(CALLER).policy_status().await;
    assert_eq!([status.in_force, status.absent], [["node-2", "node-3"], ["node-0", "node-1"]]);

    fleet.mesh.restart(0).await;
    fleet.mesh.inject(Fault::Rejoin(1)).await;
    sleep(secs(30)).await;
    assert_eq!(fleet.mesh.node(0).policy_status().await.in_force.len(), 4);
    assert_eq!(fleet.load(1, 1, 10).await.failed, 10);

    fleet.change(Change::Undo).await;
    assert_eq!(fleet.load(1, 1, 10).await.failed, 0);
    let again = fleet.mesh.node(0).change_policy(fleet.mesh.authority(), &Change::Undo).await;
    assert!(matches!(again, Err(ChangeError::NothingToUndo)), "{again:?}");
}

#[tokio::test(start_paused = true)]
async fn forged_replayed_and_older_policies_are_refused() {
    let mesh = TestMesh::new();
    let [host, guest] = mesh.host_and_guest(|host| host.serve(work::server())).await;
    let current = async || ask(&mesh, json!({"policy": {"texts": 0}})).await["policy"].take();
    let number = host.change_policy(&mesh.authority, &apply(DENY_ALL)).await.unwrap().unwrap();
    let older = current().await["policy"].as_str().unwrap().to_owned();
    host.change_policy(&mesh.authority, &Change::Undo).await.unwrap();
    let newest = current().await;

    let content = mesh.authority.read_policy(&older).unwrap().content().to_owned();
    let foreign = Authority::ephemeral("tests").unwrap().sign_policy(number + 9, &content).unwrap();
    let renumbered = older.replace(&format!("number {number}"), &format!("number {}", number + 9));
    for (policy, why) in [
        (&*older, "is not newer"),
        (newest["policy"].as_str().unwrap(), "is not newer"),
        (foreign.text(), "authority"),
        (&renumbered, "has not signed"),
    ] {
        let answer = ask(&mesh, json!({"set_policy": {"policy": policy, "texts": newest["texts"]}})).await;
        assert!(answer["failed"].to_string().contains(why), "{answer}");
    }
    assert!(is_served(&guest).await && current().await == newest);
    TestMesh::shut_down([host, guest]).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_keeps_its_last_good_policy_also_after_a_restart() {
    let (mesh, dir) = (TestMesh::new(), tempfile::tempdir().unwrap());
    let builder = || mesh.node("node-0").data_dir(dir.path()).serve(work::server());
    let host = builder().start().await.unwrap();
    let number = host.change_policy(&mesh.authority, &apply(DENY_ALL)).await.unwrap().unwrap();
    // A later version of qmesh adds a kind of rule.
    let known = ask(&mesh, json!({"policy": {"texts": 0}})).await["policy"].take();
    let content = mesh.authority.read_policy(known["policy"].as_str().unwrap()).unwrap().content().to_owned();
    let content = content.replacen("[{", "[{\"unix_ms\":1,\"policy\":{\"mirror\":[]}},{", 1);
    let newer = mesh.authority.sign_policy(number + 1, &content).unwrap();
    ask(&mesh, json!({"set_policy": {"policy": newer.text(), "texts": known["texts"]}})).await;
    assert_eq!(events(&host, "policy_unreadable").len(), 1);
    host.shutdown().await;
    drop(host);

    let host = TestMesh::start_once_free(builder).await;
    assert!(!is_served(&host).await);
    assert!(host.policy_status().await.too_old["node-0"].contains("mirror"));
    for is_served_after in [false, true] {
        host.change_policy(&mesh.authority, &Change::Undo).await.unwrap();
        assert_eq!(is_served(&host).await, is_served_after);
    }
    host.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_damaged_file_is_reported_until_a_policy_is_applied() {
    let (mesh, dir) = (TestMesh::new(), tempfile::tempdir().unwrap());
    std::fs::create_dir_all(dir.path().join("nodes/node-0")).unwrap();
    std::fs::write(dir.path().join("nodes/node-0/policy.json"), "{").unwrap();
    let host = mesh.node("node-0").data_dir(dir.path()).start().await.unwrap();
    assert!(host.policy_status().await.lagging["node-0"].contains("stored policy is lost"));
    host.change_policy(&mesh.authority, &apply(DENY_ALL)).await.unwrap();
    assert_eq!(host.policy_status().await.in_force, ["node-0"]);
    host.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn both_sides_of_a_partition_end_with_the_later_file_and_the_restrictions_of_both() {
    let fleet = Fleet::start().await;
    fleet.mesh.inject(Fault::Isolate(0)).await;
    fleet.apply(DENY_ALL).await;
    sleep(secs(20)).await;
    fleet.mesh.node(0).change_policy(fleet.mesh.authority(), &apply("# Later.")).await.unwrap();
    assert!(
        fleet.mesh.node(0).policy_status().await.is_minority()
            && !fleet.mesh.node(1).policy_status().await.is_minority()
    );
    fleet.mesh.inject(Fault::Rejoin(0)).await;
    sleep(secs(30)).await;
    let status = fleet.mesh.node(CALLER).policy_status().await;
    assert_eq!((status.source.trim(), status.in_force.len()), ("# Later.", 4));
    assert!(fleet.mesh.node(0).diagnose().await.findings.iter().any(|it| it.kind == "policy_conflict"));

    // Only a change that names the other file ends its rules, and only if it names the one in force too.
    fleet.apply("# Unaware.").await;
    let refusal = fleet.client(0).read().await.unwrap_err().to_string();
    assert!(refusal.contains("line 1 of the conflicting policy"), "{refusal}");
    let (node, merged) = (fleet.mesh.node(0), apply("# Merged."));
    let [stale, seen] =
        [status.number, node.policy_status().await.number].map(|it| [it, status.conflicts[0].number]);
    let mut request = ChangeRequest::new(fleet.mesh.authority(), &merged);
    request.replaces = &stale;
    assert!(matches!(node.submit_change(request).await, Err(ChangeError::Unseen { .. })));
    request.replaces = &seen;
    node.submit_change(request).await.unwrap();
    assert!(fleet.client(0).read().await.is_ok() && node.policy_status().await.conflicts.is_empty());
}

/// Starts two nodes from a stored policy that denies `whoami` to `node/guest`, and returns its status.
async fn open_sample(sample: &str) -> PolicyStatus {
    let (mesh, dir) = (TestMesh::new(), tempfile::tempdir().unwrap());
    let folder = dir.path().join("nodes/node-0");
    std::fs::create_dir_all(&folder).unwrap();
    std::fs::write(folder.join("policy.json"), sample).unwrap();
    for file in ["authority.pem", "authority.key.pem"] {
        std::fs::copy(Path::new(REVOKING_AUTHORITY).join(file), dir.path().join(file)).unwrap();
    }
    let identity = Identity::issued_by(&Authority::open(dir.path()).unwrap());
    let node = |name| mesh.node(name).identity(identity.clone()).data_dir(dir.path());
    let host = node("node-0").serve(work::server()).start().await.unwrap();
    let guest = node("guest").start().await.unwrap();
    sleep(millis(500)).await;
    assert!(is_served(&host).await && !is_served(&guest).await);
    let status = guest.policy_status().await;
    TestMesh::shut_down([host, guest]).await;
    status
}

#[tokio::test(start_paused = true)]
async fn a_stored_policy_of_format_1_is_in_force() {
    let status = open_sample(include_str!("format-1.json")).await;
    assert_eq!((status.undo_steps, status.drained.len(), status.canaries[0].percent), (2, 1, 100.0));
}

/// The sample has a checkpoint, and changes under a grant that has expired since.
#[tokio::test(start_paused = true)]
async fn stored_changes_of_an_operator_in_format_1_are_in_force() {
    let status = open_sample(include_str!("changes-1.json")).await;
    assert_eq!((&*status.applied.unwrap().by, status.drained.len()), ("client/admin", 1));
    assert!(status.excluded[0].version == "2" && status.canaries[0].is_paused);
}

#[tokio::test(start_paused = true)]
async fn the_stored_policy_of_a_former_root_locks_a_node_out_only_if_it_has_access_rules() {
    for file in ["# No rules.", DENY_ALL] {
        let (former, mesh, dir) = (TestMesh::new(), TestMesh::new(), tempfile::tempdir().unwrap());
        let host = former.node("node-0").data_dir(dir.path()).start().await.unwrap();
        host.change_policy(&former.authority, &apply(file)).await.unwrap();
        TestMesh::shut_down([host]).await;
        let host =
            TestMesh::start_once_free(|| mesh.node("node-0").data_dir(dir.path()).serve(work::server()))
                .await;
        assert_eq!(is_served(&host).await, file != DENY_ALL);
        assert!(host.policy_status().await.lagging["node-0"].contains("apply it again"));
        host.shutdown().await;
    }
}
