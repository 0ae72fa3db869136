//! Joining hosts with tokens instead of copied keys.
//!
//! In these tests, `cellar`, `attic` and `loft` are the names of nodes on different hosts.

use std::{fs, os::unix::fs::PermissionsExt as _};

use serde_json::Value;

use crate::host::{Host, NodeProcess, names};

/// Creates a host with the CA of mesh `home`, and starts the node `cellar` on it.
pub(crate) async fn ca_host() -> (Host, NodeProcess) {
    let ca_host = Host::new();
    ca_host.json(&["ca", "init", "--mesh", "home"]).await;
    let cellar = ca_host.start(&["serve", "echo.Echo", "--name", "cellar"]).await;
    (ca_host, cellar)
}

/// Creates an invitation, and reads its token from standard output as a script would.
pub(crate) async fn invite(ca_host: &Host, args: &[&str]) -> String {
    let invited = ca_host.run(&[&["ca", "invite"], args].concat()).await;
    assert_eq!(invited.code, 0, "{invited:?}");
    let token = invited.stdout.trim();
    assert!(token.starts_with("qmesh_") && !token.contains(char::is_whitespace), "{invited:?}");
    token.to_owned()
}

#[tokio::test]
async fn a_host_joins_by_a_token_and_its_node_needs_no_flags() {
    let ((ca_host, cellar), attic) = (ca_host().await, Host::new());
    let token = invite(&ca_host, &["attic"]).await;
    let joined = attic.json(&["join", &token]).await;
    assert_eq!((&joined["name"], &joined["mesh"]), (&Value::from("attic"), &Value::from("home")));
    let key = attic.path().join(".qmesh/nodes/attic/key.pem");
    assert_eq!(fs::metadata(key).unwrap().permissions().mode() & 0o777, 0o600);

    let node = attic.start(&["serve", "clock.Clock"]).await;
    assert_eq!(node.summary["node"], "attic");
    let query = ["nodes", "--node", cellar.url()];
    ca_host.eventually(&query, |nodes| names(nodes, "name") == ["attic", "cellar"]).await;

    let refused = attic.run(&query).await;
    assert!(refused.code != 0 && refused.stderr.contains("qmesh ca invite ops --client"), "{refused:?}");
    let token = invite(&ca_host, &["ops", "--client"]).await;
    let run = attic.run_with_input(&["join", "-"], &format!("{token}\n")).await;
    assert_eq!(run.code, 0, "{run:?}");
    attic.eventually(&query, |nodes| names(nodes, "name") == ["attic", "cellar"]).await;
    for node in [node, cellar] {
        node.signal("TERM");
        assert_eq!(node.exited().await, 0);
    }
}

#[tokio::test]
async fn an_unusable_token_gets_a_hint() {
    let ((ca_host, cellar), attic, thief) = (ca_host().await, Host::new(), Host::new());
    let token = invite(&ca_host, &["attic"]).await;
    let check = |run: crate::host::ProcessOutput, code: i32, expected: &str| {
        assert!(run.code == code && run.stderr.contains(expected), "{expected}: {run:?}");
        assert!(!run.stderr.contains(&token["qmesh_".len()..]), "the token is in no message: {run:?}");
    };
    check(attic.run(&["join", "attic"]).await, 2, "qmesh ca invite NAME");
    check(attic.run(&["join", &token[..70]]).await, 2, "copy it as a whole");
    attic.json(&["join", &token]).await;
    check(thief.run(&["join", &token]).await, 1, "another host has used the token for `attic`");
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let unreachable_token =
        invite(&ca_host, &["loft", "--node", &silent.local_addr().unwrap().to_string()]).await;
    check(thief.run(&["join", &unreachable_token]).await, 3, "no node of mesh `home` has answered");
    cellar.signal("TERM");
    assert_eq!(cellar.exited().await, 0);
    let run = Host::new().run(&["ca", "invite", "attic"]).await;
    check(run, 1, "qmesh ca init");
    check(ca_host.run(&["ca", "invite", "attic"]).await, 3, "no node is running here");
    check(attic.run(&["ca", "invite", "attic"]).await, 1, "has no authority key");
}

/// Joins a host as the node `attic`, and gives it an intermediate CA.
pub(crate) async fn attic_with_authority(ca_host: &Host) -> Host {
    let attic = Host::new();
    attic.json(&["join", &invite(ca_host, &["attic"]).await]).await;
    let authority = attic.path().join(".qmesh/authority");
    let delegated = attic.path().join("made");
    ca_host.json(&["ca", "delegate", "attic", "--out", &delegated.display().to_string()]).await;
    for entry in fs::read_dir(&delegated).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), authority.join(entry.file_name())).unwrap();
    }
    attic
}

#[tokio::test]
async fn revoking_a_host_with_an_intermediate_ca_lists_the_dependent_nodes() {
    let ((ca_host, cellar), loft) = (ca_host().await, Host::new());
    let attic = attic_with_authority(&ca_host).await;
    let node = attic.start(&["serve", "clock.Clock"]).await;
    loft.json(&["join", &invite(&attic, &["loft"]).await]).await;
    let third = loft.start(&["serve", "echo.Echo"]).await;
    let query = ["nodes", "--node", cellar.url()];
    ca_host.eventually(&query, |nodes| names(nodes, "name") == ["attic", "cellar", "loft"]).await;
    let revoked = ca_host.json(&["ca", "revoke", "attic", "--node", cellar.url()]).await;
    assert_eq!(revoked["also_revoked"], serde_json::json!(["loft"]), "{revoked}");
    ca_host.eventually(&query, |nodes| names(nodes, "name") == ["cellar"]).await;
    for node in [third, node] {
        node.signal("KILL");
    }
}

#[tokio::test]
async fn an_intermediate_ca_invites_hosts_without_the_root_key() {
    let ((ca_host, cellar), loft) = (ca_host().await, Host::new());
    let attic = attic_with_authority(&ca_host).await;
    let node = attic.start(&["serve", "clock.Clock"]).await;
    assert_eq!(node.summary["node"], "attic", "the host stays the same node");
    fs::remove_file(ca_host.path().join(".qmesh/authority/authority.key.pem")).unwrap();
    loft.json(&["join", &invite(&attic, &["loft"]).await]).await;
    let second_delegation = attic.run(&["ca", "delegate", "loft"]).await;
    assert!(
        second_delegation.code == 1 && second_delegation.stderr.contains("only the root"),
        "{second_delegation:?}"
    );
    let third = loft.start(&["serve", "echo.Echo"]).await;
    let ops = invite(&attic, &["ops", "--client"]).await;
    loft.json(&["join", &ops]).await;
    let query = ["nodes", "--node", node.url()];
    loft.eventually(&query, |nodes| names(nodes, "name") == ["attic", "cellar", "loft"]).await;
    for node in [third, node, cellar] {
        node.signal("TERM");
        assert_eq!(node.exited().await, 0);
    }
}
