//! New hosts that join by a token, and certificates that the mesh renews. Hosts are named after rooms: in
//! most tests `cellar` holds the CA, and `attic` joins or renews.

use std::{
    fs,
    path::Path,
    time::{Duration, SystemTime},
};

use qmesh::{
    Authority, Config, Identity, Node, NodeBuilder,
    diagnostics::MeshEvent,
    identity::{IssueOptions, Issuer, JoinError, Role},
    testing::Link,
};
use qmesh_test_support::files::move_file;
use qmesh_tests::{TestMesh, millis, secs, watch};
use tempfile::TempDir;
use tokio::time::timeout;

/// A node with infrequent, cheap gossip, for tests that last hours of virtual time.
fn quiet_node(mesh: &TestMesh, name: &str) -> NodeBuilder {
    let mut config = Config::default();
    config.gossip.interval = Duration::from_secs(2);
    mesh.node(name).config(config)
}

const DAY: Duration = Duration::from_hours(24);

/// Creates the CA of the mesh `home`. Returns the data directory that holds the CA, and the CA's issuer.
fn create_ca() -> (TempDir, Issuer) {
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path().join("authority");
    Authority::init(&home, "home").unwrap();
    (dir, Issuer::open(&home).unwrap())
}

/// A node over QUIC with the identity stored on its host.
fn node(name: &str, dir: &Path) -> NodeBuilder {
    Node::builder(name).identity(Identity::open(dir).unwrap())
}

/// Waits for an event of this kind, and returns it.
async fn wait_for_event(node: &Node, kind: &str) -> MeshEvent {
    let (mut events, mut others) = (node.events(), Vec::new());
    let found = async {
        loop {
            let happened = events.next().await.unwrap();
            if happened.event.kind() == kind {
                return happened.event;
            }
            others.push(happened.event.to_string());
        }
    };
    let found = timeout(secs(60), found).await;
    found.unwrap_or_else(|_| panic!("no {kind} among {others:#?}"))
}

