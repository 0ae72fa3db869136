//! Joining hosts with tokens instead of copied keys.

use std::{fs, os::unix::fs::PermissionsExt as _};

use serde_json::Value;

use crate::host::{Host, Running, names};

/// A host that holds the authority of mesh `home` and runs the node `cellar`.
async fn office() -> (Host, Running) {
    let office = Host::new();
    office.json(&["ca", "init", "--mesh", "home"]).await;
    let cellar = office.start(&["serve", "echo.Echo", "--name", "cellar"]).await;
    (office, cellar)
}

/// Creates an invitation, and reads its token from standard output as a script would.
async fn invite(office: &Host, args: &[&str]) -> String {
    let invited = office.run(&[&["ca", "invite"], args].concat()).await;
    assert_eq!(invited.code, 0, "{invited:?}");
    let token = invited.stdout.trim();
    assert!(token.starts_with("qmesh_") && !token.contains(char::is_whitespace), "{invited:?}");
    token.to_owned()
}

#[tokio::test]
async fn a_host_joins_by_a_token_and_its_node_needs_no_flags() {
    let ((office, cellar), attic) = (office().await, Host::new());
    let token = invite(&office, &["attic"]).await;
    let joined = attic.json(&["join", &token]).await;
    assert_eq!((&joined["name"], &joined["mesh"]), (&Value::from("attic"), &Value::from("home")));
    let key = attic.path().join(".qmesh/nodes/attic/key.pem");
    assert_eq!(fs::metadata(key).unwrap().permissions().mode() & 0o777, 0o600);

    let node = attic.start(&["serve", "clock.Clock"]).await;
    assert_eq!(node.about["node"], "attic");
    let ask = ["nodes", "--node", cellar.url()];
    office.eventually(&ask, |nodes| names(nodes, "name") == ["attic", "cellar"]).await;

    let refused = attic.run(&ask).await;
    assert!(refused.code != 0 && refused.stderr.contains("qmesh ca invite ops --client"), "{refused:?}");
    let token = invite(&office, &["ops", "--client"]).await;
    let ran = attic.run_with_input(&["join", "-"], &format!("{token}\n")).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    attic.eventually(&ask, |nodes| names(nodes, "name") == ["attic", "cellar"]).await;
    for node in [node, cellar] {
        node.signal("TERM");
        assert_eq!(node.ended().await, 0);
    }
}

#[tokio::test]
async fn an_unusable_token_gets_a_hint() {
    let ((office, cellar), attic, thief) = (office().await, Host::new(), Host::new());
    let token = invite(&office, &["attic"]).await;
    let check = |ran: crate::host::ProcessOutput, code: i32, expected: &str| {
        assert!(ran.code == code && ran.stderr.contains(expected), "{expected}: {ran:?}");
        assert!(!ran.stderr.contains(&token["qmesh_".len()..]), "the token is in no message: {ran:?}");
    };
    check(attic.run(&["join", "attic"]).await, 2, "qmesh ca invite NAME");
    check(attic.run(&["join", &token[..70]]).await, 2, "copy it as a whole");
    attic.json(&["join", &token]).await;
    check(thief.run(&["join", &token]).await, 1, "another host has used the token for `attic`");
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let nowhere = invite(&office, &["loft", "--node", &silent.local_addr().unwrap().to_string()]).await;
    check(thief.run(&["join", &nowhere]).await, 3, "no node of mesh `home` has answered");
    cellar.signal("TERM");
    assert_eq!(cellar.ended().await, 0);
    let ran = Host::new().run(&["ca", "invite", "attic"]).await;
    check(ran, 1, "qmesh ca init");
    check(office.run(&["ca", "invite", "attic"]).await, 3, "no node is running here");
    check(attic.run(&["ca", "invite", "attic"]).await, 1, "has no key of an authority");
}

/// Joins a host as the node `attic`, and gives it an intermediate CA.
async fn attic_with_authority(office: &Host) -> Host {
    let attic = Host::new();
    attic.json(&["join", &invite(office, &["attic"]).await]).await;
    let authority = attic.path().join(".qmesh/authority");
    let made = attic.path().join("made");
    office.json(&["ca", "delegate", "attic", "--out", &made.display().to_string()]).await;
    for entry in fs::read_dir(&made).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), authority.join(entry.file_name())).unwrap();
    }
    attic
}

#[tokio::test]
async fn revoking_a_host_with_an_intermediate_ca_lists_the_dependent_nodes() {
    let ((office, cellar), loft) = (office().await, Host::new());
    let attic = attic_with_authority(&office).await;
    let node = attic.start(&["serve", "clock.Clock"]).await;
    loft.json(&["join", &invite(&attic, &["loft"]).await]).await;
    let third = loft.start(&["serve", "echo.Echo"]).await;
    let ask = ["nodes", "--node", cellar.url()];
    office.eventually(&ask, |nodes| names(nodes, "name") == ["attic", "cellar", "loft"]).await;
    let revoked = office.json(&["ca", "revoke", "attic", "--node", cellar.url()]).await;
    assert_eq!(revoked["also_revoked"], serde_json::json!(["loft"]), "{revoked}");
    office.eventually(&ask, |nodes| names(nodes, "name") == ["cellar"]).await;
    for node in [third, node] {
        node.signal("KILL");
    }
}

#[tokio::test]
async fn an_intermediate_ca_invites_hosts_without_the_root_key() {
    let ((office, cellar), loft) = (office().await, Host::new());
    let attic = attic_with_authority(&office).await;
    let node = attic.start(&["serve", "clock.Clock"]).await;
    assert_eq!(node.about["node"], "attic", "the host stays the same node");
    fs::remove_file(office.path().join(".qmesh/authority/authority.key.pem")).unwrap();
    loft.json(&["join", &invite(&attic, &["loft"]).await]).await;
    let further = attic.run(&["ca", "delegate", "loft"]).await;
    assert!(further.code == 1 && further.stderr.contains("only the root"), "{further:?}");
    let third = loft.start(&["serve", "echo.Echo"]).await;
    let ops = invite(&attic, &["ops", "--client"]).await;
    loft.json(&["join", &ops]).await;
    let ask = ["nodes", "--node", node.url()];
    loft.eventually(&ask, |nodes| names(nodes, "name") == ["attic", "cellar", "loft"]).await;
    for node in [third, node, cellar] {
        node.signal("TERM");
        assert_eq!(node.ended().await, 0);
    }
}