#[tokio::test]
async fn hosts_that_share_no_directory_join_by_tokens_and_find_the_mesh_by_themselves() {
    let ((ca_dir, issuer), attic, loft) =
        (create_ca(), tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let cellar = node("cellar", ca_dir.path()).start().await.unwrap();
    let token = issuer.invite("attic", Role::Node, cellar.addresses()).unwrap().token();
    Identity::join(&token, attic.path()).await.unwrap();
    let issued = wait_for_event(&cellar, "certificate_issued").await;
    assert!(
        matches!(&issued, MeshEvent::CertificateIssued { owner, renewed: false } if owner == "node/attic")
    );
    let attic = node("attic", attic.path()).start().await.unwrap();
    watch::converged(&[cellar.clone(), attic.clone()], secs(60)).await;

    // The node `attic` cannot issue certificates, so it forwards the request.
    let token = issuer.invite("loft", Role::Node, attic.addresses()).unwrap().token();
    Identity::join(&token, loft.path()).await.unwrap();
    let loft = node("loft", loft.path()).start().await.unwrap();
    let nodes = [cellar, attic, loft];
    watch::converged(&nodes, secs(60)).await;
    TestMesh::shut_down(nodes).await;
}

#[tokio::test]
async fn a_join_without_an_issuer_fails_with_advice_and_the_token_works_later() {
    let ((ca_dir, issuer), attic, loft) =
        (create_ca(), tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let issued = issuer.authority().issue("attic", Role::Node).unwrap();
    let [certificate, key, authority] = issued.write(attic.path()).unwrap();
    let identity = Identity::pem_files(certificate, key, authority).unwrap();
    let attic = Node::builder("attic").identity(identity);
    let attic = attic.start().await.unwrap();
    let token = issuer.invite("loft", Role::Node, attic.addresses()).unwrap().token();
    let refused = Identity::join(&token, loft.path()).await.unwrap_err();
    let JoinError::Refused(why) = &refused else { panic!("{refused}") };
    assert!(why.contains("start one whose data directory holds the authority"), "{why}");
    wait_for_event(&attic, "newcomer_refused").await;

    let seed = attic.addresses().remove(0);
    let cellar = node("cellar", ca_dir.path()).seed(seed).start().await.unwrap();
    let nodes = [attic, cellar];
    watch::converged(&nodes, secs(60)).await;
    Identity::join(&token, loft.path()).await.unwrap();
    TestMesh::shut_down(nodes).await;
}

#[tokio::test]
async fn a_node_with_invitations_disabled_rejects_a_join() {
    let ((ca_dir, issuer), attic) = (create_ca(), tempfile::tempdir().unwrap());
    let mut config = Config::default();
    config.invitations = false;
    let cellar = node("cellar", ca_dir.path()).config(config).start().await.unwrap();
    let token = issuer.invite("attic", Role::Node, cellar.addresses()).unwrap().token();
    let refused = Identity::join(&token, attic.path()).await.unwrap_err();
    assert!(matches!(refused, JoinError::Unreachable { .. }), "{refused}");
    cellar.shutdown().await;
}

#[tokio::test]
async fn a_host_joins_although_one_ca_node_rejects_it_permanently() {
    let ((ca_dir, issuer), (copy, _), hall) = (create_ca(), create_ca(), tempfile::tempdir().unwrap());
    let homes = [&ca_dir, &copy].map(|dir| dir.path().join("authority"));
    for file in ["authority.pem", "authority.key.pem"] {
        fs::copy(homes[0].join(file), homes[1].join(file)).unwrap();
    }
    let cellar = node("cellar", ca_dir.path()).start().await.unwrap();
    let seed = cellar.addresses().remove(0);
    let loft = node("loft", copy.path()).seed(seed.clone()).start().await.unwrap();
    let attic = Identity::issued_by(issuer.authority());
    let attic = Node::builder("attic").identity(attic).seed(seed);
    let attic = attic.start().await.unwrap();
    let token = issuer.invite("hall", Role::Node, attic.addresses()).unwrap().token();
    // Give both CA nodes the invitation. On the CA node with the lower id, mark the invitation as already
    // used by another key.
    let [original, copied] = homes.map(|home| home.join("invitations"));
    fs::create_dir(&copied).unwrap();
    let file = fs::read_dir(&original).unwrap().map(|file| file.unwrap().file_name());
    let file = file.into_iter().find(|name| name != "lock").unwrap();
    fs::copy(original.join(&file), copied.join(&file)).unwrap();
    let used_invitation = if cellar.id() < loft.id() { original } else { copied }.join(&file);
    fs::write(&used_invitation, format!("{}\nanother key\n", fs::read_to_string(&used_invitation).unwrap()))
        .unwrap();
    let nodes = [cellar, loft, attic];
    watch::converged(&nodes, secs(60)).await;
    Identity::join(&token, hall.path()).await.unwrap();
    TestMesh::shut_down(nodes).await;
}

/// Issues a certificate that is two thirds through its lifetime, and returns the identity stored in its
/// files.
fn old_certificate(authority: &Authority, name: &str, dir: &Path) -> Identity {
    certificate_of_age(authority, name, 60, dir)
}

/// Issues a 90-day certificate that is `days` old.
fn certificate_of_age(authority: &Authority, name: &str, days: u32, dir: &Path) -> Identity {
    let now = SystemTime::now();
    let mut options = IssueOptions::new(name, Role::Node);
    (options.not_before, options.not_after) = (now - days * DAY, now + (90 - days) * DAY);
    let [certificate, key, trusted] = authority.issue_with(&options).unwrap().write(dir).unwrap();
    Identity::pem_files(certificate, key, trusted).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_certificate_is_renewed_by_the_mesh_and_the_next_start_finds_the_new_one() {
    let ((ca_dir, issuer), attic, mesh) = (create_ca(), tempfile::tempdir().unwrap(), TestMesh::new());
    let identity = old_certificate(issuer.authority(), "attic", attic.path());
    let old = identity.credentials("attic").unwrap();
    let attic = quiet_node(&mesh, "attic").identity(identity.clone()).start().await.unwrap();
    // For hours no node can issue a certificate. Then an issuing node starts.
    tokio::time::sleep(Duration::from_hours(5)).await;
    assert_eq!(identity.credentials("attic").unwrap().expires_at(), old.expires_at());
    let cellar =
        quiet_node(&mesh, "node-0").identity(Identity::open(ca_dir.path()).unwrap()).start().await.unwrap();
    wait_for_event(&attic, "certificate_renewed").await;
    let issued = wait_for_event(&cellar, "certificate_issued").await;
    assert!(
        matches!(&issued, MeshEvent::CertificateIssued { owner, renewed: true } if owner == "node/attic")
    );
    let renewed = identity.credentials("attic").unwrap();
    assert!(renewed.id() == old.id() && renewed.expires_at() > old.expires_at() + 50 * DAY);
    TestMesh::shut_down([attic, cellar]).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn slow_a_certificate_is_renewed_by_its_issuer_unless_that_issuer_stays_unreachable() {
    let ((ca_dir, issuer), attic, mesh) = (create_ca(), tempfile::tempdir().unwrap(), TestMesh::new());
    issuer.authority().delegate("node-0", &attic.path().join("authority")).unwrap();
    let attic =
        quiet_node(&mesh, "node-0").identity(Identity::open(attic.path()).unwrap()).start().await.unwrap();
    let homes = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (young, old) = (
        certificate_of_age(issuer.authority(), "young", 50, homes[0].path()),
        certificate_of_age(issuer.authority(), "old", 70, homes[1].path()),
    );
    let delegated_issuers = |identity: &Identity, name: &str| -> Vec<String> {
        identity.credentials(name).unwrap().peer_identity().depends_on().map(str::to_owned).collect()
    };
    let [first, second] = [("young", &young), ("old", &old)]
        .map(|(name, identity)| quiet_node(&mesh, name).identity(identity.clone()).start());
    let (first, second) = (first.await.unwrap(), second.await.unwrap());
    wait_for_event(&second, "certificate_renewed").await;
    assert_eq!(
        delegated_issuers(&old, "old"),
        ["node-0"],
        "the certificate depends on the host that renewed it"
    );
    tokio::time::sleep(Duration::from_hours(5)).await;
    let before = young.credentials("young").unwrap().expires_at();
    assert!(before < SystemTime::now() + 41 * DAY, "renewal waits for the original CA");

    let cellar =
        quiet_node(&mesh, "cellar").identity(Identity::open(ca_dir.path()).unwrap()).start().await.unwrap();
    wait_for_event(&first, "certificate_renewed").await;
    assert!(
        young.credentials("young").unwrap().expires_at() > before
            && delegated_issuers(&young, "young").is_empty()
    );
    TestMesh::shut_down([first, second, attic, cellar]).await;
}

#[tokio::test(start_paused = true)]
async fn a_renewal_whose_response_is_lost_is_retried_within_a_minute() {
    let ((ca_dir, issuer), attic, mesh) = (create_ca(), tempfile::tempdir().unwrap(), TestMesh::new());
    let identity = certificate_of_age(issuer.authority(), "attic", 50, attic.path());
    let attic = quiet_node(&mesh, "attic").identity(identity).start().await.unwrap();
    mesh.network.set_link("attic", "node-0", Link { delay: millis(50), ..Link::default() });
    let cellar =
        quiet_node(&mesh, "node-0").identity(Identity::open(ca_dir.path()).unwrap()).start().await.unwrap();
    wait_for_event(&attic, "session_up").await;
    mesh.network.cut("attic", "node-0");
    wait_for_event(&attic, "certificate_not_renewed").await;
    mesh.network.heal_all();
    wait_for_event(&attic, "certificate_renewed").await;
    TestMesh::shut_down([attic, cellar]).await;
}

#[tokio::test(start_paused = true)]
async fn in_a_large_mesh_a_node_finds_the_issuer_that_renews_its_certificate() {
    let ((_ca_dir, issuer), mesh) = (create_ca(), TestMesh::new());
    let [cellar, attic] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let intermediate = issuer.authority().delegate("cellar", &cellar.path().join("authority")).unwrap();
    let (members, mut nodes) = (Identity::issued_by(issuer.authority()), Vec::new());
    // Too many nodes for a full mesh, so a joining node has sessions with only a few.
    for number in 0..18 {
        let node = quiet_node(&mesh, &format!("node-{number}")).identity(members.clone());
        nodes.push(node.start().await.unwrap());
    }
    nodes.push(
        quiet_node(&mesh, "cellar").identity(Identity::open(cellar.path()).unwrap()).start().await.unwrap(),
    );
    watch::converged(&nodes, secs(60)).await;
    let identity = certificate_of_age(&intermediate, "attic", 50, attic.path());
    let before = identity.credentials("attic").unwrap().expires_at();
    let attic = quiet_node(&mesh, "attic").identity(identity.clone()).start().await.unwrap();
    wait_for_event(&attic, "certificate_renewed").await;
    assert!(identity.credentials("attic").unwrap().expires_at() > before);
    nodes.push(attic);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn an_intermediate_ca_is_renewed_while_the_first_ca_is_reachable() {
    let ((ca_dir, issuer), attic, mesh) = (create_ca(), tempfile::tempdir().unwrap(), TestMesh::new());
    let home = attic.path().join("authority");
    let intermediate = issuer.authority().delegate("attic", &home).unwrap();
    let end = intermediate.intermediate_expires_at().unwrap();
    // Make the intermediate CA's certificate expire in one month, as if it had been issued eleven months ago.
    let current_pem = fs::read_to_string(home.join("intermediate.pem")).unwrap();
    let aged = issuer.authority().extend(&current_pem, "attic", SystemTime::now() - 335 * DAY).unwrap();
    fs::write(home.join("intermediate.pem"), aged).unwrap();
    let attic =
        quiet_node(&mesh, "attic").identity(Identity::open(attic.path()).unwrap()).start().await.unwrap();
    let cellar =
        quiet_node(&mesh, "node-0").identity(Identity::open(ca_dir.path()).unwrap()).start().await.unwrap();
    let nodes = [attic, cellar];
    watch::converged(&nodes, secs(60)).await;
    tokio::time::sleep(Duration::from_hours(2)).await;
    let now = Authority::open(&home).unwrap();
    assert!(now.intermediate_expires_at().unwrap() >= end && now.signer() == intermediate.signer());
    TestMesh::shut_down(nodes).await;
}

#[tokio::test]
async fn a_node_with_an_expired_certificate_renews_it_and_rejoins() {
    let ((ca_dir, issuer), attic) = (create_ca(), tempfile::tempdir().unwrap());
    let mut options = IssueOptions::new("attic", Role::Node);
    let now = SystemTime::now();
    (options.not_before, options.not_after) = (now - 100 * DAY, now - 10 * DAY);
    let expired = issuer.authority().issue_with(&options).unwrap();
    let [certificate, key, trusted] = expired.write(attic.path()).unwrap();
    let identity = Identity::pem_files(certificate, key, trusted).unwrap();
    let cellar = node("cellar", ca_dir.path()).start().await.unwrap();
    let attic = Node::builder("attic").identity(identity);
    let attic = attic.seed(cellar.addresses().remove(0)).start().await.unwrap();
    wait_for_event(&attic, "certificate_renewed").await;
    let nodes = [cellar, attic];
    watch::converged(&nodes, secs(60)).await;
    TestMesh::shut_down(nodes).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_an_expired_node_without_seeds_is_renewed_through_a_stored_peer() {
    let ((ca_dir, issuer), data) = (create_ca(), tempfile::tempdir().unwrap());
    let mut options = IssueOptions::new("attic", Role::Node);
    let now = SystemTime::now();
    (options.not_before, options.not_after) = (now - 100 * DAY, now - 10 * DAY);
    let [certificate, key, trusted] =
        issuer.authority().issue_with(&options).unwrap().write(data.path()).unwrap();
    let cellar = node("cellar", ca_dir.path()).start().await.unwrap();
    let peer = serde_json::json!({"name": "cellar", "addresses": [cellar.addresses()[0].to_string()]});
    let stored = serde_json::json!({"format": 1, "peers": {cellar.id().to_string(): peer}});
    fs::create_dir_all(data.path().join("nodes/attic")).unwrap();
    fs::write(data.path().join("nodes/attic/peers.json"), stored.to_string()).unwrap();
    let attic = Node::builder("attic").identity(Identity::pem_files(certificate, key, trusted).unwrap());
    let attic = attic.data_dir(data.path()).start().await.unwrap();
    let nodes = [cellar, attic];
    watch::converged(&nodes, secs(60)).await;
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn slow_externally_managed_certificate_files_are_not_renewed() {
    let ((ca_dir, issuer), attic, mesh) = (create_ca(), tempfile::tempdir().unwrap(), TestMesh::new());
    old_certificate(issuer.authority(), "attic", attic.path());
    // The file names that cert-manager uses.
    let paths = [("attic.pem", "tls.crt"), ("attic.key.pem", "tls.key"), ("authority.pem", "ca.crt")];
    let [certificate, key, trusted] = paths.map(|(from, to)| {
        move_file(attic.path().join(from), attic.path().join(to));
        attic.path().join(to)
    });
    let before = fs::read(&certificate).unwrap();
    let identity = Identity::pem_files(&certificate, key, trusted).unwrap();
    let attic = quiet_node(&mesh, "attic").identity(identity).start().await.unwrap();
    let cellar =
        quiet_node(&mesh, "node-0").identity(Identity::open(ca_dir.path()).unwrap()).start().await.unwrap();
    let nodes = [attic, cellar];
    watch::converged(&nodes, secs(60)).await;
    tokio::time::sleep(Duration::from_hours(3)).await;
    assert_eq!(fs::read(&certificate).unwrap(), before);
    TestMesh::shut_down(nodes).await;
}
